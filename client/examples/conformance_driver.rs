//! The Rust driver of the SDK conformance suite in `sdk/conformance`, which defines the protocol.
//!
//! `conformance_driver GAME ADDR[,ADDR...]` reads one JSON request per line and writes one JSON response per line. It
//! uses only the public API in [`galoo_client::game`].

use std::{
    io::{BufRead, Write as _},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use galoo_client::{
    Client, ConnectOptions,
    game::{
        BufferOptions, Cell, Change, ChangeFilter, Entry, Error, Event, EventFilter, Game, IndexColumn,
        IndexDefinition, IndexEntry, IndexQuery, Json, Leaderboard, LeaderboardDefinition, Period, Result, ScoreMode,
        Selection, Standings, Start, StoredEvent, TokenOptions, Value, WatchStart, Write,
    },
};
use serde_json::{Map, Value as Tree, json};
use tokio::task::JoinSet;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [game, addrs] = arguments.as_slice() else {
        return Err("usage: conformance_driver GAME ADDR[,ADDR...]".into());
    };
    let mut options = ConnectOptions::new();
    if let Ok(file) = std::env::var("GALOO_CA_CERT") {
        options = options.with_ca_pem(std::fs::read(file)?);
    }
    if let Ok(key) = std::env::var("GALOO_API_KEY") {
        options = options.with_api_key(key);
    }
    if let Ok(user) = std::env::var("GALOO_USER") {
        options = options.with_password(user, std::env::var("GALOO_PASSWORD")?);
    }
    // The other SDKs connect on first use, so the protocol reports a connection error with each request.
    let game = Client::connect_with(addrs, options).await.map(|client| client.game(game));
    for line in std::io::stdin().lock().lines() {
        let result = match &game {
            Ok(game) => run(game, &serde_json::from_str::<Tree>(&line?)?).await,
            Err(error) => Err(Error::Request(error.clone())),
        };
        let response = match result {
            Ok(result) => json!({"ok": result}),
            Err(error) => json!({"error": error_tree(&error)}),
        };
        writeln!(std::io::stdout(), "{response}")?;
    }
    Ok(())
}

async fn run(game: &Game, request: &Tree) -> Result<Tree> {
    match text(&request["op"])? {
        "append" => append(game, request).await,
        "transact" => transact(game, request).await,
        "alias" => {
            let aliased = game.alias(text(&request["from"])?, text(&request["to"])?).await?;
            Ok(json!({"player_id": aliased.player_id, "created": aliased.created, "pending": aliased.pending}))
        }
        "get" => {
            let players = game.get_many(&texts(&request["player_ids"])?).await?;
            Ok(players.iter().map(|player| cells_tree(&player.cells)).collect())
        }
        "read" => read(game, request).await,
        "tally" => tally(game, request).await,
        "transfer" => {
            let players = vec![text(&request["from"])?.to_owned(), text(&request["to"])?.to_owned()];
            repeat(game, request, Job::Transfer(players, number(&request["amount"])?)).await
        }
        "increments" => repeat(game, request, Job::Increment(texts(&request["player_ids"])?)).await,
        "cell_updates" => cell_updates(game, request).await,
        "buffer" => buffer(game, request).await,
        "subscribe" => subscribe(game, request).await,
        "watch" => watch(game, request).await,
        "scan" => game.scan().player(text(&request["player_id"])?).all().await?.iter().map(event_tree).collect(),
        "top" => Ok(entries(&leaderboard(game, request)?.top(number(&request["limit"])?).await?)),
        "around" => {
            let (before, after) = (optional(&request["before"])?, optional(&request["after"])?);
            let player = text(&request["player_id"])?;
            Ok(entries(&leaderboard(game, request)?.around(player, before.unwrap_or(0), after.unwrap_or(0)).await?))
        }
        "among" => Ok(entries(&leaderboard(game, request)?.among(&texts(&request["player_ids"])?).await?)),
        "page" => {
            let board = leaderboard(game, request)?;
            let page = board.entries(number(&request["limit"])?, request["cursor"].as_str()).await?;
            Ok(json!({"entries": entries(&page), "cursor": page.cursor}))
        }
        "remove" => remove(game, request).await,
        "query" => {
            let page = index_query(game, request)?.page().await?;
            let entries: Vec<Tree> = page.entries.iter().map(index_entry_tree).collect();
            Ok(json!({"entries": entries, "cursor": page.cursor}))
        }
        "find" => Ok(index_query(game, request)?.find().await?.iter().map(index_entry_tree).collect()),
        "list" => list_objects(game, request).await,
        "drop" => drop_object(game, request).await,
        "issue_token" => issue_token(game, request).await,
        _ => apply(game, request).await.map(|()| json!({})),
    }
}

