//! `galoo leaderboard`: creates, lists, drops and reads leaderboards, and removes players from them.

use clap::{Args, Subcommand, ValueEnum};
use galoo_proto::{
    admin::RemoveLeaderboardEntriesRequest,
    data::{
        LeaderboardEntry, PlayerScore, ReadLeaderboardRequest,
        read_leaderboard_request::{Among, Around, Page, Query, Top},
    },
    duration::{duration_text, retention_ms},
    leaderboard::TOP_LIMIT_MAX,
    value::{Leaderboard, Value, leaderboard},
};
use serde_json::json;

use super::{
    Connection, Failure,
    data::player_id,
    game_name::{Destructive, GameAnd},
    output,
};

#[derive(Subcommand)]
pub enum LeaderboardCommand {
    /// Create a leaderboard over a cell, and wait until it includes the existing values
    #[command(
        after_help = "Example: galoo leaderboard create rpg weekly_xp --cell stats:xp --mode sum --period weekly"
    )]
    Create(CreateArgs),
    /// List a game's leaderboards
    #[command(after_help = "Example: galoo leaderboard list rpg")]
    List {
        #[command(flatten)]
        target: GameAnd,
        #[command(flatten)]
        connection: Connection,
    },
    /// Drop a leaderboard with all its periods, but keep its cells
    #[command(after_help = "Example: galoo leaderboard drop rpg weekly_xp")]
    Drop {
        #[command(flatten)]
        target: GameAnd<NameOperand, Destructive>,
        #[command(flatten)]
        connection: Connection,
    },
    /// Show the best players
    #[command(after_help = "Example: galoo leaderboard top rpg weekly_xp --limit 3")]
    Top {
        #[command(flatten)]
        target: GameAnd<NameOperand>,
        #[command(flatten)]
        connection: Connection,
        /// Number of players, at most 1000
        #[arg(long, default_value_t = 10, value_name = "COUNT")]
        limit: u32,
        /// Number of players to skip, at most 10000
        #[arg(long, default_value_t = 0, value_name = "COUNT")]
        offset: u32,
        /// Rank only these players, among themselves (repeatable)
        #[arg(long, value_name = "PLAYER", value_parser = player_id(), conflicts_with_all = ["limit", "offset"])]
        among: Vec<String>,
        #[command(flatten)]
        scope: Scope,
    },
    /// Show a player's rank, and optionally the neighbours
    #[command(after_help = "Example: galoo leaderboard rank rpg weekly_xp ann --before 2 --after 2")]
    Rank {
        #[command(flatten)]
        target: GameAnd<RankOperands>,
        #[command(flatten)]
        connection: Connection,
        /// Number of better players to show, at most 100
        #[arg(long, default_value_t = 0, value_name = "COUNT")]
        before: u32,
        /// Number of worse players to show, at most 100
        #[arg(long, default_value_t = 0, value_name = "COUNT")]
        after: u32,
        #[command(flatten)]
        scope: Scope,
    },
    /// Print all entries of a period as NDJSON, ordered by partition and rank
    #[command(after_help = "Example: galoo leaderboard entries rpg weekly_xp --at 2026-03-02")]
    Entries {
        #[command(flatten)]
        target: GameAnd<NameOperand>,
        #[command(flatten)]
        connection: Connection,
        #[command(flatten)]
        scope: Scope,
    },
    /// Remove a player from one or all periods, but keep the player's cells
    #[command(after_help = "Example: galoo leaderboard remove rpg weekly_xp ann --all-periods")]
    Remove {
        #[command(flatten)]
        target: GameAnd<RankOperands, Destructive>,
        #[command(flatten)]
        connection: Connection,
        #[command(flatten)]
        scope: Scope,
        /// Remove the player from every period
        #[arg(long, conflicts_with = "at")]
        all_periods: bool,
    },
}

#[derive(Args)]
pub struct Scope {
    /// Select the period that contains this time [default: now]
    #[arg(long, value_name = "TIME", value_parser = crate::time::any_ms)]
    at: Option<i64>,
    /// Select one partition of a partitioned leaderboard
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    partition: Option<String>,
}

#[derive(Args)]
pub struct NameOperand {
    /// Leaderboard name: up to 63 letters, digits, underscores and hyphens
    name: String,
}

#[derive(Args)]
pub struct RankOperands {
    /// Leaderboard name
    name: String,
    /// Player id
    #[arg(value_parser = player_id())]
    player: String,
}

