//! The client commands of `galoo`, and the demo.
//!
//! Each command has `--help` with an example, accepts `--json`, and exits with one of these codes:
//!
//! | code | meaning |
//! |---|---|
//! | 0 | success, or standard output was closed by its reader |
//! | 1 | failure; the message gives the cause |
//! | 2 | usage error |
//! | 3 | rejected: invalid input, conflicting state (such as a failed precondition), or access denied |
//! | 4 | cluster unavailable or outcome unknown; repeating a write without `--idempotency-key` may apply it twice |

mod access;
mod advice;
mod aliases;
mod api_keys;
mod backup;
mod bench;
mod cert;
mod cluster;
mod compact;
mod connection;
mod data;
mod demo;
mod doubts;
mod entity_kinds;
mod escape;
mod families;
mod game_name;
mod games;
mod import;
mod indexes;
mod invariants;
mod leaderboards;
pub mod load_loop;
mod loss;
mod merges;
mod nodes;
pub mod output;
mod pipes;
mod player_tokens;
mod players;
mod privacy;
mod properties;
mod report;
mod rollups;
mod shards;
mod splits;
mod sql;
mod status;
mod time;
mod topics;
pub mod usage;
mod users;
mod watch;

use clap::Subcommand;
use tonic::Code;

pub use self::{connection::Connection, shards::id};