async fn append(game: &Game, request: &Tree) -> Result<Tree> {
    let mut events = Vec::new();
    for given in list(&request["events"]) {
        let mut event =
            Event::new(text(&given["player_id"])?, text(&given["event_type"])?).with_properties(properties(given));
        event.time_ms = optional(&given["event_time_ms"])?;
        event.id = given["event_id"].as_str().map(str::to_owned);
        events.push(event);
    }
    let appended = match request["key"].as_str() {
        Some(key) => game.append_with_key(&events, key).await?,
        None => game.append(&events).await?,
    };
    Ok(json!({"stored": appended.stored + appended.skipped, "duplicate": appended.duplicate}))
}

async fn transact(game: &Game, request: &Tree) -> Result<Tree> {
    let mut transaction = game.transaction();
    for given in list(&request["writes"]) {
        let write = transaction.player(text(&given["player_id"])?);
        for precondition in list(&given["preconditions"]) {
            add_precondition(write, precondition)?;
        }
        for mutation in list(&given["mutations"]) {
            add_mutation(write, mutation)?;
        }
        for event in list(&given["events"]) {
            let event_type = text(&event["event_type"])?;
            match optional(&event["event_time_ms"])? {
                Some(time_ms) => write.event_at(time_ms, event_type, properties(event)),
                None => write.event(event_type, properties(event)),
            };
        }
    }
    if request["source"] == true {
        transaction.source();
    }
    if request["sink"] == true {
        transaction.sink();
    }
    for invariant in texts(&request["sources"])? {
        transaction.source_of(&invariant);
    }
    for invariant in texts(&request["sinks"])? {
        transaction.sink_of(&invariant);
    }
    let committed = match request["key"].as_str() {
        Some(key) => transaction.commit_with_key(key).await?,
        None => transaction.commit().await?,
    };
    let results: Vec<Vec<Tree>> = committed.results.iter().map(|values| values.iter().map(tagged).collect()).collect();
    Ok(json!({"version": committed.version.to_string(), "duplicate": committed.duplicate, "results": results}))
}

/// Returns the family and the qualifier, which are empty for a whole row.
fn cell(given: &Tree) -> (&str, &str) {
    (text_or_empty(&given["family"]), text_or_empty(&given["qualifier"]))
}

fn add_precondition(write: &mut Write, given: &Tree) -> Result<()> {
    let (family, qualifier) = cell(given);
    match text(&given["op"])? {
        "equals" => write.require_equals(family, qualifier, native(&given["value"])?),
        "absent" => write.require_absent(family, qualifier),
        "exists" => write.require_exists(family, qualifier),
        "version" => write.require_version(family, qualifier, parsed(&given["version"])?),
        "within" => {
            let (min, max) = (optional(&given["min"])?, optional(&given["max"])?);
            write.require_within(family, qualifier, min.unwrap_or(i64::MIN)..=max.unwrap_or(i64::MAX))
        }
        _ => return Err(unexpected(given)),
    };
    Ok(())
}

