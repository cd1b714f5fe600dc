//! The client commands of `galoo`, and the demo. Each command has `--help` with an example, `--json`, and one of these exit codes:
//!
//! | code | meaning |
//! |---|---|
//! | 0 | done; also when whoever reads the output goes away |
//! | 1 | failed: the message says what |
//! | 2 | wrong usage |
//! | 3 | refused: bad input, or the state of things (exists already, does not exist, a precondition) |
//! | 4 | no node answered, or the outcome is unknown: the same command may be tried again |

mod bench;
mod cluster;
mod compact;
mod data;
mod demo;
mod families;
mod games;
mod import;
pub mod load_loop;
mod merges;
mod nodes;
pub mod output;
mod privacy;
mod properties;
mod report;
mod rollups;
mod shards;
mod splits;
mod sql;
mod status;
mod users;

use clap::{Args, Subcommand};
use galoo_client::Client;
use tonic::Code;

/// The commands that are clients of a cluster.
#[derive(Subcommand)]
pub enum Command {
    /// Make a cluster
    #[command(subcommand, after_help = "Example: galoo cluster init --addr 127.0.0.1:7400")]
    Cluster(cluster::ClusterCommand),
    /// Make, list and drop games
    #[command(subcommand, after_help = "Example: galoo game create sc2 --shards 8")]
    Game(games::GameCommand),
    /// Declare families of cells: how many versions, how long
    #[command(subcommand, after_help = "Example: galoo family set --game rpg inventory --versions 3 --ttl 30d")]
    Family(families::FamilyCommand),
    /// Show the properties of events, and declare what their values are
    #[command(subcommand, after_help = "Example: galoo property list --game sc2")]
    Property(properties::PropertyCommand),
    /// Load events from NDJSON (plain, gzip or zstd; `-` reads standard input)
    #[command(after_help = "Example: galoo import --game sc2 sc2.ndjson.zst")]
    Import(import::ImportArgs),
    /// Store one event
    #[command(after_help = "Example: galoo append --game rpg ann login --properties '{\"level\":3}'")]
    Append(data::AppendArgs),
    /// Read a player's state
    #[command(after_help = "Example: galoo get --game rpg ann")]
    Get(data::GetArgs),
    /// Change a cell of a player's state
    #[command(after_help = "Example: galoo put --game rpg ann inventory:gold 100")]
    Put(data::PutArgs),
    /// Read events: a player's in order of time, or a game's shard by shard
    #[command(after_help = "Example: galoo scan --game rpg --player ann --newest-first --limit 10")]
    Scan(data::ScanArgs),
    /// Print everything that is known of a player, as NDJSON: cells, events, and rows of rollups that name the player
    #[command(after_help = "\
Each line is an object with one member, in this order:
  {\"cell\": ...}        a value of the state, with all older ones that are listed
  {\"event\": ...}       an event, in order of time
  {\"rollup_row\": ...}  a row of the player in a rollup's \"table\", with its \"columns\"; times are Unix milliseconds

Example: galoo export --game rpg ann > ann.ndjson")]
    Export(privacy::ExportArgs),
    /// Forget a player: state and events, for good; says what was in each place, and when nothing is left there
    #[command(after_help = "\
Example: galoo forget --game rpg ann
Whether files still hold something: galoo forget --game rpg ann --pending")]
    Forget(privacy::ForgetArgs),
    /// List a game's rollups, and prove them against the events
    #[command(subcommand, after_help = "Example: galoo rollup verify --game sc2 per_hour")]
    Rollup(rollups::RollupCommand),
    /// Follow events as they are stored
    #[command(after_help = "Example: galoo tail --game rpg --from-start")]
    Tail(data::TailArgs),
    /// Ask SQL: interactively, with -c, or from a pipe, up to the first statement that fails
    #[command(after_help = "Example: galoo sql --game rpg -c 'select event_type, count(*) from events group by 1'")]
    Sql(sql::SqlArgs),
    /// Answer the questions of a SQL file, as CSV, Markdown, or a web page with charts
    #[command(after_help = "Example: galoo report daily.sql --game sc2 --format html > daily.html")]
    Report(report::ReportArgs),
    /// Say who may ask SQL, and with which password
    #[command(subcommand, after_help = "Example: galoo user set grafana")]
    User(users::UserCommand),
    /// Show nodes, games and shards
    #[command(after_help = "Example: galoo status --json")]
    Status(status::StatusArgs),
    /// List the nodes of the cluster
    #[command(subcommand, after_help = "Example: galoo node list")]
    Node(nodes::NodeCommand),
    /// List shards, and say who leads them
    #[command(subcommand, after_help = "Example: galoo shard transfer-leader s3 --to n2")]
    Shard(shards::ShardCommand),
    /// Measure this cluster under a load of reads or writes
    #[command(subcommand, after_help = "Example: galoo bench append --game bench --batch 100 --in-flight 64")]
    Bench(bench::BenchCommand),
    /// Show the checksum of each shard of a game
    #[command(after_help = "Example: galoo checksum --game rpg")]
    Checksum(status::ChecksumArgs),
    /// Compact a game on every node: what is stored by now becomes segments, and these as few as can be
    #[command(after_help = "Example: galoo compact --game rpg")]
    Compact(compact::CompactArgs),
    /// Show what Galoo does: three nodes here, a million events, a node killed on the way, answers and proofs
    #[command(after_help = "Example: galoo demo --once")]
    Demo(demo::DemoArgs),
}

/// What every command that talks to a node takes.
#[derive(Args, Clone)]
pub struct Connection {
    /// The gRPC address of any node, or of several separated by commas: the first that answers is asked
    #[arg(long, default_value = "127.0.0.1:7400", env = "GALOO_ADDR")]
    addr: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Connection {
    async fn connect(&self) -> Result<Client, Failure> {
        Ok(Client::connect(&self.addr).await?)
    }
}

/// Why a command failed, by its exit code.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// Exit code 1.
    #[error("{0:#}")]
    Failed(#[from] anyhow::Error),
    /// Exit code 3.
    #[error("{0}")]
    Refused(String),
    /// Exit code 4.
    #[error("{0}")]
    Unreachable(String),
    /// Exit code 0, and nothing is said: whoever read the output wants no more.
    #[error("nobody reads the output")]
    BrokenPipe,
}

impl From<galoo_client::Error> for Failure {
    fn from(error: galoo_client::Error) -> Self {
        use galoo_client::Error;
        let message = error.to_string();
        match error {
            Error::Unreachable { .. } | Error::PartRetry { .. } | Error::OutcomeUnknown { .. } | Error::StreamEnded => {
                Self::Unreachable(message)
            }
            Error::Rejected { .. } => Self::Refused(message),
            Error::Status { code, .. } => match code {
                Code::InvalidArgument
                | Code::NotFound
                | Code::AlreadyExists
                | Code::FailedPrecondition
                | Code::OutOfRange => Self::Refused(message),
                Code::Unavailable | Code::Unknown | Code::DeadlineExceeded | Code::ResourceExhausted => {
                    Self::Unreachable(message)
                }
                _ => Self::Failed(anyhow::anyhow!(message)),
            },
            Error::Malformed(_) => Self::Failed(error.into()),
        }
    }
}

impl Failure {
    /// Returns the exit code of the process.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Failed(_) => 1,
            Self::Refused(_) => 3,
            Self::Unreachable(_) => 4,
            Self::BrokenPipe => 0,
        }
    }
}

/// Runs a command to completion.
pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Cluster(command) => cluster::run(command).await,
        Command::Game(command) => games::run(command).await,
        Command::Family(command) => families::run(command).await,
        Command::Property(command) => properties::run(command).await,
        Command::Import(args) => import::run(args).await,
        Command::Append(args) => data::append(args).await,
        Command::Get(args) => data::get(args).await,
        Command::Put(args) => data::put(args).await,
        Command::Scan(args) => data::scan(args).await,
        Command::Export(args) => privacy::export(args).await,
        Command::Forget(args) => privacy::forget(args).await,
        Command::Rollup(command) => rollups::run(command).await,
        Command::Tail(args) => data::tail(args).await,
        Command::Sql(args) => sql::run(args).await,
        Command::Report(args) => report::run(args).await,
        Command::User(command) => users::run(command).await,
        Command::Bench(command) => bench::run(command).await,
        Command::Status(args) => status::status(args).await,
        Command::Node(command) => nodes::node(command).await,
        Command::Shard(command) => shards::shard(command).await,
        Command::Compact(args) => compact::compact(args).await,
        Command::Checksum(args) => status::checksum(args).await,
        Command::Demo(args) => demo::run(args).await,
    }
}
