//! `galoo user`: manages the users of the Postgres protocol.

use std::io::IsTerminal;

use anyhow::Context;
use clap::Subcommand;
use galoo_auth::Verifier;
use serde_json::json;
use tokio::task::block_in_place;

use super::{Connection, Failure, output};

#[derive(Subcommand)]
pub enum UserCommand {
    /// Create a user or change a user's password
    ///
    /// The password is read from a prompt, or from the first line of a pipe. Once a user exists, every SQL client must
    /// authenticate.
    #[command(after_help = "Example: galoo user set grafana < password.txt")]
    Set {
        /// User name, 1 to 63 bytes
        name: String,
        #[command(flatten)]
        connection: Connection,
    },
    /// List the users
    #[command(after_help = "Example: galoo user list")]
    List {
        #[command(flatten)]
        connection: Connection,
    },
    /// Drop a user; dropping the last one turns password authentication off
    #[command(after_help = "Example: galoo user drop grafana")]
    Drop {
        /// User name
        name: String,
        #[command(flatten)]
        connection: Connection,
    },
}

pub(super) async fn run(command: UserCommand) -> Result<(), Failure> {
    match command {
        UserCommand::Set { name, connection } => {
            // The read blocks this thread. Only the SCRAM verifier is sent, which cannot be used as the password.
            let verifier = Verifier::of(&block_in_place(|| password(&name))?);
            connection.connect().await?.set_user(&name, &verifier.to_string()).await?;
            if connection.json {
                output::line(json!({"user": name}))
            } else {
                output::line(format_args!("set the password of user {name}"))
            }
        }
        UserCommand::List { connection } => {
            let names = connection.connect().await?.list_users().await?;
            if connection.json {
                output::line(json!(names))
            } else {
                output::table(&["user"], names.into_iter().map(|name| vec![name]))
            }
        }
        UserCommand::Drop { name, connection } => {
            connection.connect().await?.drop_user(&name).await?;
            if connection.json {
                output::line(json!({"dropped": name}))
            } else {
                output::line(format_args!("dropped user {name}"))
            }
        }
    }
}

/// Reads a new password: twice without echo from a terminal, or from the first line of a pipe.
fn password(name: &str) -> Result<String, Failure> {
    let mut password = String::new();
    if std::io::stdin().is_terminal() {
        password = rpassword::prompt_password(format!("Password for {name}: ")).context("cannot read the password")?;
        if rpassword::prompt_password("Repeat the password: ").context("cannot read the password")? != password {
            return Err(Failure::Refused("the passwords do not match".to_owned()));
        }
    } else {
        std::io::stdin().read_line(&mut password).context("cannot read standard input")?;
    }
    match password.trim_end_matches(['\r', '\n']) {
        "" => Err(Failure::Refused("the password is empty".to_owned())),
        password => Ok(password.to_owned()),
    }
}