fn add_mutation(write: &mut Write, given: &Tree) -> Result<()> {
    let (family, qualifier) = cell(given);
    let value = || native(&given["value"]);
    match text(&given["op"])? {
        "put" => write.put(family, qualifier, value()?),
        "increment" => write.increment(family, qualifier, value()?.as_int().ok_or_else(|| unexpected(given))?),
        "min" => write.min(family, qualifier, value()?),
        "max" => write.max(family, qualifier, value()?),
        "merge_patch" => write.merge_patch(family, qualifier, Json::from_text(text(&given["value"][1])?)),
        "append" => write.append(family, qualifier, value()?),
        "set_add" => write.set_add(family, qualifier, value()?),
        "set_remove" => write.set_remove(family, qualifier, value()?),
        "delete" => write.delete(family, qualifier),
        "delete_family" => write.delete_family(family),
        "delete_row" => write.delete_row(),
        _ => return Err(unexpected(given)),
    };
    if let Some(floor) = optional(&given["floor"])? {
        write.floor(floor);
    }
    if let Some(ceiling) = optional(&given["ceiling"])? {
        write.ceiling(ceiling);
    }
    if let Some(elements_max) = optional(&given["max_elements"])? {
        write.keep(elements_max);
    }
    if let Some(ttl_ms) = optional(&given["ttl_ms"])? {
        write.ttl(Duration::from_millis(ttl_ms));
    }
    if let Some(time_ms) = optional(&given["expires_at_ms"])? {
        write.expires_at_ms(time_ms);
    }
    if given["clamp"] == true {
        write.clamp();
    }
    if given["keep_expiry"] == true {
        write.keep_expiry();
    }
    Ok(())
}

fn selection(request: &Tree) -> Result<Selection> {
    let (family, qualifier) = cell(request);
    let from = text_or_empty(&request["from"]);
    let to = text_or_empty(&request["to"]);
    let mut selection = if !qualifier.is_empty() {
        Selection::cell(family, qualifier)
    } else if let Some(prefix) = request["prefix"].as_str() {
        Selection::prefix(family, prefix)
    } else if !from.is_empty() || !to.is_empty() {
        Selection::range(family, from, to)
    } else if !family.is_empty() {
        Selection::family(family)
    } else {
        Selection::row()
    };
    if let Some(limit) = optional(&request["limit"])? {
        selection = selection.limit(limit);
    }
    if request["reverse"] == true {
        selection = selection.reverse();
    }
    if let Some(cursor) = request["cursor"].as_str() {
        selection = selection.after(cursor);
    }
    Ok(selection)
}

async fn read(game: &Game, request: &Tree) -> Result<Tree> {
    let player_ids = [text(&request["player_id"])?];
    let player = game.read(&player_ids, selection(request)?).await?.remove(0);
    let cell_tree =
        |cell: &Cell| json!({"family": cell.family, "qualifier": cell.qualifier, "value": tagged(&cell.value)});
    let cells: Vec<Tree> = player.cells.iter().map(cell_tree).collect();
    Ok(json!({"cells": cells, "cursor": player.cursor}))
}

async fn tally(game: &Game, request: &Tree) -> Result<Tree> {
    let player_ids = texts(&request["player_ids"])?;
    let updated = game.update_selected(&player_ids, selection(request)?, |players, transaction| {
        for player in players {
            transaction.player(&player.id).put("tally", "cells", player.cells.len() as i64);
        }
        Ok::<Tree, Error>(json!({}))
    });
    updated.await
}

async fn cell_updates(game: &Game, request: &Tree) -> Result<Tree> {
    let decisions = Arc::new(AtomicU64::new(0));
    let job = Job::UpdateCell {
        ids: texts(&request["player_ids"])?,
        selection: Box::new(selection(request)?),
        family: text_or_empty(&request["family"]).to_owned(),
        qualifier: text_or_empty(&request["qualifier"]).to_owned(),
        decisions: decisions.clone(),
    };
    let mut result = repeat(game, request, job).await?;
    result["decisions"] = json!(decisions.load(Ordering::Relaxed));
    Ok(result)
}