/// The commands that are clients of a cluster.
#[derive(Subcommand)]
pub enum Command {
    /// Initialize or upgrade a cluster, or confirm its clock
    #[command(subcommand, after_help = "Example: galoo cluster init --addr 127.0.0.1:7400")]
    Cluster(cluster::ClusterCommand),
    /// Create, alter, list and drop games
    #[command(subcommand, after_help = "Example: galoo game create sc2 --shards 8")]
    Game(games::GameCommand),
    /// Declare column families of player state, with their versions and TTL
    #[command(subcommand, after_help = "Example: galoo family set --game rpg inventory --versions 3 --ttl 30d")]
    Family(families::FamilyCommand),
    /// Declare kinds of rows that are not players, such as guilds and matches
    #[command(subcommand, after_help = "Example: galoo entity-kind declare rpg guilds --prefix guild:")]
    EntityKind(entity_kinds::EntityKindCommand),
    /// Declare, list, query and drop unique and ordered indexes on player state
    #[command(subcommand, after_help = "Example: galoo index query rpg names --equals Ann")]
    Index(indexes::IndexCommand),
    /// Declare rules that every write must satisfy: bounds on cells, and conserved sums
    #[command(subcommand, after_help = "Example: galoo invariant set rpg gold --cell wallet:gold --floor 0")]
    Invariant(invariants::InvariantCommand),
    /// List event properties, declare their types and index them
    #[command(subcommand, after_help = "Example: galoo property list --game sc2")]
    Property(properties::PropertyCommand),
    /// Create, list, drop and read leaderboards
    #[command(subcommand, after_help = "Example: galoo leaderboard create rpg high_score --cell stats:score")]
    Leaderboard(leaderboards::LeaderboardCommand),
    /// Import events or player state from NDJSON, JSON, CSV or Parquet files (`-` reads standard input)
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
    /// Change several players, all or nothing
    #[command(after_help = "\
Example: galoo transact rpg --if-at-least ann bag:gold 50 --increment ann bag:gold -50 --increment bob bag:gold 50")]
    Transact(data::transact::TransactArgs),
    /// Show the history of a player's state, or roll it back
    #[command(subcommand, after_help = "Example: galoo player history rpg ann")]
    Player(players::PlayerCommand),
    /// Read a player's events in time order, or a game's events shard by shard
    #[command(after_help = "Example: galoo scan --game rpg --player ann --newest-first --limit 10")]
    Scan(data::ScanArgs),
    /// Merge an id, such as an anonymous one, with a player, or separate them again
    #[command(after_help = "Example: galoo alias --game rpg device-7f3a ann")]
    Alias(aliases::AliasArgs),
    /// Export everything about a player that `forget` would erase, or the state of all players, as NDJSON
    #[command(after_help = "\
Each line about a player is an object with one key, and later releases may add others. Aliases follow their player.
  {\"cell\": ...}               a value of the player's state, including the retained older versions
  {\"past_value\": ...}         a replaced, deleted or expired value that the history still has
  {\"score\": ...}              the player's entry in one period of a leaderboard
  {\"event\": ...}              an event, in time order
  {\"rollup_row\": ...}         a rollup row, with \"table\" and \"columns\"; times are Unix milliseconds
  {\"identity\": ...}           the player's aliases, or the player of an alias
  {\"table_row\": ...}          a row of a table with a player column
  {\"change\": ...}             a retained change of a tracked family
  {\"job_row\": ...}            a pending or rejected row of a job
  {\"quarantined_event\": ...}  an event that the ingest policy has withheld

Example: galoo export --game rpg ann > ann.ndjson")]
    Export(privacy::ExportArgs),
    /// Permanently erase a player's state and events, and print a receipt
    #[command(after_help = "\
Example: galoo forget --game rpg ann
Check whether files still contain the player: galoo forget --game rpg ann --pending")]
    Forget(privacy::ForgetArgs),
    /// List, verify and watch a game's rollups
    #[command(subcommand, after_help = "Example: galoo rollup verify --game sc2 per_hour")]
    Rollup(rollups::RollupCommand),
    /// Create, alter, list and drop Kafka topics
    #[command(subcommand, after_help = "Example: galoo topic create events --partitions 8")]
    Topic(topics::TopicCommand),
    /// Manage sources, which load a topic into a game's events
    #[command(subcommand, after_help = "Example: galoo source create load --game rpg --topic events")]
    Source(pipes::SourceCommand),
    /// Manage sinks, which deliver a game's events to a topic, a webhook or files
    #[command(subcommand, after_help = "Example: galoo sink list --game rpg")]
    Sink(pipes::SinkCommand),
    /// List, pause, resume and drop alerts; create them in SQL with CREATE ALERT
    #[command(subcommand, after_help = "Example: galoo alert list --game rpg")]
    Alert(pipes::AlertCommand),
    /// List, pause, resume and drop schedules; create them in SQL with CREATE SCHEDULE
    #[command(subcommand, after_help = "Example: galoo schedule list --game rpg")]
    Schedule(pipes::ScheduleCommand),
    /// Follow events as they are stored
    #[command(after_help = "Example: galoo tail --game rpg --from-start")]
    Tail(data::TailArgs),
    /// Follow the changes of player state in tracked families
    #[command(after_help = "\
With --json, each group of changes is followed by a line with the cursor that resumes after it.

Example: galoo watch --game rpg --player ann --snapshot")]
    Watch(watch::WatchArgs),
    /// Run SQL interactively, from -c or from a pipe; scripts stop at the first error
    #[command(after_help = "Example: galoo sql --game rpg -c 'select event_type, count(*) from events group by 1'")]
    Sql(sql::SqlArgs),
    /// List, await, cancel, pause and resume bulk updates of player state; create them in SQL with CREATE JOB
    #[command(subcommand, after_help = "Example: galoo job list --game rpg")]
    Job(sql::jobs::JobCommand),
    /// Run the queries of a SQL file and print the results as CSV, Markdown or HTML with charts
    #[command(after_help = "Example: galoo report daily.sql --game sc2 --format html > daily.html")]
    Report(report::ReportArgs),
    /// Manage users: their passwords, roles and rate limits
    #[command(subcommand, after_help = "Example: galoo user set grafana")]
    User(users::UserCommand),
    /// Manage API keys: their roles and rate limits
    #[command(subcommand, after_help = "Example: galoo key create rpg --scope ingest")]
    Key(api_keys::KeyCommand),
    /// Issue and revoke player tokens, which game clients use
    #[command(subcommand, after_help = "Example: galoo token issue rpg ann --read wallet --write save")]
    Token(player_tokens::TokenCommand),
    /// Create and list the certificates of secure mode
    #[command(subcommand, after_help = "Example: galoo cert init --certs-dir certs")]
    Cert(cert::CertCommand),
    /// Show the identity and the roles of the given credentials
    #[command(after_help = "Example: galoo whoami --certs-dir certs")]
    Whoami(access::WhoamiArgs),
    /// Show nodes, games and shards
    #[command(after_help = "Example: galoo status --json")]
    Status(status::StatusArgs),
    /// List, add, drain and remove nodes
    #[command(subcommand, after_help = "Example: galoo node list")]
    Node(nodes::NodeCommand),
    /// List, move, split and merge shards, and transfer their leadership
    #[command(subcommand, after_help = "Example: galoo shard transfer-leader s3 --to n2")]
    Shard(shards::ShardCommand),
    /// Take, schedule, list, verify and restore backups
    #[command(subcommand, after_help = "Example: galoo backup create --to s3://backups/galoo")]
    Backup(backup::BackupCommand),
    /// Benchmark the cluster with reads or writes
    #[command(subcommand, after_help = "Example: galoo bench append --game bench --batch 100 --in-flight 64")]
    Bench(bench::BenchCommand),
    /// Show the checksum of each shard of a game
    #[command(after_help = "Example: galoo checksum --game rpg")]
    Checksum(status::ChecksumArgs),
    /// Compact a game's events into as few segments as possible, and free the space of deleted state, on every node
    #[command(after_help = "Example: galoo compact --game rpg")]
    Compact(compact::CompactArgs),
    /// Start a local three-node cluster, load a million events, kill a node, and verify the results
    #[command(after_help = "Example: galoo demo --once")]
    Demo(demo::DemoArgs),
}

/// The reason that a command failed. Each variant has its own exit code.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// An unexpected error (exit code 1).
    #[error("{0:#}")]
    Failed(#[from] anyhow::Error),
    /// The input is invalid or conflicts with the current state, or access is denied (exit code 3).
    #[error("{0}")]
    Refused(String),
    /// The cluster is unavailable, and the command is safe to repeat (exit code 4).
    #[error("{0}")]
    Unreachable(String),
    /// A write may have been applied, and repeating the same command could apply it twice (exit code 5).
    #[error("{0}")]
    OutcomeUnknown(String),
    /// The reader closed standard output. The command exits silently with code 0.
    #[error("standard output was closed")]
    BrokenPipe,
    /// `galoo status --check` has printed a state other than OK. The command exits silently with this Nagios code.
    #[error("the check ended with code {0}")]
    Check(u8),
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
                Code::Unauthenticated => Self::Refused(format!("{message}; {}", connection::CREDENTIALS_HINT)),
                Code::PermissionDenied => {
                    Self::Refused(format!("{message}; `galoo whoami` shows the roles of these credentials"))
                }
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
    /// Returns the message for standard error, with a next step if one is known.
    pub fn explained(&self) -> String {
        advice::explained(&self.to_string())
    }

    /// Returns the exit code of the process.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Failed(_) => 1,
            Self::Refused(_) => 3,
            Self::Unreachable(_) => 4,
            Self::OutcomeUnknown(_) => 5,
            Self::BrokenPipe => 0,
            Self::Check(code) => *code,
        }
    }
}

/// Runs a command to completion.
pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Cluster(command) => cluster::run(command).await,
        Command::Game(command) => games::run(command).await,
        Command::Family(command) => families::run(command).await,
        Command::EntityKind(command) => entity_kinds::run(command).await,
        Command::Index(command) => indexes::run(command).await,
        Command::Invariant(command) => invariants::run(command).await,
        Command::Property(command) => properties::run(command).await,
        Command::Leaderboard(command) => leaderboards::run(command).await,
        Command::Import(args) => import::run(args).await,
        Command::Append(args) => data::append(args).await,
        Command::Get(args) => data::get(args).await,
        Command::Put(args) => data::put(args).await,
        Command::Transact(args) => data::transact::run(args).await,
        Command::Player(command) => players::run(command).await,
        Command::Scan(args) => data::scan(args).await,
        Command::Export(args) => privacy::export(args).await,
        Command::Alias(args) => aliases::alias(args).await,
        Command::Forget(args) => privacy::forget(args).await,
        Command::Rollup(command) => rollups::run(command).await,
        Command::Topic(command) => topics::run(command).await,
        Command::Source(command) => pipes::source(command).await,
        Command::Sink(command) => pipes::sink(command).await,
        Command::Alert(command) => pipes::alert(command).await,
        Command::Schedule(command) => command.run().await,
        Command::Tail(args) => data::tail(args).await,
        Command::Watch(args) => watch::run(args).await,
        Command::Sql(args) => sql::run(args).await,
        Command::Job(command) => sql::jobs::run(command).await,
        Command::Report(args) => report::run(args).await,
        Command::User(command) => users::run(command).await,
        Command::Key(command) => api_keys::run(command).await,
        Command::Token(command) => player_tokens::run(command).await,
        Command::Cert(command) => cert::run(command),
        Command::Whoami(args) => access::whoami(args).await,
        Command::Backup(command) => backup::run(command).await,
        Command::Bench(command) => bench::run(command).await,
        Command::Status(args) => status::status(args).await,
        Command::Node(command) => nodes::node(command).await,
        Command::Shard(command) => shards::shard(command).await,
        Command::Compact(args) => compact::compact(args).await,
        Command::Checksum(args) => status::checksum(args).await,
        Command::Demo(args) => demo::run(args).await,
    }
}
