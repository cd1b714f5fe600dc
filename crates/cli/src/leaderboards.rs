//! `galoo leaderboard`: creates, lists, drops and reads leaderboards.

use chrono::{DateTime, NaiveDate, NaiveTime};
use clap::{Args, Subcommand, ValueEnum};
use galoo_proto::{
    data::{
        LeaderboardEntry, PlayerScore, ReadLeaderboardRequest,
        read_leaderboard_request::{Among, Around, Query, Top},
    },
    duration::{duration_ms, duration_text},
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
        /// Read the period that contains this time [default: now]
        #[arg(long, value_name = "TIME", value_parser = time_ms)]
        at: Option<i64>,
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
        /// Read the period that contains this time [default: now]
        #[arg(long, value_name = "TIME", value_parser = time_ms)]
        at: Option<i64>,
    },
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
    #[arg(long, value_name = "FAMILY:QUALIFIER")]
    cell: String,
    /// How writes become a score
    #[arg(long, default_value = "best")]
    mode: Mode,
    /// Whether high or low scores rank first
    #[arg(long, default_value = "desc")]
    order: Order,
    /// Start a new ranking every UTC day, every Monday or every season [default: never]
    #[arg(long)]
    period: Option<Period>,
    /// Start of the first season: 2026-03-01, 2026-03-01T09:00:00+01:00 or Unix milliseconds
    #[arg(long, value_name = "TIME", value_parser = time_ms, required_if_eq("period", "season"))]
    season_start: Option<i64>,
    /// Length of each season: 90s, 15m, 12h, 30d
    #[arg(long, value_name = "DURATION", value_parser = duration_ms, required_if_eq("period", "season"))]
    season_length: Option<u64>,
    /// Number of periods to retain, including the current one; at most 100 [default: 10]
    #[arg(long, value_name = "COUNT", requires = "period", value_parser = clap::value_parser!(u32).range(1..))]
    retain: Option<u32>,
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
    Season,
}

/// Parses Unix milliseconds, an RFC 3339 time or a UTC date.
fn time_ms(text: &str) -> Result<i64, String> {
    let time = || DateTime::parse_from_rfc3339(text).ok().map(|time| time.timestamp_millis());
    let date = || text.parse::<NaiveDate>().ok().map(|date| date.and_time(NaiveTime::MIN).and_utc().timestamp_millis());
    let expected = "expected a date (2026-03-01), an RFC 3339 time (2026-03-01T09:00:00Z) or Unix milliseconds";
    text.parse::<i64>().ok().or_else(time).or_else(date).ok_or_else(|| expected.to_owned())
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
        LeaderboardCommand::Top { target, connection, limit, offset, among, at } => {
            let (game, NameOperand { name }) = target.into_parts();
            let query = if among.is_empty() {
                Query::Top(Top { limit, offset })
            } else {
                Query::Among(Among { player_ids: among })
            };
            read(game, name, connection, at, query).await
        }
        LeaderboardCommand::Rank { target, connection, before, after, at } => {
            let (game, RankOperands { name, player }) = target.into_parts();
            read(game, name, connection, at, Query::Around(Around { player_id: player, before, after })).await
        }
    }
}

async fn create(args: CreateArgs) -> Result<(), Failure> {
    let (game, NameOperand { name }) = args.target.into_parts();
    let connection = args.connection;
    let Some((family, qualifier)) = args.cell.split_once(':') else {
        return Err(Failure::Refused(format!("--cell is {:?}; expected FAMILY:QUALIFIER", args.cell)));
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
        Some(Period::Season) => leaderboard::Period::Season,
    };
    let definition = Leaderboard {
        name,
        family: family.to_owned(),
        qualifier: qualifier.to_owned(),
        mode: mode.into(),
        order: order.into(),
        period: period.into(),
        season_start_ms: args.season_start.unwrap_or(0),
        season_length_ms: args.season_length.unwrap_or(0),
        periods_retained: args.retain.unwrap_or(0),
        id: 0,
    };
    let created = connection.connect().await?.create_leaderboard(&game, definition).await?;
    if connection.json {
        output::line(object(&created, true))
    } else {
        output::line(format_args!("created leaderboard {} in {game}", created.name))
    }
}

