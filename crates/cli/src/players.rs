//! `galoo player`: shows the history of a player's state, and rolls it back.

use clap::{Args, Subcommand, builder::TypedValueParser};
use galoo_proto::{
    Hlc,
    admin::{
        CellChange, PlayerHistoryRequest, PlayerHistoryResponse, RollbackPlayerRequest, RollbackPlayerResponse,
        player_history_response::Limit,
    },
    limits::HISTORY_PAGE_CHANGES_MAX,
    value::Value,
};
use serde_json::json;

use super::{
    Connection, Failure,
    data::player_id,
    escape,
    game_name::{Destructive, GameAnd},
    output, time,
};

#[derive(Subcommand)]
pub enum PlayerCommand {
    /// Show every retained change of a player's cells, oldest first
    #[command(after_help = "Example: galoo player history rpg ann --family wallet --from 2026-03-01T12:00:00Z")]
    History(HistoryArgs),
    /// Restore a player's cells to a past time, with a compensating change that is recorded as an event
    #[command(after_help = "Example: galoo player rollback rpg ann --to 2026-03-01T12:00:00Z --dry-run")]
    Rollback(RollbackArgs),
}

#[derive(Args)]
pub struct PlayerOperand {
    /// Player id
    #[arg(value_parser = player_id())]
    player: String,
}

#[derive(Args)]
pub struct HistoryArgs {
    #[command(flatten)]
    target: GameAnd<PlayerOperand>,
    /// Show only this family
    #[arg(long, value_parser = crate::doubts::family)]
    family: Option<String>,
    /// Show only this cell of the family
    #[arg(long, requires = "family")]
    qualifier: Option<String>,
    /// Start of the time range, inclusive: a UTC date, RFC 3339 or Unix milliseconds
    #[arg(long, value_name = "TIME", value_parser = time::recent_ms)]
    from: Option<u64>,
    /// End of the time range, exclusive
    #[arg(long, value_name = "TIME", value_parser = time::recent_ms)]
    to: Option<u64>,
    /// Maximum number of changes; 0 means no limit
    #[arg(long, default_value_t = 0)]
    limit: u64,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Args)]
pub struct RollbackArgs {
    #[command(flatten)]
    target: GameAnd<PlayerOperand, Destructive>,
    /// Keep the changes up to and including this time: RFC 3339, 'YYYY-MM-DD HH:MM:SS.mmm' in UTC, or Unix milliseconds
    #[arg(long, value_name = "TIME", value_parser = time::exact_ms)]
    to: u64,
    /// Restore only this family
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new().try_map(|name| crate::doubts::family(&name)))]
    family: Option<String>,
    /// Print the differences and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Reason to store in the rollback's event, at most 1 KiB
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Let the rollback change conserved sums
    #[arg(long)]
    source_and_sink: bool,
    /// Repeating the command with this key returns the first result and changes nothing [default: a random key]
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

fn time_text(unix_ms: u64) -> String {
    output::time_text(unix_ms.cast_signed())
}

fn kind(change: &CellChange) -> String {
    change.kind().as_str_name().to_lowercase()
}

/// Returns the JSON form of a change. An absent value has no key, which distinguishes it from null.
fn change_json(change: &CellChange) -> serde_json::Value {
    let expires_ms = (change.expires_ms > 0).then_some(change.expires_ms);
    let mut object = json!({
        "family": change.family, "qualifier": change.qualifier, "change": kind(change), "expires_ms": expires_ms,
    });
    if change.version > 0 {
        object["version"] = json!(change.version);
        object["time_ms"] = json!(Hlc(change.version).millis());
    }
    for (key, value) in [("old", &change.old_value), ("new", &change.new_value)] {
        if let Some(value) = value {
            object[key] = output::value_json(value);
        }
    }
    object
}

/// Returns the columns cell, change, old, new and expires.
fn change_row(change: &CellChange) -> Vec<String> {
    let text =
        |value: Option<&Value>| value.map_or_else(|| "-".to_owned(), |value| output::value_json(value).to_string());
    let expires = if change.expires_ms == 0 { String::new() } else { time_text(change.expires_ms) };
    let cell = format!("{}:{}", change.family, change.qualifier);
    vec![cell, kind(change), text(change.old_value.as_ref()), text(change.new_value.as_ref()), expires]
}

pub(super) async fn run(command: PlayerCommand) -> Result<(), Failure> {
    match command {
        PlayerCommand::History(args) => history(args).await,
        PlayerCommand::Rollback(args) => rollback(args).await,
    }
}