#[derive(Args)]
pub struct CreateArgs {
    #[command(flatten)]
    target: GameAnd<NameOperand>,
    #[command(flatten)]
    connection: Connection,
    /// The cell whose writes submit scores
    #[arg(long, value_name = "FAMILY:QUALIFIER", required_unless_present = "family")]
    cell: Option<String>,
    /// Instead of --cell: every cell of this family is a score, and its qualifier is the partition
    #[arg(long, conflicts_with_all = ["cell", "partition_by"], value_parser = crate::doubts::family)]
    family: Option<String>,
    /// Rank players separately for each value of this cell
    #[arg(long, value_name = "FAMILY:QUALIFIER")]
    partition_by: Option<String>,
    /// Copy this cell to the entry with each score that counts [default qualifier: that of the score]
    #[arg(long, value_name = "FAMILY[:QUALIFIER]")]
    metadata: Option<String>,
    /// How writes become a score
    #[arg(long, default_value = "best")]
    mode: Mode,
    /// Whether high or low scores rank first
    #[arg(long, default_value = "desc")]
    order: Order,
    /// Start a new ranking every UTC day, every Monday, every month or every season [default: never]
    #[arg(long)]
    period: Option<Period>,
    /// Start of the first season: 2026-03-01, 2026-03-01T09:00:00+01:00 or Unix milliseconds
    #[arg(long, value_name = "TIME", value_parser = crate::time::any_ms, required_if_eq("period", "season"))]
    season_start: Option<i64>,
    /// Length of each season: 90s, 15m, 12h, 30d
    #[arg(long, value_name = "DURATION", value_parser = retention_ms, required_if_eq("period", "season"))]
    season_length: Option<u64>,
    /// Number of periods to retain, including the current one; at most 100 [default: 10]
    #[arg(long, value_name = "COUNT", requires = "period", value_parser = clap::value_parser!(u32).range(1..))]
    retain: Option<u32>,
    /// Store one event for each period, once its result is final
    #[arg(long, requires = "period")]
    end_events: bool,
    /// Succeed if the leaderboard exists with an equal definition
    #[arg(long)]
    if_not_exists: bool,
}

#[derive(Clone, Copy, ValueEnum)]
pub enum Mode {
    /// The best value that the cell has had
    Best,
    /// The cell's current value
    Latest,
    /// The sum of the values put and the amounts added
    Sum,
}

#[derive(Clone, Copy, ValueEnum)]
pub enum Order {
    Desc,
    Asc,
}

#[derive(Clone, Copy, ValueEnum)]
pub enum Period {
    Daily,
    Weekly,
    Monthly,
    Season,
}

pub(super) async fn run(command: LeaderboardCommand) -> Result<(), Failure> {
    match command {
        LeaderboardCommand::Create(args) => create(args).await,
        LeaderboardCommand::List { target, connection } => list(target.game(), &connection).await,
        LeaderboardCommand::Drop { target, connection } => {
            let (game, NameOperand { name }) = target.into_parts();
            connection.connect().await?.drop_leaderboard(&game, &name).await?;
            if connection.json {
                output::line(json!({"dropped": name}))
            } else {
                output::line(format_args!("dropped leaderboard {name} in {game}; its cells are kept"))
            }
        }
        LeaderboardCommand::Top { target, connection, limit, offset, among, scope } => {
            let (game, NameOperand { name }) = target.into_parts();
            let query = if among.is_empty() {
                Query::Top(Top { limit, offset })
            } else {
                Query::Among(Among { player_ids: among })
            };
            read(scope.into_request(game, name, query), &connection).await
        }
        LeaderboardCommand::Rank { target, connection, before, after, scope } => {
            let (game, RankOperands { name, player }) = target.into_parts();
            let query = Query::Around(Around { player_id: player, before, after });
            read(scope.into_request(game, name, query), &connection).await
        }
        LeaderboardCommand::Entries { target, connection, scope } => {
            let (game, NameOperand { name }) = target.into_parts();
            print_entries(scope.into_request(game, name, page_after(String::new())), &connection).await
        }
        LeaderboardCommand::Remove { target, connection, scope: Scope { at, partition }, all_periods } => {
            let (game, RankOperands { name, player }) = target.into_parts();
            let request = RemoveLeaderboardEntriesRequest {
                game,
                leaderboard: name,
                player_id: player,
                at_ms: at,
                all_periods,
                partition,
            };
            let removed = connection.connect().await?.remove_leaderboard_entries(request).await?;
            if connection.json {
                output::line(json!({"removed": removed}))
            } else {
                output::line(format_args!("removed entries: {removed}; the player's cells are kept"))
            }
        }
    }
}