/// A write that concurrent workers repeat.
#[derive(Clone)]
enum Job {
    /// Moves gold from the first player to the second, by reading and then putting both balances.
    Transfer(Vec<String>, i64),
    /// Adds 1 to a counter of each player.
    Increment(Vec<String>),
    /// Adds 1 to a cell of each player, by reading and then putting it, and counts the decisions.
    UpdateCell {
        ids: Vec<String>,
        selection: Box<Selection>,
        family: String,
        qualifier: String,
        decisions: Arc<AtomicU64>,
    },
}

impl Job {
    async fn run(&self, game: &Game) -> Result<()> {
        match self {
            Self::Transfer(ids, amount) => {
                game.update(ids, |players, transaction| {
                    for (player, change) in players.iter().zip([-*amount, *amount]) {
                        let gold = player.int("wallet", "gold").unwrap_or(0);
                        transaction.player(&player.id).put("wallet", "gold", gold + change);
                    }
                    Ok(())
                })
                .await
            }
            Self::Increment(ids) => {
                let mut transaction = game.transaction();
                for id in ids {
                    transaction.player(id).increment("stats", "n", 1);
                }
                transaction.commit().await.map(drop)
            }
            Self::UpdateCell { ids, selection, family, qualifier, decisions } => {
                game.update_per_cell(ids, Selection::clone(selection), |players, transaction| {
                    decisions.fetch_add(1, Ordering::Relaxed);
                    for player in players {
                        let value = player.int(family, qualifier).unwrap_or(0);
                        transaction.player(&player.id).put(family, qualifier, value + 1);
                    }
                    Ok(())
                })
                .await
            }
        }
    }
}

async fn repeat(game: &Game, request: &Tree, job: Job) -> Result<Tree> {
    let (count, worker_count): (u64, u32) = (number(&request["count"])?, number(&request["workers"])?);
    let started = Arc::new(AtomicU64::new(0));
    let mut workers = JoinSet::new();
    for _ in 0..worker_count {
        let (game, job, started) = (game.clone(), job.clone(), started.clone());
        workers.spawn(async move {
            let mut done = 0_u64;
            while started.fetch_add(1, Ordering::Relaxed) < count {
                job.run(&game).await?;
                done += 1;
            }
            Ok::<u64, Error>(done)
        });
    }
    let done = workers.join_all().await.into_iter().sum::<Result<u64>>()?;
    Ok(json!({"done": done}))
}

async fn buffer(game: &Game, request: &Tree) -> Result<Tree> {
    let (players, count): (_, usize) = (texts(&request["player_ids"])?, number(&request["count"])?);
    let event_type = text(&request["event_type"])?;
    let buffer = game.buffer(BufferOptions::default());
    for (i, player) in players.iter().cycle().take(count).enumerate() {
        buffer.push(Event::new(player, event_type).with_properties(json!({"i": i}))).await?;
    }
    buffer.close().await?;
    Ok(json!({}))
}

async fn subscribe(game: &Game, request: &Tree) -> Result<Tree> {
    let counted_type = request["event_type"].as_str();
    let count: usize = number(&request["count"])?;
    let start = match request["cursor"].as_str() {
        Some(cursor) => Start::After(cursor.parse()?),
        None => Start::Beginning,
    };
    let mut filter = EventFilter::default();
    if request["player_ids"].is_array() {
        filter = filter.players(&texts(&request["player_ids"])?);
    }
    if request["event_types"].is_array() {
        filter = filter.event_types(&texts(&request["event_types"])?);
    }

    let mut subscription = game.subscribe_filtered(start, filter).await?;
    let mut events = Vec::new();
    while events.len() < count {
        for event in subscription.next_batch().await? {
            if counted_type.is_none_or(|counted| event.event_type == counted) {
                events.push(event_tree(&event)?);
            }
        }
    }
    Ok(json!({"events": events, "cursor": subscription.cursor().to_string()}))
}

