//! `galoo watch`: follows the changes of player state.

use std::io::IsTerminal;

use clap::Args;
use futures::StreamExt;
use galoo_proto::{
    Hlc,
    changes::{change_json, kind_name},
    data::{StateChange, WatchRequest, WatchResponse, state_change::Kind, watch_request::Start},
    value::Value,
};
use serde_json::json;

use super::{Connection, Failure, data::player_id, escape, game_name::GameFlag, output};

#[derive(Args)]
pub struct WatchArgs {
    /// Follow only this player; may be repeated
    #[arg(long = "player", value_name = "ID", value_parser = player_id())]
    players: Vec<String>,
    /// Follow only this family, which must be tracked; may be repeated
    #[arg(long = "family", value_name = "NAME")]
    families: Vec<String>,
    /// Start with the current cells instead of the next change
    #[arg(long, conflicts_with_all = ["from_start", "cursor"])]
    snapshot: bool,
    /// Start at the oldest retained change instead of the next one
    #[arg(long, conflicts_with = "cursor")]
    from_start: bool,
    /// Resume after this cursor of an earlier run with the same players and families
    #[arg(long)]
    cursor: Option<String>,
    /// Stop after the changes that are already committed
    #[arg(long)]
    until_now: bool,
    /// Stop after this many changes; 0 means no limit
    #[arg(long, default_value_t = 0)]
    limit: u32,
    /// Print values as `galoo export --state` does, which keeps their types
    #[arg(long)]
    lossless: bool,
    #[command(flatten)]
    game: GameFlag,
    #[command(flatten)]
    connection: Connection,
}

fn plain_text(value: &Value) -> String {
    output::value_json(value).to_string()
}

fn change_text(change: &StateChange, value_text: fn(&Value) -> String) -> String {
    let time = output::time_text(Hlc(change.version).millis().cast_signed());
    let start = format!("{time}  {}  {}", change.player_id, kind_name(change.kind()));
    let cell = format!("{}:{}", change.family, change.qualifier);
    let text = |value: &Option<Value>| value.as_ref().map_or_else(|| "absent".to_owned(), value_text);
    match change.kind() {
        Kind::Erasure => start,
        Kind::Snapshot => format!("{start}  {cell}  {}", text(&change.new_value)),
        Kind::Put | Kind::Delete | Kind::Expiry => {
            format!("{start}  {cell}  {} -> {}", text(&change.old_value), text(&change.new_value))
        }
    }
}

fn print(response: &WatchResponse, is_json: bool, value_text: fn(&Value) -> String) -> Result<(), Failure> {
    if !is_json {
        return response
            .changes
            .iter()
            .try_for_each(|change| output::line(escape::terminal_line(&change_text(change, value_text))));
    }
    response.changes.iter().try_for_each(|change| output::line(change_json(change, value_text)))?;
    output::line(json!({"cursor": response.cursor, "caught_up": response.caught_up}))
}

pub(super) async fn run(args: WatchArgs) -> Result<(), Failure> {
    let WatchArgs { players, families, snapshot, from_start, cursor, until_now, limit, lossless, game, connection } =
        args;
    let value_text = if lossless { galoo_proto::lossless::encode } else { plain_text };
    let start = match (snapshot, from_start) {
        (true, _) => Start::Snapshot,
        (false, true) => Start::Oldest,
        (false, false) => Start::Now,
    };
    let mut request = WatchRequest {
        game: game.into_name(),
        player_ids: players,
        families,
        cursor: cursor.unwrap_or_default(),
        start: start.into(),
        until_now,
        limit,
    };
    let client = connection.connect().await?;
    if !until_now && std::io::stderr().is_terminal() {
        output::stderr_line("waiting for changes; press Ctrl-C to stop");
    }

    // A stream can end before its limit, and then continues at its cursor.
    let mut is_complete = false;
    while !is_complete {
        let mut responses = client.watch(request.clone()).await?.boxed();
        while let Some(response) = responses.next().await {
            let response = response?;
            print(&response, connection.json, value_text)?;
            request.limit = request.limit.saturating_sub(u32::try_from(response.changes.len()).unwrap_or(u32::MAX));
            is_complete = (limit > 0 && request.limit == 0) || (until_now && response.caught_up);
            request.cursor = response.cursor;
        }
    }
    if !connection.json {
        output::stderr_line(format_args!("resume with --cursor {}", request.cursor));
    }
    Ok(())
}