/// Parses the value of `flag` into a family and a qualifier.
fn parse_cell(flag: &str, text: &str) -> Result<(String, String), Failure> {
    match text.split_once(':') {
        Some((family, qualifier)) if !family.is_empty() => Ok((family.to_owned(), qualifier.to_owned())),
        _ => Err(Failure::Refused(format!("{flag} is {text:?}; expected FAMILY:QUALIFIER"))),
    }
}

async fn create(args: CreateArgs) -> Result<(), Failure> {
    let (game, NameOperand { name }) = args.target.into_parts();
    let connection = args.connection;
    let (family, qualifier) = match &args.cell {
        Some(cell) => parse_cell("--cell", cell)?,
        None => (args.family.unwrap_or_default(), String::new()),
    };
    let partition_cell = args.partition_by.map(|cell| parse_cell("--partition-by", &cell)).transpose()?;
    let (partition_family, partition_qualifier) = partition_cell.unwrap_or_default();
    let (metadata_family, metadata_qualifier) = match args.metadata {
        Some(cell) if cell.is_empty() || cell.contains(':') => parse_cell("--metadata", &cell)?,
        family => (family.unwrap_or_default(), String::new()),
    };
    let mode = match args.mode {
        Mode::Best => leaderboard::Mode::Best,
        Mode::Latest => leaderboard::Mode::Latest,
        Mode::Sum => leaderboard::Mode::Sum,
    };
    let order = match args.order {
        Order::Desc => leaderboard::Order::Descending,
        Order::Asc => leaderboard::Order::Ascending,
    };
    let period = match args.period {
        None => leaderboard::Period::AllTime,
        Some(Period::Daily) => leaderboard::Period::Daily,
        Some(Period::Weekly) => leaderboard::Period::Weekly,
        Some(Period::Monthly) => leaderboard::Period::Monthly,
        Some(Period::Season) => leaderboard::Period::Season,
    };
    let definition = Leaderboard {
        name,
        family,
        qualifier,
        mode: mode.into(),
        order: order.into(),
        period: period.into(),
        season_start_ms: args.season_start.unwrap_or(0),
        season_length_ms: args.season_length.unwrap_or(0),
        periods_retained: args.retain.unwrap_or(0),
        partition_family,
        partition_qualifier,
        partition_by_qualifier: args.cell.is_none(),
        metadata_family,
        metadata_qualifier,
        end_events: args.end_events,
        ..Leaderboard::default()
    };

    let client = connection.connect().await?;
    let (board, is_new) = if args.if_not_exists {
        client.declare_leaderboard(&game, definition).await?
    } else {
        (client.create_leaderboard(&game, definition).await?, true)
    };
    if connection.json {
        output::line(object(&board, true))
    } else if is_new {
        output::line(format_args!("created leaderboard {} in {game}", board.name))
    } else {
        output::line(format_args!("leaderboard {} already exists in {game}", board.name))
    }
}

fn object(board: &Leaderboard, ready: bool) -> serde_json::Value {
    let mut object = board.to_json();
    object["ready"] = ready.into();
    object
}

/// Describes a leaderboard's partitions, metadata and end events.
fn options_text(board: &Leaderboard) -> String {
    let mut options = Vec::new();
    if board.partition_by_qualifier {
        options.push("partitioned by qualifier".to_owned());
    } else if board.is_partitioned_by_cell() {
        options.push(format!("partitioned by {}:{}", board.partition_family, board.partition_qualifier));
    }
    if board.has_metadata() {
        options.push(format!(
            "metadata {}:{}",
            board.metadata_family,
            board.metadata_qualifier_for(qualifier_text(board))
        ));
    }
    if board.end_events {
        options.push("end events".to_owned());
    }
    options.join(", ")
}

fn qualifier_text(board: &Leaderboard) -> &str {
    if board.partition_by_qualifier { "*" } else { board.qualifier.as_str() }
}

async fn list(game: &str, connection: &Connection) -> Result<(), Failure> {
    let statuses = connection.connect().await?.list_leaderboards(game).await?;
    let boards: Vec<(Leaderboard, bool)> =
        statuses.into_iter().map(|status| (status.leaderboard.unwrap_or_default(), status.ready)).collect();
    if connection.json {
        return output::line(boards.iter().map(|(board, ready)| object(board, *ready)).collect::<serde_json::Value>());
    }

    let has_options = boards.iter().any(|(board, _)| !options_text(board).is_empty());
    let mut header = vec!["leaderboard", "cell", "mode", "order", "period", "retained", "state"];
    header.extend(has_options.then_some("options"));
    let row = |(board, ready): (Leaderboard, bool)| {
        let json = board.to_json();
        let word = |name: &str| json[name].as_str().unwrap_or_default().to_owned();
        let retained = json["periods_retained"].as_u64().map(|retained| retained.to_string()).unwrap_or_default();
        let period = if board.period() == leaderboard::Period::Season {
            format!("{} from {}", duration_text(board.season_length_ms), output::time_text(board.season_start_ms))
        } else {
            word("period")
        };
        let cell = format!("{}:{}", board.family, qualifier_text(&board));
        let state = if ready { "ready" } else { "building" };
        let mut row = vec![word("name"), cell, word("mode"), word("order"), period, retained, state.to_owned()];
        row.extend(has_options.then(|| options_text(&board)));
        row
    };
    output::table(&header, boards.into_iter().map(row))
}