async fn watch(game: &Game, request: &Tree) -> Result<Tree> {
    let count: usize = number(&request["count"])?;
    let start = match (request["cursor"].as_str(), request["start"].as_str()) {
        (Some(cursor), _) => WatchStart::After(cursor.to_owned()),
        (None, None | Some("now")) => WatchStart::Now,
        (None, Some("snapshot")) => WatchStart::Snapshot,
        (None, Some("oldest")) => WatchStart::Oldest,
        (None, Some(_)) => return Err(unexpected(&request["start"])),
    };
    let mut filter = ChangeFilter::default();
    if request["player_ids"].is_array() {
        filter = filter.players(&texts(&request["player_ids"])?);
    }
    if request["families"].is_array() {
        filter = filter.families(&texts(&request["families"])?);
    }

    let mut watch = game.watch(start, filter).await?;
    let mut changes: Vec<Tree> = Vec::new();
    loop {
        let batch = watch.next_batch().await?;
        changes.extend(batch.changes.iter().map(change_tree));
        if batch.caught_up && changes.len() >= count {
            return Ok(json!({"changes": changes, "cursor": watch.cursor()}));
        }
    }
}

fn leaderboard(game: &Game, request: &Tree) -> Result<Leaderboard> {
    let board = game.leaderboard(text(&request["leaderboard"])?);
    Ok(match request["partition"].as_str() {
        Some(partition) => board.partition(partition),
        None => board,
    })
}

async fn remove(game: &Game, request: &Tree) -> Result<Tree> {
    let board = leaderboard(game, request)?;
    let player_id = text(&request["player_id"])?;
    let removed = if request["all_periods"] == true {
        board.remove_from_all_periods(player_id).await?
    } else {
        board.remove(player_id).await?
    };
    Ok(json!({"removed": removed}))
}

fn index_query(game: &Game, request: &Tree) -> Result<IndexQuery> {
    let mut query = game.index(text(&request["name"])?).families(&texts(&request["families"])?);
    for value in list(&request["equals"]) {
        query = query.equals(native(value)?);
    }
    for (field, given) in request.as_object().into_iter().flatten().filter(|(_, given)| !given.is_null()) {
        query = match field.as_str() {
            "gt" => query.greater(native(given)?),
            "gte" => query.at_least(native(given)?),
            "lt" => query.less(native(given)?),
            "lte" => query.at_most(native(given)?),
            "prefix" => query.prefix(text(given)?),
            "descending" if given.as_bool() == Some(true) => query.descending(),
            "limit" => query.limit(number(given)?),
            "cursor" => query.after(text(given)?),
            _ => query,
        };
    }
    Ok(query)
}

fn index_definition(request: &Tree) -> Result<IndexDefinition> {
    let mut columns = Vec::new();
    for given in list(&request["columns"]) {
        let column = match cell(given) {
            (family, "") => IndexColumn::each_cell(family),
            (family, qualifier) => IndexColumn::cell(family, qualifier),
        };
        columns.push(column.with_path(&texts(&given["path"])?));
    }
    let id_prefix = text_or_empty(&request["id_prefix"]);
    let mut definition = IndexDefinition::new(text(&request["name"])?, columns).with_id_prefix(id_prefix);
    if request["unique"] == true {
        definition = definition.unique();
    }
    if request["ignore_case"] == true {
        definition = definition.ignore_case();
    }
    Ok(definition)
}

fn leaderboard_definition(request: &Tree) -> Result<LeaderboardDefinition> {
    let mode = match request["mode"].as_str() {
        None | Some("best") => ScoreMode::Best,
        Some("latest") => ScoreMode::Latest,
        Some("sum") => ScoreMode::Sum,
        Some(_) => return Err(unexpected(&request["mode"])),
    };
    let period = match request["period"].as_str() {
        None => Period::AllTime,
        Some("daily") => Period::Daily,
        Some("weekly") => Period::Weekly,
        Some("monthly") => Period::Monthly,
        Some("season") => Period::Season {
            start_ms: number(&request["season_start_ms"])?,
            length_ms: number(&request["season_length_ms"])?,
        },
        Some(_) => return Err(unexpected(&request["period"])),
    };
    let (family, qualifier) = cell(request);
    let mut definition =
        LeaderboardDefinition::new(text(&request["name"])?, family, qualifier).with_mode(mode).with_period(period);
    if request["order"] == "asc" {
        definition = definition.ascending();
    }
    if let Some(family) = request["partition_family"].as_str() {
        definition = definition.with_partition_cell(family, text(&request["partition_qualifier"])?);
    }
    if let Some(family) = request["metadata_family"].as_str() {
        definition = definition.with_metadata_cell(family, text_or_empty(&request["metadata_qualifier"]));
    }
    Ok(definition)
}

