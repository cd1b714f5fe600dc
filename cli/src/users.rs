//! `galoo user`: set, list, drop.

use std::io::IsTerminal;

use anyhow::Context;
use clap::Subcommand;
use galoo_auth::Verifier;
use serde_json::json;
use tokio::task::block_in_place;

use super::{Connection, Failure, output};

#[derive(Subcommand)]
pub enum UserCommand {
    /// Make a user, or give one another password: it is asked for, or read from the first line of a pipe. From the first user on,
    /// whoever asks SQL needs one
    #[command(after_help = "Example: galoo user set grafana < password.txt")]
    Set {
        /// The user's name, 1 to 63 bytes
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
    /// Drop a user; without the last one, nobody is asked for a password any more
    #[command(after_help = "Example: galoo user drop grafana")]
    Drop {
        /// The user's name
        name: String,
        #[command(flatten)]
        connection: Connection,
    },
}

pub(super) async fn run(command: UserCommand) -> Result<(), Failure> {
    match command {
        UserCommand::Set { name, connection } => {
            // Reading blocks this thread. The node gets nothing that would do for the password.
            let verifier = Verifier::of(&block_in_place(|| password(&name))?);
            connection.connect().await?.set_user(&name, &verifier.to_string()).await?;
            if connection.json {
                output::line(json!({"user": name}))
            } else {
                output::line(format_args!("user {name} may ask SQL with this password"))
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
                output::line(format_args!("user {name} is dropped"))
            }
        }
    }
}

/// Reads a new password: twice from a terminal, which does not show it, or the first line of a pipe.
fn password(name: &str) -> Result<String, Failure> {
    let mut password = String::new();
    if std::io::stdin().is_terminal() {
        password = rpassword::prompt_password(format!("Password for {name}: ")).context("the terminal")?;
        if rpassword::prompt_password("The same again: ").context("the terminal")? != password {
            return Err(Failure::Refused("the two passwords differ".to_owned()));
        }
    } else {
        std::io::stdin().read_line(&mut password).context("standard input")?;
    }
    match password.trim_end_matches(['\r', '\n']) {
        "" => Err(Failure::Refused("the password is empty".to_owned())),
        password => Ok(password.to_owned()),
    }
}
