//! Finds a node's Postgres port and logs in to it.

use std::{error::Error as _, net::SocketAddr};

use anyhow::Context;
use galoo_auth::{NODE_NAME, OPERATOR_NAME};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_postgres::{AsyncMessage, Client, Config, NoTls, Socket, config::SslMode};

use super::{SessionArgs, failure, tls::Connector};
use crate::{
    Connection, Failure,
    connection::{Login, variable},
    output,
};

/// The user name if none is given.
const DEFAULT_USER: &str = "galoo";
/// The user name that makes a secure node take an API key as the password.
const KEY_USER: &str = "key";

/// The location of a Postgres port.
struct Target {
    hosts: Vec<String>,
    port: u16,
    /// Whether the node reported the host, so that it may be in no certificate.
    is_reported: bool,
}

fn host(addr: &str) -> String {
    addr.rsplit_once(':').map_or(addr, |(host, _)| host).trim_matches(['[', ']']).to_owned()
}

impl Target {
    fn given(addr: &str) -> Result<Self, Failure> {
        let port = addr.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        let port = port.ok_or_else(|| Failure::Refused(format!("--pg-addr must be HOST:PORT, not {addr:?}")))?;
        if addr.contains("://") {
            return Err(Failure::Unreachable(format!("--pg-addr must be HOST:PORT without a scheme, not {addr:?}")));
        }
        Ok(Self { hosts: vec![host(addr)], port, is_reported: false })
    }

    /// Locates a listener that is bound to `pg`. For a wildcard address, the hosts are those of `seeds`, the
    /// comma-separated gRPC addresses.
    fn reported(pg: SocketAddr, seeds: &str) -> Self {
        let is_reported = !pg.ip().is_unspecified();
        let seeds = seeds.split(',').map(|addr| host(addr.trim()));
        Self {
            hosts: if is_reported { vec![pg.ip().to_string()] } else { seeds.collect() },
            port: pg.port(),
            is_reported,
        }
    }

    /// Asks the node for its Postgres address over gRPC.
    async fn find(connection: &Connection, login: Option<&Login>) -> Result<Self, Failure> {
        let client = connection.connect_as(login).await?;
        let pg_addr = client.topology().await?.pg_addr;
        let pg =
            pg_addr.parse().with_context(|| format!("the node reported an invalid Postgres address {pg_addr:?}"))?;
        Ok(Self::reported(pg, &connection.addr))
    }
}

/// Returns the credentials of a session. Without TLS, a missing password is no error, because an insecure cluster may
/// have no users, and an API key is not used, because the Postgres port accepts one only inside TLS.
fn login(connection: &Connection, user: Option<&str>, has_tls: bool) -> Result<Option<Login>, Failure> {
    if user.is_none()
        && has_tls
        && let Some(key) = connection.api_key()?
    {
        return Ok(Some(Login::Key(key)));
    }
    let password = match (connection.password()?.or_else(|| variable("PGPASSWORD")), user) {
        (None, Some(user)) if has_tls => Some(connection.prompt(user)?),
        (password, _) => password,
    };
    match password {
        Some(password) => Ok(Some(Login::User { name: user.unwrap_or(DEFAULT_USER).to_owned(), password })),
        None => connection.operator(),
    }
}

/// Opens a session, and prints its notices in the background.
pub(super) async fn connect(SessionArgs { game, pg_addr, connection }: &SessionArgs) -> Result<Client, Failure> {
    let ca_pem = connection.ca_pem()?;
    let user = connection.user().map(str::to_owned).or_else(|| variable("GALOO_USER"));
    let login = login(connection, user.as_deref(), ca_pem.is_some())?;
    let target = match pg_addr {
        Some(addr) => Target::given(addr)?,
        None => Target::find(connection, login.as_ref()).await?,
    };
    let mut config = Config::new();
    for host in &target.hosts {
        config.host(host);
    }
    config.port(target.port).dbname(game.to_string());
    match &login {
        Some(Login::User { name, password }) => config.user(name).password(password),
        Some(Login::Key(key)) => config.user(KEY_USER).password(key),
        Some(Login::Operator { .. }) => config.user(OPERATOR_NAME),
        None => config.user(user.as_deref().unwrap_or(DEFAULT_USER)),
    };
    let opened = match ca_pem {
        Some(pem) => {
            let tls = Connector::new(&pem, target.is_reported.then_some(NODE_NAME), login.as_ref())?;
            config.ssl_mode(SslMode::Require).connect(tls).await.map(started)
        }
        None => config.connect(NoTls).await.map(started),
    };
    opened.map_err(|error| {
        let cause = error.source().filter(|_| error.as_db_error().is_none()).map(|cause| format!(": {cause}"));
        let cause = cause.unwrap_or_default();
        match failure(error) {
            Failure::Refused(message) if config.get_password().is_none() && cause.contains("password") => {
                Failure::Refused(format!(
                    "{message}{cause}; SQL needs --user NAME with GALOO_PASSWORD, or GALOO_API_KEY with TLS"
                ))
            }
            Failure::Refused(message) => Failure::Refused(message + &cause),
            Failure::Unreachable(message) if pg_addr.is_some() && !cause.is_empty() => Failure::Unreachable(format!(
                "{message}{cause}; --pg-addr must be the node's Postgres port, which is found without that option"
            )),
            Failure::Unreachable(message) => Failure::Unreachable(message + &cause),
            failure => failure,
        }
    })
}

fn started<T>((client, mut messages): (Client, tokio_postgres::Connection<Socket, T>)) -> Client
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    tokio::spawn(async move {
        while let Some(Ok(message)) = std::future::poll_fn(|context| messages.poll_message(context)).await {
            if let AsyncMessage::Notice(notice) = message {
                output::stderr_line(format_args!("warning: {}", notice.message()));
            }
        }
    });
    client
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_listener_is_reached_through_the_grpc_hosts() {
        let at = |pg: &str, seeds: &str| Target::reported(pg.parse().expect("an address"), seeds).hosts;
        assert_eq!(at("10.0.0.7:5433", "lobby:7400"), ["10.0.0.7"]);
        assert_eq!(at("0.0.0.0:5433", "lobby:7400, 10.0.0.7:7400"), ["lobby", "10.0.0.7"]);
        assert_eq!(at("[::]:5433", "[fd00::7]:7400"), ["fd00::7"]);
    }
}