/// Runs one of the operations whose result is empty.
async fn apply(game: &Game, request: &Tree) -> Result<()> {
    match text(&request["op"])? {
        "declare_index" => game.declare_index(index_definition(request)?).await.map(drop),
        "declare_property_index" => game.declare_property_index(text(&request["name"])?).await.map(drop),
        "declare_entity_kind" => {
            game.declare_entity_kind(text(&request["name"])?, request["prefix"].as_str()).await.map(drop)
        }
        "declare_leaderboard" => game.declare_leaderboard(leaderboard_definition(request)?).await.map(drop),
        "track_changes" => {
            let retention = optional::<u64>(&request["retention_ms"])?.map(Duration::from_millis);
            game.track_changes(text(&request["family"])?, retention).await
        }
        "untrack_changes" => game.untrack_changes(text(&request["family"])?).await,
        "revoke_tokens" => game.revoke_tokens(text(&request["player_id"])?).await,
        _ => Err(unexpected(&request["op"])),
    }
}

async fn list_objects(game: &Game, request: &Tree) -> Result<Tree> {
    let names: Vec<String> = match text(&request["kind"])? {
        "index" => game.indexes().await?.into_iter().map(|status| status.definition.name).collect(),
        "property_index" => game.property_indexes().await?.into_iter().map(|status| status.property).collect(),
        "entity_kind" => game.entity_kinds().await?.into_iter().map(|kind| kind.name).collect(),
        "leaderboard" => game.leaderboards().await?.into_iter().map(|status| status.definition.name).collect(),
        _ => return Err(unexpected(&request["kind"])),
    };
    Ok(json!(names))
}

async fn drop_object(game: &Game, request: &Tree) -> Result<Tree> {
    let name = text(&request["name"])?;
    let dropped = match text(&request["kind"])? {
        "index" => game.drop_index(name).await?,
        "property_index" => game.drop_property_index(name).await?,
        "entity_kind" => game.drop_entity_kind(name).await?,
        "leaderboard" => game.drop_leaderboard(name).await?,
        _ => return Err(unexpected(&request["kind"])),
    };
    Ok(json!({"dropped": dropped}))
}

async fn issue_token(game: &Game, request: &Tree) -> Result<Tree> {
    let mut options = TokenOptions::default()
        .read_families(&texts(&request["read_families"])?)
        .write_families(&texts(&request["write_families"])?);
    if let Some(id) = request["anonymous_id"].as_str() {
        options = options.anonymous_id(id);
    }
    if let Some(ttl_ms) = optional(&request["ttl_ms"])? {
        options = options.ttl(Duration::from_millis(ttl_ms));
    }
    let issued = game.issue_token(text(&request["player_id"])?, options).await?;
    Ok(json!({"token": issued.token, "expires_ms": issued.expires_ms, "anonymous_id": issued.anonymous_id}))
}

fn unexpected(given: &Tree) -> Error {
    Error::Invalid(format!("unexpected {given}"))
}

fn text(given: &Tree) -> Result<&str> {
    given.as_str().ok_or_else(|| unexpected(given))
}

fn text_or_empty(given: &Tree) -> &str {
    given.as_str().unwrap_or_default()
}

