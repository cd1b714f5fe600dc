//! `galoo user`: manages users, with their passwords, roles and rate limits.

use std::{io::IsTerminal, path::PathBuf};

use anyhow::Context;
use clap::Subcommand;
use galoo_auth::{ApiKeyHash, Verifier};
use galoo_proto::access::{AccessRecord, Subject, subject::Kind};
use serde_json::json;
use tokio::task::block_in_place;

use super::{Connection, Failure, access, connection::Login, output};

#[derive(Subcommand)]
pub enum UserCommand {
    /// Create a user or change a user's password
    ///
    /// The password is read from a prompt, or from the first line of a pipe. Once a user exists, every client needs
    /// credentials. A new user has no role until `galoo user grant`.
    #[command(after_help = "Example: galoo user set grafana < password.txt")]
    Set {
        /// User name, 1 to 63 bytes
        name: String,
        /// Also give the user the operator role; without certificates, the first user needs it
        #[arg(long)]
        operator: bool,
        /// Instead of logging in, prove access to this data directory of the node at --addr; resets a lost password
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
        #[command(flatten)]
        connection: Connection,
    },
    /// List the users and their roles; --json prints only the names
    #[command(after_help = "Example: galoo user list")]
    List {
        #[command(flatten)]
        connection: Connection,
    },
    /// Give a user a role
    #[command(after_help = "Example: galoo user grant grafana analyst --game rpg")]
    Grant {
        /// User name
        name: String,
        #[command(flatten)]
        grant: access::GrantArgs,
    },
    /// Remove a role from a user; takes effect within seconds, also on open connections
    #[command(after_help = "Example: galoo user revoke grafana analyst --game rpg")]
    Revoke {
        /// User name
        name: String,
        #[command(flatten)]
        grant: access::GrantArgs,
    },
    /// Limit the rate of a user's operations
    #[command(after_help = "Example: galoo user limit grafana 100")]
    Limit {
        /// User name
        name: String,
        #[command(flatten)]
        limit: access::LimitArgs,
    },
    /// List the grants and rate limits of all users, API keys and games
    #[command(after_help = "Example: galoo user grants --json")]
    Grants {
        #[command(flatten)]
        connection: Connection,
    },
    /// Drop a user; without certificates, the last operator cannot be dropped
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
        UserCommand::Set { name, operator, data_dir, connection } => {
            // The read blocks this thread. Only the SCRAM verifier is sent, which cannot be used as the password.
            let verifier = Verifier::of(&block_in_place(|| password(&name))?);
            let proof = data_dir.map(ResetProof::create).transpose()?;
            let client = match &proof {
                Some(proof) => connection.connect_as(Some(&Login::Key(proof.secret.clone()))).await?,
                None => connection.connect().await?,
            };
            if operator {
                client.set_operator(&name, &verifier.to_string()).await?;
            } else {
                client.set_user(&name, &verifier.to_string()).await?;
            }
            if connection.json {
                output::line(json!({"user": name}))
            } else {
                output::line(format_args!("set the password of user {name}"))
            }
        }
        UserCommand::List { connection } => {
            let client = connection.connect().await?;
            if connection.json {
                return output::line(json!(client.list_users().await?));
            }
            output::table(&["user", "roles"], client.list_access().await?.into_iter().filter_map(user_row))
        }
        UserCommand::Grant { name, grant } => access::grant(Subject::new(Kind::User, &name), grant).await,
        UserCommand::Revoke { name, grant } => access::revoke(Subject::new(Kind::User, &name), grant).await,
        UserCommand::Limit { name, limit } => access::limit(Subject::new(Kind::User, &name), limit).await,
        UserCommand::Grants { connection } => access::list(&connection.connect().await?, connection.json).await,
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

/// A key that one node accepts for setting a user, while a file in its data directory exists.
struct ResetProof {
    secret: String,
    file: PathBuf,
}

impl ResetProof {
    fn create(data_dir: PathBuf) -> Result<Self, Failure> {
        let (secret, hash) = ApiKeyHash::generate();
        let file = data_dir.join(hash.reset_file_name());
        let written = std::fs::metadata(data_dir.join("node.json")).and_then(|_| std::fs::write(&file, ""));
        written.map_err(|error| {
            Failure::Refused(format!("cannot use the data directory {}: {error}", data_dir.display()))
        })?;
        Ok(Self { secret, file })
    }
}

impl Drop for ResetProof {
    fn drop(&mut self) {
        // A file that remains is harmless, because its secret ends with this process.
        let _ = std::fs::remove_file(&self.file);
    }
}

fn user_row(record: AccessRecord) -> Option<Vec<String>> {
    let user = record.subject.filter(|subject| subject.kind() == Kind::User)?;
    Some(vec![user.name, access::grants_text(&record.grants)])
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
