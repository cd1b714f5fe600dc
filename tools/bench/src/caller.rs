//! The Rust caller of `sdks.py`, which describes the command line and the output.

use std::{env, fs, io, path::PathBuf, sync::Arc};

use anyhow::{Context, bail, ensure};
use clap::{Args, ValueEnum};
use futures::future::try_join_all;
use galoo_cli::load_loop::{Load, closed_loop};
use galoo_client::{Client, ConnectOptions, game::Game};
use serde_json::json;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
};
use tokio_postgres::{
    Config, NoTls, Statement,
    config::{Host, SslMode},
};
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig, RootCertStore,
        crypto::ring,
        pki_types::{CertificateDer, ServerName, pem::PemObject},
    },
};

const CELL_BYTES: usize = 500;
const FAMILY: &str = "profile";
const QUALIFIER: &str = "data";
const SELECT: &str = "select value from cells where player = $1";
const UPSERT: &str = "insert into cells values ($1, $2) on conflict (player) do update set value = excluded.value";
/// PostgreSQL's `SSLRequest` message: its length, and the code 80877103.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

#[derive(Clone, Copy, Debug, ValueEnum)]
enum System {
    GalooSdk,
    Postgres,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Workload {
    ReadRow,
    Write,
}

/// Arguments of the caller.
#[derive(Args, Clone, Debug)]
pub struct Caller {
    /// The client library
    #[arg(long, value_enum)]
    system: System,
    /// Galoo's gRPC address, or PostgreSQL's URL
    #[arg(long)]
    addresses: String,
    /// The operation of every call
    #[arg(long, value_enum)]
    workload: Workload,
    /// Number of calls in flight
    #[arg(long)]
    clients: usize,
    /// Number of players that have a cell
    #[arg(long)]
    players: usize,
    /// An ASCII file, of which the cells are excerpts
    #[arg(long)]
    payloads: PathBuf,
}

/// A PostgreSQL connection with its prepared statements.
struct Session {
    client: tokio_postgres::Client,
    select: Statement,
    upsert: Statement,
}

impl Session {
    /// Connects to a URL, with TLS if there is a CA.
    async fn open(url: &str, ca_pem: Option<&[u8]>) -> anyhow::Result<Self> {
        // The query has only TLS settings, which tokio-postgres does not know.
        let mut config: Config = url.split_once('?').map_or(url, |(base, _)| base).parse()?;
        config.ssl_mode(SslMode::Disable);
        let ([Host::Tcp(host)], [port]) = (config.get_hosts(), config.get_ports()) else {
            bail!("PostgreSQL's URL must have one host and one port");
        };
        let mut socket = TcpStream::connect((host.as_str(), *port)).await?;
        socket.set_nodelay(true)?;
        let Some(ca_pem) = ca_pem else { return Self::log_in(&config, socket).await };

        // tokio-postgres has no connector for rustls, so it gets a stream that is already encrypted.
        socket.write_all(&SSL_REQUEST).await?;
        ensure!(socket.read_u8().await? == b'S', "PostgreSQL does not accept TLS");
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(ca_pem).flatten());
        #[expect(deprecated, reason = "the server uses ring too")]
        let tls = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let stream = TlsConnector::from(Arc::new(tls)).connect(ServerName::try_from(host.clone())?, socket).await?;
        Self::log_in(&config, stream).await
    }

    async fn log_in<S>(config: &Config, stream: S) -> anyhow::Result<Self>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (client, connection) = config.connect_raw(stream, NoTls).await?;
        // A failure of the connection also fails the next call.
        tokio::spawn(connection);
        let select = client.prepare(SELECT).await?;
        let upsert = client.prepare(UPSERT).await?;
        Ok(Self { client, select, upsert })
    }
}

enum Store {
    Galoo(Game),
    /// One session per worker, which is a pool without its cost.
    Postgres(Vec<Session>),
}

impl Store {
    async fn open(args: &Caller) -> anyhow::Result<Self> {
        let ca_pem = env::var_os("GALOO_CA_CERT").map(fs::read).transpose()?;
        match args.system {
            System::GalooSdk => {
                let mut options = ConnectOptions::new();
                if let Some(ca_pem) = ca_pem {
                    options = options.with_ca_pem(ca_pem).with_api_key(env::var("GALOO_API_KEY")?);
                }
                Ok(Self::Galoo(Client::connect_with(&args.addresses, options).await?.game("bench")))
            }
            System::Postgres => {
                let sessions = (0..args.clients).map(|_| Session::open(&args.addresses, ca_pem.as_deref()));
                Ok(Self::Postgres(try_join_all(sessions).await?))
            }
        }
    }

    /// Reads a player, and fails if the cell is that of another one.
    async fn read(&self, worker: usize, player: &str) -> anyhow::Result<()> {
        let is_own = |cell: &str| cell.strip_prefix(player).is_some_and(|rest| rest.starts_with(':'));
        let is_correct = match self {
            Self::Galoo(game) => {
                let state = game.get(player).await?;
                state.get(FAMILY, QUALIFIER).and_then(|value| value.as_str()).is_some_and(is_own)
            }
            Self::Postgres(sessions) => {
                let session = &sessions[worker];
                let row = session.client.query_one(&session.select, &[&player]).await?;
                is_own(row.try_get::<_, &str>(0)?)
            }
        };
        ensure!(is_correct, "{player} has the wrong cell");
        Ok(())
    }

    async fn write(&self, worker: usize, player: &str, cell: String) -> anyhow::Result<()> {
        match self {
            Self::Galoo(game) => {
                let mut transaction = game.transaction();
                transaction.player(player).put(FAMILY, QUALIFIER, cell);
                transaction.commit().await?;
            }
            Self::Postgres(sessions) => {
                let session = &sessions[worker];
                session.client.execute(&session.upsert, &[&player, &cell]).await?;
            }
        }
        Ok(())
    }
}

/// Makes one run for each line of standard input, and prints its report.
pub fn run(runtime: &tokio::runtime::Runtime, args: &Caller) -> anyhow::Result<()> {
    let text: Arc<str> = fs::read_to_string(&args.payloads)?.into();
    ensure!(text.is_ascii() && text.len() > CELL_BYTES, "--payloads needs more than {CELL_BYTES} ASCII characters");
    ensure!(args.players > 0, "--players must be greater than 0");
    let store = Arc::new(runtime.block_on(Store::open(args))?);
    let workload = args.workload;
    let players = args.players;
    let call = move |worker: usize, _: u64| {
        let store = Arc::clone(&store);
        let text = Arc::clone(&text);
        async move {
            let player = format!("p{}", rand::random_range(0..players));
            match workload {
                Workload::ReadRow => store.read(worker, &player).await,
                Workload::Write => {
                    let offset = rand::random_range(0..text.len() - CELL_BYTES);
                    let cell = format!("{player}:{offset}:{}", &text[offset..offset + CELL_BYTES]);
                    store.write(worker, &player, cell).await
                }
            }
        }
    };

    for line in io::stdin().lines() {
        let seconds: f64 = line?.parse().context("a line of standard input must be a number of seconds")?;
        let load = Load { connections: 1, in_flight: args.clients, rate: None, seconds, warm_up_seconds: 0.0 };
        let report = runtime.block_on(closed_loop(load, call.clone()))?;
        println!("{}", json!({"calls": report.calls, "p50_ms": report.p50_ms, "p99_ms": report.p99_ms}));
    }
    Ok(())
}
