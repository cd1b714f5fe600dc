//! The options of every command that connects to a node: its address, TLS and credentials.
//!
//! A secret comes from the environment, a file or a prompt, never from an argument, which other users of the machine
//! could read. A user takes precedence over an API key, and both over the operator certificate.

use std::{
    io::IsTerminal,
    path::{Path, PathBuf},
    sync::OnceLock,
};

use anyhow::Context;
use clap::Args;
use galoo_client::{Client, ConnectOptions};

use crate::Failure;

const HEADING: &str = "TLS and credentials";

/// How to pass credentials, for the message of a failed login.
pub(crate) const CREDENTIALS_HINT: &str = "set GALOO_API_KEY, or pass --user NAME with GALOO_PASSWORD; a secure cluster \
     also needs --ca-cert FILE, or only --certs-dir DIR with the operator certificate";

/// The options of every command that connects to a node.
#[derive(Args, Clone, Default)]
pub struct Connection {
    /// gRPC address of any node, or a comma-separated list of which the first reachable one is used
    #[arg(long, default_value = "127.0.0.1:7400", env = "GALOO_ADDR")]
    pub(crate) addr: String,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    security: Box<SecurityArgs>,
}

#[derive(Args, Clone, Default)]
struct SecurityArgs {
    /// Connect with TLS, using the directory's ca.crt; without a user or key, log in with its operator.crt and
    /// operator.key
    #[arg(long, value_name = "DIR", env = "GALOO_CERTS_DIR", help_heading = HEADING)]
    certs_dir: Option<PathBuf>,
    /// Connect with TLS, and trust the CA certificates in this PEM file
    #[arg(long, value_name = "FILE", env = "GALOO_CA_CERT", help_heading = HEADING)]
    ca_cert: Option<PathBuf>,
    /// Log in as this user, with the password from --password-file, GALOO_PASSWORD or a prompt
    #[arg(long, value_name = "NAME", env = "GALOO_USER", help_heading = HEADING)]
    user: Option<String>,
    /// Read the user's password from the first line of this file
    #[arg(long, value_name = "FILE", env = "GALOO_PASSWORD_FILE", help_heading = HEADING)]
    password_file: Option<PathBuf>,
    /// Log in with the API key in this file [default: the key in GALOO_API_KEY]
    #[arg(long, value_name = "FILE", env = "GALOO_API_KEY_FILE", help_heading = HEADING)]
    api_key_file: Option<PathBuf>,
    /// Send the key or password without TLS even to an address that is not loopback
    #[arg(long, help_heading = HEADING)]
    allow_plaintext_credentials: bool,
    /// The password from the prompt, which is shown only once.
    #[arg(skip)]
    prompted: OnceLock<String>,
}

/// The secret with which a command logs in.
pub(crate) enum Login {
    User { name: String, password: String },
    Key(String),
    Operator { certificate_pem: Vec<u8>, key_pem: Vec<u8> },
}

/// Returns an environment variable, unless it is empty.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    std::fs::read(path).map_err(|error| Failure::Refused(format!("cannot read {}: {error}", path.display())))
}

/// Returns the first line of `file`, or else the environment variable `name`.
fn secret(file: Option<&Path>, name: &str) -> Result<Option<String>, Failure> {
    let Some(file) = file else { return Ok(variable(name)) };
    let text = String::from_utf8(read(file)?).unwrap_or_default();
    match text.lines().next() {
        None | Some("") => Err(Failure::Refused(format!("{} does not start with a line of text", file.display()))),
        Some(line) => Ok(Some(line.to_owned())),
    }
}

impl Connection {
    /// Connects to the first reachable node.
    pub async fn connect(&self) -> Result<Client, Failure> {
        self.connect_as(self.login()?.as_ref()).await
    }

    /// Returns whether the command prints JSON.
    pub fn is_json(&self) -> bool {
        self.json
    }

    /// Returns the trusted CA certificates, or `None` if connections use plaintext.
    pub fn ca_pem(&self) -> Result<Option<Vec<u8>>, Failure> {
        let SecurityArgs { ca_cert, certs_dir, .. } = &*self.security;
        ca_cert.clone().or_else(|| Some(certs_dir.as_ref()?.join("ca.crt"))).map(|path| read(&path)).transpose()
    }

    pub(crate) async fn connect_as(&self, login: Option<&Login>) -> Result<Client, Failure> {
        Ok(Client::connect_with(&self.addr, self.options(login)?).await?)
    }

    pub(crate) fn options(&self, login: Option<&Login>) -> Result<ConnectOptions, Failure> {
        let mut options = ConnectOptions::new().allow_plaintext_credentials(self.security.allow_plaintext_credentials);
        if let Some(pem) = self.ca_pem()? {
            options = options.with_ca_pem(pem);
        }
        Ok(match login {
            Some(Login::User { name, password }) => options.with_password(name, password),
            Some(Login::Key(key)) => options.with_api_key(key),
            Some(Login::Operator { certificate_pem, key_pem }) => {
                options.with_client_certificate(certificate_pem, key_pem)
            }
            None => options,
        })
    }

    /// Returns the operator certificate, if the certificate directory has its key.
    pub(crate) fn operator(&self) -> Result<Option<Login>, Failure> {
        let Some(dir) = self.security.certs_dir.as_ref().filter(|dir| dir.join("operator.key").exists()) else {
            return Ok(None);
        };
        let (certificate_pem, key_pem) = (read(&dir.join("operator.crt"))?, read(&dir.join("operator.key"))?);
        Ok(Some(Login::Operator { certificate_pem, key_pem }))
    }

    pub(crate) fn login(&self) -> Result<Option<Login>, Failure> {
        let Some(name) = self.user() else {
            return self.api_key()?.map_or_else(|| self.operator(), |key| Ok(Some(Login::Key(key))));
        };
        let password = self.password()?.map_or_else(|| self.prompt(name), Ok)?;
        Ok(Some(Login::User { name: name.to_owned(), password }))
    }

    pub(crate) fn user(&self) -> Option<&str> {
        self.security.user.as_deref().filter(|name| !name.is_empty())
    }

    pub(crate) fn password(&self) -> Result<Option<String>, Failure> {
        secret(self.security.password_file.as_deref(), "GALOO_PASSWORD")
    }

    pub(crate) fn api_key(&self) -> Result<Option<String>, Failure> {
        Ok(secret(self.security.api_key_file.as_deref(), "GALOO_API_KEY")?.map(|key| key.trim().to_owned()))
    }

    /// Reads the password of `user` from the terminal. Fails without one.
    pub(crate) fn prompt(&self, user: &str) -> Result<String, Failure> {
        if let Some(password) = self.security.prompted.get() {
            return Ok(password.clone());
        }
        if !std::io::stdin().is_terminal() {
            let message = format!("user {user} needs a password; set GALOO_PASSWORD or pass --password-file");
            return Err(Failure::Refused(message));
        }
        let password = rpassword::prompt_password(format!("Log in as {user}: ")).context("cannot read the password")?;
        Ok(self.security.prompted.get_or_init(|| password).clone())
    }
}