async fn history(args: HistoryArgs) -> Result<(), Failure> {
    let (game, PlayerOperand { player }) = args.target.into_parts();
    let client = args.connection.connect().await?;
    let mut request = PlayerHistoryRequest {
        game,
        player_id: player,
        family: args.family.unwrap_or_default(),
        qualifier: args.qualifier.unwrap_or_default(),
        from_ms: args.from.unwrap_or(0),
        to_ms: args.to.unwrap_or(0),
        limit: 0,
        cursor: None,
    };
    let mut left = if args.limit == 0 { u64::MAX } else { args.limit };
    loop {
        request.limit = u32::try_from(left).unwrap_or(u32::MAX).min(HISTORY_PAGE_CHANGES_MAX);
        let page = client.player_history(request.clone()).await?;
        if request.cursor.is_none() {
            print_start(&page, args.connection.json)?;
        }
        if args.connection.json {
            page.changes.iter().try_for_each(|change| output::line(change_json(change)))?;
        } else {
            let row = |change: &CellChange| {
                [vec![time_text(Hlc(change.version).millis()), change.version.to_string()], change_row(change)].concat()
            };
            let titles = ["time (UTC)", "version", "cell", "change", "old", "new", "expires"];
            output::table(&titles, page.changes.iter().map(row))?;
        }
        left = left.saturating_sub(page.changes.len() as u64);
        let Some(next) = page.next else { return Ok(()) };
        if left == 0 {
            output::stderr_line(format_args!("more changes follow, from {}", time_text(Hlc(next.version).millis())));
            return Ok(());
        }
        request.cursor = Some(next);
    }
}

/// Prints the time from which the history is complete.
fn print_start(page: &PlayerHistoryResponse, json: bool) -> Result<(), Failure> {
    if json {
        let limited_by = page.limited_by().as_str_name().to_lowercase();
        return output::line(json!({"complete_from_ms": page.complete_from_ms, "limited_by": limited_by}));
    }
    if page.complete_from_ms == 0 {
        return output::line("history is complete from the creation of the game");
    }
    let cause = match page.limited_by() {
        Limit::Retention => "earlier changes are not retained",
        Limit::Erasure => "the player was erased then",
        Limit::PossibleErasure => "the player has no earlier state, and may have been erased",
    };
    output::line(format_args!("history is complete from {} UTC; {cause}", time_text(page.complete_from_ms)))
}

async fn rollback(args: RollbackArgs) -> Result<(), Failure> {
    let (game, PlayerOperand { player }) = args.target.into_parts();
    let client = args.connection.connect().await?;
    let key = args.idempotency_key.filter(|key| !key.is_empty());
    let request = RollbackPlayerRequest {
        game,
        player_id: player,
        to_ms: args.to,
        family: args.family.unwrap_or_default(),
        dry_run: args.dry_run,
        reason: args.reason.unwrap_or_default(),
        source_and_sink: args.source_and_sink,
        idempotency_key: key.unwrap_or_else(|| format!("{:032x}", rand::random::<u128>())),
    };
    let response = client.rollback_player(request.clone()).await.map_err(|error| match Failure::from(error) {
        Failure::Unreachable(message) => Failure::OutcomeUnknown(format!(
            "{message}; to retry safely, repeat the command with --idempotency-key {}",
            request.idempotency_key
        )),
        other => other,
    })?;
    if !args.connection.json {
        return print_rollback(&request, &response);
    }
    let changes: Vec<_> = response.changes.iter().map(change_json).collect();
    let version = (response.version > 0).then_some(response.version);
    output::line(json!({
        "to_ms": request.to_ms, "dry_run": request.dry_run, "cells_changed": response.cells_changed,
        "changes": changes, "version": version, "duplicate": response.duplicate, "violations": response.violations,
    }))
}

fn print_rollback(request: &RollbackPlayerRequest, response: &RollbackPlayerResponse) -> Result<(), Failure> {
    let (to, count) = (time_text(request.to_ms), response.cells_changed);
    if count == 0 {
        return output::line(format_args!("nothing to roll back: no cell differs from {to} UTC"));
    }
    output::table(&["cell", "change", "old", "new", "expires"], response.changes.iter().map(change_row))?;
    let omitted = count.saturating_sub(response.changes.len() as u64);
    if omitted > 0 {
        output::line(format_args!("and {omitted} more"))?;
    }
    for violation in &response.violations {
        output::line(format_args!("would be refused: {}", escape::terminal_line(violation)))?;
    }
    let (cells, version) = (galoo_import::counted(count, "cell"), response.version);
    if response.duplicate {
        output::line(format_args!("duplicate: this key already rolled back {cells} to {to} UTC, as version {version}"))
    } else if request.dry_run {
        output::line(format_args!("dry run: a rollback to {to} UTC changes {cells}; nothing was changed"))
    } else {
        output::line(format_args!("rolled back {cells} to {to} UTC, as version {version}"))
    }
}