fn list(given: &Tree) -> &[Tree] {
    given.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn texts(given: &Tree) -> Result<Vec<String>> {
    list(given).iter().map(|element| text(element).map(str::to_owned)).collect()
}

fn number<T: TryFrom<i64>>(given: &Tree) -> Result<T> {
    given.as_i64().and_then(|number| T::try_from(number).ok()).ok_or_else(|| unexpected(given))
}

fn optional<T: TryFrom<i64>>(given: &Tree) -> Result<Option<T>> {
    if given.is_null() { Ok(None) } else { number(given).map(Some) }
}

/// Parses a number that is written as a string.
fn parsed<T: std::str::FromStr>(given: &Tree) -> Result<T> {
    text(given)?.parse().map_err(|_| unexpected(given))
}

fn properties(event: &Tree) -> Tree {
    if event["properties"].is_null() { json!({}) } else { event["properties"].clone() }
}

/// Converts a tagged value such as `["int", "7"]`.
fn native(given: &Tree) -> Result<Value> {
    let content = &given[1];
    Ok(match text(&given[0])? {
        "null" => Value::Null,
        "bool" => Value::Bool(content.as_bool().ok_or_else(|| unexpected(given))?),
        "int" => Value::Int(parsed(content)?),
        "float" => Value::Float(parsed(content)?),
        "string" => Value::from(text(content)?),
        "json" => Value::Json(Json::from_text(text(content)?)),
        "bytes" => Value::Bytes(hex::decode(text(content)?).map_err(|_| unexpected(given))?),
        _ => return Err(unexpected(given)),
    })
}

fn tagged(value: &Value) -> Tree {
    match value {
        Value::Null => json!(["null"]),
        Value::Bool(value) => json!(["bool", value]),
        Value::Int(value) => json!(["int", value.to_string()]),
        Value::Float(value) => json!(["float", format!("{value:?}").replace("inf", "Infinity")]),
        Value::String(value) => json!(["string", value]),
        Value::Bytes(bytes) => json!(["bytes", hex::encode(bytes)]),
        Value::Json(value) => json!(["json", value.as_str()]),
    }
}

fn cells_tree(cells: &[Cell]) -> Tree {
    let cells = cells.iter().map(|cell| (format!("{}:{}", cell.family, cell.qualifier), tagged(&cell.value)));
    Tree::Object(cells.collect::<Map<_, _>>())
}

fn index_entry_tree(entry: &IndexEntry) -> Tree {
    json!({"player_id": entry.player_id, "qualifier": entry.qualifier, "cells": cells_tree(&entry.cells)})
}

fn change_tree(change: &Change) -> Tree {
    let kind = format!("{:?}", change.kind).to_lowercase();
    json!({
        "player_id": change.player_id,
        "kind": kind,
        "family": change.family,
        "qualifier": change.qualifier,
        "old_value": change.old_value.as_ref().map(tagged),
        "new_value": change.new_value.as_ref().map(tagged),
    })
}

fn event_tree(event: &StoredEvent) -> Result<Tree> {
    let properties: Tree = event.properties.parse()?;
    Ok(json!({
        "player_id": event.player_id,
        "event_type": event.event_type,
        "event_time_ms": event.time_ms,
        "properties": properties,
        "shard": event.shard,
        "seq": event.seq,
    }))
}

fn entries(standings: &Standings) -> Tree {
    let entry_tree = |entry: &Entry| {
        json!({
            "rank": entry.rank,
            "player_id": entry.player_id,
            "score": tagged(&entry.score),
            "partition": entry.partition,
            "metadata": entry.metadata.as_ref().map(tagged),
        })
    };
    standings.entries.iter().map(entry_tree).collect()
}

fn error_tree(error: &Error) -> Tree {
    let mut tree = json!({"code": error.code(), "message": error.to_string()});
    if let Error::Rejected(rejected) = error {
        for (name, detail) in [
            ("write", rejected.write.map(Tree::from)),
            ("index", rejected.index.map(Tree::from)),
            ("found", rejected.found.as_ref().map(tagged)),
            ("invariant", rejected.invariant.as_deref().map(Tree::from)),
            ("unique_index", rejected.unique_index.as_deref().map(Tree::from)),
        ] {
            if let Some(detail) = detail {
                tree[name] = detail;
            }
        }
    }
    tree
}
