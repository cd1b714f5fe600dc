//! `galoo export` and `galoo forget`: export and erase all data about a player, or export a game's state.

use std::io::Write;

use clap::Args;
use futures::StreamExt;
use galoo_client::Client;
use galoo_proto::{
    Hlc,
    admin::ErasedPlace,
    data::{ExportPlayerRequest, ExportStateRequest, ExportedRecord, RollupColumn, RollupRow},
    lossless,
};
use serde_json::json;

use super::{
    Connection, Failure,
    data::{cell_json, cell_value_json, player_id},
    escape,
    game_name::{Destructive, GameFlag},
    leaderboards::exported_json,
    output,
};

#[derive(Args)]
pub struct ExportArgs {
    /// Player id
    #[arg(value_parser = player_id(), required_unless_present = "state")]
    player: Option<String>,
    /// Export the current cells of all players instead, in the form that `galoo import --state` reads
    #[arg(long, conflicts_with = "player")]
    state: bool,
    /// With --state, export only this family; may be repeated
    #[arg(long = "family", value_name = "NAME", conflicts_with = "player", value_parser = crate::doubts::family)]
    families: Vec<String>,
    #[command(flatten)]
    game: GameFlag,
    #[command(flatten)]
    connection: Connection,
}

/// Prints all data about a player as NDJSON. Each line has one key that names its kind.
pub(super) async fn export(args: ExportArgs) -> Result<(), Failure> {
    let client = args.connection.connect().await?;
    let game = args.game.into_name();
    let Some(player_id) = args.player else {
        return export_state(&client, ExportStateRequest { game, families: args.families }).await;
    };
    let mut is_empty = true;
    let mut pages = client.export_player(ExportPlayerRequest { game, player_id }).await?.boxed();
    while let Some(page) = pages.next().await {
        let page = page?;
        let mut out = std::io::stdout().lock();
        let cells = page.cells.iter().map(|cell| format!(r#"{{"cell":{}}}"#, cell_json(cell)));
        let events = page.events.iter().map(|event| format!(r#"{{"event":{}}}"#, output::event_json(event)));
        let rows = page.rollup_rows.iter().map(|row| format!(r#"{{"rollup_row":{}}}"#, row_json(row)));
        let scores = page.leaderboard_entries.iter().map(|entry| json!({"score": exported_json(entry)}).to_string());
        let records = page.records.iter().map(record_json);
        let written = cells.chain(scores).chain(records).chain(events).chain(rows).try_for_each(|line| {
            is_empty = false;
            writeln!(out, "{line}")
        });
        output::printed(written.and_then(|()| out.flush()))?;
    }
    if is_empty {
        crate::doubts::warn("the game has no data about this player; ids are case-sensitive");
    }
    Ok(())
}

/// Prints one line for each cell of a game.
async fn export_state(client: &Client, request: ExportStateRequest) -> Result<(), Failure> {
    let mut pages = client.export_state(request).await?.boxed();
    let mut incomplete_rows = 0;
    while let Some(page) = pages.next().await {
        let mut text = String::new();
        for row in page?.rows {
            incomplete_rows += u64::from(row.has_omitted_cells);
            text.extend(row.cells.iter().map(|cell| lossless::cell_line(&row.player_id, cell) + "\n"));
        }
        output::printed(std::io::stdout().write_all(text.as_bytes()))?;
    }
    if incomplete_rows > 0 {
        return Err(Failure::Failed(anyhow::anyhow!(
            "the export is incomplete: it cannot hold the Redis keys of {}. Take a backup, or name the families to \
             export with --family",
            galoo_import::counted(incomplete_rows, "row")
        )));
    }
    Ok(())
}

fn record_json(ExportedRecord { kind, fields }: &ExportedRecord) -> String {
    let field = |RollupColumn { name, value }: &RollupColumn| {
        format!("{}:{}", json!(name), json!(value.as_ref().map(cell_value_json)))
    };
    format!("{{{}:{{{}}}}}", json!(kind), fields.iter().map(field).collect::<Vec<_>>().join(","))
}

/// Formats a rollup row as one JSON object, preserving the column order.
fn row_json(RollupRow { table, columns }: &RollupRow) -> String {
    format!(r#"{{"table":{},"columns":{}}}"#, json!(table), output::columns_json(columns))
}

#[derive(Args)]
pub struct ForgetArgs {
    /// Player id
    #[arg(value_parser = player_id(), required_unless_present = "pending")]
    player: Option<String>,
    /// Erase nothing; list the forgotten players (or only this one) whose data is not yet physically removed
    #[arg(long)]
    pending: bool,
    #[command(flatten)]
    game: GameFlag<Destructive>,
    #[command(flatten)]
    connection: Connection,
}

pub(super) async fn forget(args: ForgetArgs) -> Result<(), Failure> {
    let client = args.connection.connect().await?;
    let player = match args.player {
        Some(player) if !args.pending => player,
        player => return pending(&client, &args.game, player.as_deref(), args.connection.json).await,
    };
    let receipt = client.forget_player(&args.game, &player).await?;
    let forgotten_at_ms = Hlc(receipt.hlc).millis();
    if args.connection.json {
        let location_json = |ErasedPlace { place: location, count, done, clean, incomplete, remains_before_ms }| {
            json!({
                "place": location,
                "count": count,
                "done": done,
                "clean": clean,
                "incomplete": incomplete,
                "remains_before_ms": remains_before_ms,
            })
        };
        return output::line(json!({
            "player_id": player,
            "forgotten_at_ms": forgotten_at_ms,
            "shard": receipt.shard,
            "through_seq": receipt.through_seq,
            "merged_ids": receipt.merged_ids,
            "places": receipt.places.into_iter().map(location_json).collect::<Vec<_>>(),
        }));
    }
    let at = output::time_text(forgotten_at_ms.cast_signed());
    let name = escape::terminal_line(&player);
    if receipt.places.first().is_some_and(|location| location.place == galoo_proto::NO_DATA_LOCATION) {
        output::line(format_args!("found no data of {name} at {at}; the erasure is recorded all the same"))?;
    } else {
        let (seq, shard) = (receipt.through_seq, receipt.shard);
        output::line(format_args!("forgot {name} at {at}, through event #{seq} of s{shard}"))?;
    }
    for id in &receipt.merged_ids {
        output::line(format_args!("also forgot {}, which an alias had merged with it", escape::terminal_line(id)))?;
    }
    let warning = |location: &ErasedPlace| match location.remains_before_ms {
        Some(at) => format!("warning: {} may still count the player before {}", location.place, output::time_text(at)),
        None => format!("warning: {} may still count the player", location.place),
    };
    let warnings: Vec<String> = receipt.places.iter().filter(|location| location.incomplete).map(warning).collect();
    let row = |ErasedPlace { place: location, count, done, clean, .. }| {
        vec![location, count.map_or_else(String::new, |count: u64| count.to_string()), with_date(done), clean]
    };
    output::table(&["location", "count", "action", "physically removed"], receipt.places.into_iter().map(row))?;
    warnings.into_iter().for_each(output::stderr_line);
    Ok(())
}

/// Replaces a receipt's trailing `N (Unix ms)` with the date and time.
fn with_date(action: String) -> String {
    let dated = || {
        let (before, unix_ms) = action.strip_suffix(" (Unix ms)")?.rsplit_once(' ')?;
        Some(format!("{before} {} UTC", output::time_text(unix_ms.parse().ok()?)))
    };
    dated().unwrap_or(action)
}

/// Prints the pending erasures of every node, for all players or only for `player`.
async fn pending(client: &Client, game: &str, player: Option<&str>, json: bool) -> Result<(), Failure> {
    let mut nodes = client.topology().await?.nodes;
    nodes.sort_by_key(|node| node.id);
    let mut erasures = Vec::new();
    for node in nodes {
        let pending =
            client.connect_to_node(&node.addr).await?.list_erasures_of(game, player.unwrap_or_default()).await?;
        // A node of the previous release lists all players.
        let matching =
            pending.erasures.into_iter().filter(|erasure| player.is_none_or(|player| erasure.player_id == player));
        erasures.extend(matching.map(|erasure| (node.id, erasure)));
    }
    if json {
        let object = |(node, erasure): &(u64, galoo_proto::admin::Erasure)| {
            let forgotten_at_ms = Hlc(erasure.hlc).millis();
            json!({
                "node": node,
                "shard": erasure.shard,
                "player_id": erasure.player_id,
                "forgotten_at_ms": forgotten_at_ms,
                "holder": erasure.holder,
            })
        };
        output::line(serde_json::Value::from(erasures.iter().map(object).collect::<Vec<_>>()))
    } else if erasures.is_empty() {
        output::line("no pending erasures")
    } else {
        let row = |(node, erasure): (u64, galoo_proto::admin::Erasure)| {
            let at = output::time_text(Hlc(erasure.hlc).millis().cast_signed());
            vec![
                format!("n{node}"),
                format!("s{}", erasure.shard),
                escape::terminal_line(&erasure.player_id).to_string(),
                at,
                erasure.holder,
            ]
        };
        output::table(&["node", "shard", "player", "forgotten at", "holder"], erasures.into_iter().map(row))
    }
}