fn value_json(value: Option<&Value>) -> serde_json::Value {
    value.map(output::value_json).unwrap_or_default()
}

/// Adds an entry's partition and metadata to its JSON object, if it has them.
fn with_details(mut object: serde_json::Value, partition: Option<&str>, metadata: Option<&Value>) -> serde_json::Value {
    if let Some(partition) = partition {
        object["partition"] = partition.into();
    }
    if let Some(metadata) = metadata {
        object["metadata"] = output::value_json(metadata);
    }
    object
}

/// Formats a leaderboard entry of a player export.
pub(super) fn exported_json(entry: &PlayerScore) -> serde_json::Value {
    let object = json!({
        "leaderboard": entry.leaderboard,
        "period_start_ms": entry.period_start_ms,
        "score": value_json(entry.score.as_ref()),
        "achieved_ms": entry.achieved_ms,
    });
    with_details(object, entry.partition.as_deref(), entry.metadata.as_ref())
}

fn entry_json(entry: &LeaderboardEntry) -> serde_json::Value {
    let object = json!({
        "rank": entry.rank,
        "player_id": entry.player_id,
        "score": value_json(entry.score.as_ref()),
        "achieved_ms": entry.achieved_ms,
    });
    with_details(object, entry.partition.as_deref(), entry.metadata.as_ref())
}

impl Scope {
    fn into_request(self, game: String, leaderboard: String, query: Query) -> ReadLeaderboardRequest {
        let Self { at, partition } = self;
        ReadLeaderboardRequest { game, leaderboard, at_ms: at, partition, query: Some(query), ..Default::default() }
    }
}

fn page_after(cursor: String) -> Query {
    Query::Page(Page { limit: TOP_LIMIT_MAX, cursor })
}

async fn print_entries(mut request: ReadLeaderboardRequest, connection: &Connection) -> Result<(), Failure> {
    let client = connection.connect().await?;
    loop {
        let page = client.read_leaderboard(request.clone()).await?;
        page.entries.iter().try_for_each(|entry| output::line(entry_json(entry)))?;
        if page.next_cursor.is_empty() {
            return Ok(());
        }
        request.query = Some(page_after(page.next_cursor));
    }
}

async fn read(request: ReadLeaderboardRequest, connection: &Connection) -> Result<(), Failure> {
    let response = connection.connect().await?.read_leaderboard(request).await?;
    if connection.json {
        let entries: Vec<_> = response.entries.iter().map(entry_json).collect();
        let mut object = json!({
            "entries": entries,
            "total": response.total,
            "period_start_ms": response.period_start_ms,
            "period_end_ms": response.period_end_ms,
        });
        if let Some(finalized) = response.finalized {
            object["finalized"] = finalized.into();
        }
        return output::line(object);
    }

    let has_partition = response.entries.iter().any(|entry| entry.partition.is_some());
    let has_metadata = response.entries.iter().any(|entry| entry.metadata.is_some());
    let mut header = vec!["rank", "player", "score", "achieved"];
    header.extend(has_partition.then_some("partition"));
    header.extend(has_metadata.then_some("metadata"));
    let row = |entry: LeaderboardEntry| {
        let score = value_json(entry.score.as_ref()).to_string();
        let mut row = vec![entry.rank.to_string(), entry.player_id, score, output::time_text(entry.achieved_ms)];
        row.extend(entry.partition);
        row.extend(entry.metadata.map(|metadata| output::value_json(&metadata).to_string()));
        row
    };
    let shown = response.entries.len();
    output::table(&header, response.entries.into_iter().map(row))?;
    let period = response.period_start_ms.zip(response.period_end_ms);
    let period = period.map(|(start, end)| format!(" from {} to {}", output::time_text(start), output::time_text(end)));
    output::line(format_args!("{shown} of {} players{}", response.total, period.unwrap_or_default()))
}