/// Returns a leaderboard's mode, order and period as the command line spells them.
fn words(board: &Leaderboard) -> (String, &'static str, Option<String>) {
    let order = if board.order() == leaderboard::Order::Ascending { "asc" } else { "desc" };
    let period = Some(board.period()).filter(|period| *period != leaderboard::Period::AllTime);
    (board.mode().as_str_name().to_lowercase(), order, period.map(|period| period.as_str_name().to_lowercase()))
}

fn object(board: &Leaderboard, ready: bool) -> serde_json::Value {
    let ((mode, order, period), is_season) = (words(board), board.period() == leaderboard::Period::Season);
    let retained = period.as_ref().map(|_| board.periods_retained);
    json!({
        "name": board.name,
        "family": board.family,
        "qualifier": board.qualifier,
        "mode": mode,
        "order": order,
        "period": period,
        "season_start_ms": is_season.then_some(board.season_start_ms),
        "season_length_ms": is_season.then_some(board.season_length_ms),
        "periods_retained": retained,
        "ready": ready,
    })
}

async fn list(game: &str, connection: &Connection) -> Result<(), Failure> {
    let statuses = connection.connect().await?.list_leaderboards(game).await?;
    let boards = statuses.into_iter().map(|status| (status.leaderboard.unwrap_or_default(), status.ready));
    if connection.json {
        return output::line(boards.map(|(board, ready)| object(&board, ready)).collect::<serde_json::Value>());
    }
    let row = |(board, ready): (Leaderboard, bool)| {
        let (mode, order, period) = words(&board);
        let retained = period.as_ref().map(|_| board.periods_retained.to_string()).unwrap_or_default();
        let period = if board.period() == leaderboard::Period::Season {
            format!("{} from {}", duration_text(board.season_length_ms), output::time_text(board.season_start_ms))
        } else {
            period.unwrap_or_default()
        };
        let (cell, state) = (format!("{}:{}", board.family, board.qualifier), if ready { "ready" } else { "building" });
        vec![board.name, cell, mode, order.to_owned(), period, retained, state.to_owned()]
    };
    output::table(&["leaderboard", "cell", "mode", "order", "period", "retained", "state"], boards.map(row))
}

fn score_json(score: Option<&Value>) -> serde_json::Value {
    score.map(output::value_json).unwrap_or_default()
}

/// Formats a leaderboard entry of a player export.
pub(super) fn exported_json(entry: &PlayerScore) -> serde_json::Value {
    json!({
        "leaderboard": entry.leaderboard,
        "period_start_ms": entry.period_start_ms,
        "score": score_json(entry.score.as_ref()),
        "achieved_ms": entry.achieved_ms,
    })
}

async fn read(
    game: String,
    name: String,
    connection: Connection,
    at_ms: Option<i64>,
    query: Query,
) -> Result<(), Failure> {
    let request = ReadLeaderboardRequest { game, leaderboard: name, at_ms, query: Some(query), ..Default::default() };
    let response = connection.connect().await?.read_leaderboard(request).await?;
    if connection.json {
        let entry = |entry: &LeaderboardEntry| {
            let score = score_json(entry.score.as_ref());
            json!({"rank": entry.rank, "player_id": entry.player_id, "score": score, "achieved_ms": entry.achieved_ms})
        };
        let entries: Vec<_> = response.entries.iter().map(entry).collect();
        return output::line(json!({
            "entries": entries,
            "total": response.total,
            "period_start_ms": response.period_start_ms,
            "period_end_ms": response.period_end_ms,
        }));
    }
    let shown = response.entries.len();
    let row = |entry: LeaderboardEntry| {
        let score = score_json(entry.score.as_ref()).to_string();
        vec![entry.rank.to_string(), entry.player_id, score, output::time_text(entry.achieved_ms)]
    };
    output::table(&["rank", "player", "score", "achieved"], response.entries.into_iter().map(row))?;
    let period = response.period_start_ms.zip(response.period_end_ms);
    let period = period.map(|(start, end)| format!(" from {} to {}", output::time_text(start), output::time_text(end)));
    output::line(format_args!("{shown} of {} players{}", response.total, period.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_dates_instants_or_milliseconds() {
        for text in ["2026-01-01", "2026-01-01T01:00:00+01:00", "1767225600000"] {
            assert_eq!(time_ms(text), Ok(1_767_225_600_000), "{text}");
        }
        assert!(time_ms("tomorrow").is_err());
    }
}
