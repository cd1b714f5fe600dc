//! The released items of `galoo_client::game`, which release 0.2.0 added.
//!
//! An `impl Trait` parameter is called with a value of which only that trait is known, so that its bound cannot narrow.

use std::{
    convert::identity,
    fmt::{Debug, Display},
    ops::RangeInclusive,
    str::FromStr,
    time::Duration,
};

use galoo_client::{
    Appended, Client,
    game::{
        Buffer, BufferOptions, Cell, Committed, Condition, Cursor, Entry, Error, Event, Events, Game, Json,
        Leaderboard, Player, Reason, Rejected, Result, Scan, Selection, Standings, Start, StoredEvent, Subscription,
        Transaction, Value, Write, json,
    },
};
use serde::{Serialize, de::DeserializeOwned};

use super::resolves_to;

functions! { Client:
    fn game(client: &Client, name: &str) -> Game;
}

functions! { Game:
    fn name(game: &Game) -> &str;
    fn buffer(game: &Game, options: BufferOptions) -> Buffer;
    fn leaderboard(game: &Game, name: &str) -> Leaderboard;
    fn scan(game: &Game) -> Scan;
    fn transaction(game: &Game) -> Transaction;
}

async_functions! { Game:
    fn append(game: &Game, events: &[Event]) -> Result<Appended>;
    fn append_with_key(game: &Game, events: &[Event], key: &str) -> Result<Appended>;
    fn get(game: &Game, player_id: &str) -> Result<Player>;
    fn get_many(game: &Game, player_ids: &[impl AsRef<str> + Sync]) -> Result<Vec<Player>>;
    fn read(game: &Game, player_ids: &[impl AsRef<str> + Sync], selection: Selection) -> Result<Vec<Player>>;
    fn subscribe(game: &Game, start: Start) -> Result<Subscription>;
}

functions! { Transaction:
    fn player(transaction: &mut Transaction, player_id: &str) -> &mut Write;
    fn source(transaction: &mut Transaction) -> &mut Transaction;
    fn sink(transaction: &mut Transaction) -> &mut Transaction;
}

async_functions! { Transaction:
    fn commit(transaction: Transaction) -> Result<Committed>;
    fn commit_with_key(transaction: Transaction, key: &str) -> Result<Committed>;
}

functions! { Write:
    fn put(write: &mut Write, family: &str, qualifier: &str, value: impl Into<Value>) -> &mut Write;
    fn increment(write: &mut Write, family: &str, qualifier: &str, amount: i64) -> &mut Write;
    fn append(write: &mut Write, family: &str, qualifier: &str, element: impl Into<Value>) -> &mut Write;
    fn set_add(write: &mut Write, family: &str, qualifier: &str, element: impl Into<Value>) -> &mut Write;
    fn set_remove(write: &mut Write, family: &str, qualifier: &str, element: impl Into<Value>) -> &mut Write;
    fn delete(write: &mut Write, family: &str, qualifier: &str) -> &mut Write;
    fn delete_family(write: &mut Write, family: &str) -> &mut Write;
    fn delete_row(write: &mut Write) -> &mut Write;
    fn floor(write: &mut Write, floor: i64) -> &mut Write;
    fn ceiling(write: &mut Write, ceiling: i64) -> &mut Write;
    fn keep(write: &mut Write, elements_max: u32) -> &mut Write;
    fn ttl(write: &mut Write, ttl: Duration) -> &mut Write;
    fn require_equals(write: &mut Write, family: &str, qualifier: &str, value: impl Into<Value>) -> &mut Write;
    fn require_within(write: &mut Write, family: &str, qualifier: &str, range: RangeInclusive<i64>) -> &mut Write;
    fn require_absent(write: &mut Write, family: &str, qualifier: &str) -> &mut Write;
    fn require_exists(write: &mut Write, family: &str, qualifier: &str) -> &mut Write;
    fn require_version(write: &mut Write, family: &str, qualifier: &str, version: u64) -> &mut Write;
    fn event(write: &mut Write, event_type: &str, properties: impl Into<Json>) -> &mut Write;
    fn event_at(write: &mut Write, time_ms: i64, event_type: &str, properties: impl Into<Json>) -> &mut Write;
}

functions! { Selection:
    fn row() -> Selection;
    fn family(family: &str) -> Selection;
    fn cell(family: &str, qualifier: &str) -> Selection;
    fn prefix(family: &str, prefix: &str) -> Selection;
    fn as_of_ms(selection: Selection, time_ms: u64) -> Selection;
    fn versions(selection: Selection, versions: u32) -> Selection;
}

functions! { Player:
    fn get(player: &Player, family: &str, qualifier: &str) -> Option<&Value>;
    fn int(player: &Player, family: &str, qualifier: &str) -> Option<i64>;
}

functions! { Event:
    fn new(player_id: impl Into<String>, event_type: impl Into<String>) -> Event;
    fn with_properties(event: Event, properties: impl Into<Json>) -> Event;
    fn with_time_ms(event: Event, time_ms: i64) -> Event;
    fn with_id(event: Event, id: impl Into<String>) -> Event;
}

functions! { Scan:
    fn player(scan: Scan, player_id: &str) -> Scan;
    fn since_ms(scan: Scan, time_ms: i64) -> Scan;
    fn before_ms(scan: Scan, time_ms: i64) -> Scan;
    fn event_type(scan: Scan, event_type: &str) -> Scan;
    fn matching(scan: Scan, property: &str, condition: Condition) -> Scan;
    fn properties(scan: Scan, names: &[impl AsRef<str>]) -> Scan;
    fn newest_first(scan: Scan) -> Scan;
    fn limit(scan: Scan, limit: u64) -> Scan;
    fn events(scan: Scan) -> Events;
}

async_functions! { Scan:
    fn all(scan: Scan) -> Result<Vec<StoredEvent>>;
}

async_functions! { Events:
    fn next(events: &mut Events) -> Result<Option<StoredEvent>>;
}

functions! { Subscription:
    fn cursor(subscription: &Subscription) -> &Cursor;
}

async_functions! { Subscription:
    fn next_batch(subscription: &mut Subscription) -> Result<Vec<StoredEvent>>;
}

functions! { BufferOptions:
    fn batch_events(options: BufferOptions, events: usize) -> BufferOptions;
    fn interval(options: BufferOptions, interval: Duration) -> BufferOptions;
    fn capacity_bytes(options: BufferOptions, bytes: usize) -> BufferOptions;
    fn on_failure(options: BufferOptions, callback: impl FnMut(&[Event], &Error) + Send + 'static) -> BufferOptions;
}

functions! { Buffer:
    fn try_push(buffer: &Buffer, event: Event) -> Result<()>;
}

async_functions! { Buffer:
    fn push(buffer: &Buffer, event: Event) -> Result<()>;
    fn flush(buffer: &Buffer) -> Result<()>;
    fn close(buffer: Buffer) -> Result<()>;
}

functions! { Leaderboard:
    fn at_ms(leaderboard: Leaderboard, time_ms: i64) -> Leaderboard;
}

async_functions! { Leaderboard:
    fn top(leaderboard: &Leaderboard, limit: u32) -> Result<Standings>;
    fn page(leaderboard: &Leaderboard, offset: u32, limit: u32) -> Result<Standings>;
    fn rank(leaderboard: &Leaderboard, player_id: &str) -> Result<Option<Entry>>;
    fn around(leaderboard: &Leaderboard, player_id: &str, before: u32, after: u32) -> Result<Standings>;
    fn among(leaderboard: &Leaderboard, player_ids: &[impl AsRef<str> + Sync]) -> Result<Standings>;
}

functions! { Json:
    fn from_text(text: impl Into<String>) -> Json;
    fn of(value: &impl Serialize) -> Result<Json>;
    fn as_str(json: &Json) -> &str;
}

functions! { Value:
    fn as_bool(value: &Value) -> Option<bool>;
    fn as_int(value: &Value) -> Option<i64>;
    fn as_float(value: &Value) -> Option<f64>;
    fn as_str(value: &Value) -> Option<&str>;
    fn as_bytes(value: &Value) -> Option<&[u8]>;
    fn as_json(value: &Value) -> Option<&Json>;
}

functions! { Error:
    fn code(error: &Error) -> &'static str;
}

fields! { Rejected: reason: Reason, message: String, write: Option<usize>, index: Option<usize>, found: Option<Value> }
fields! { Rejected: found_version: u64, invariant: Option<String>, duplicate: bool }
fields! { Event: player_id: String, event_type: String, time_ms: Option<i64>, properties: Json, id: Option<String> }
fields! { StoredEvent: player_id: String, event_type: String, time_ms: i64, properties: Json, shard: u64, seq: u64 }
fields! { StoredEvent: ingest_time_ms: u64 }
fields! { Standings: entries: Vec<Entry>, total: u64, period_start_ms: Option<i64>, period_end_ms: Option<i64> }
fields! { Entry: rank: u64, player_id: String, score: Value, achieved_ms: i64 }
fields! { Player: id: String, version: Option<u64>, cells: Vec<Cell> }
fields! { Cell: family: String, qualifier: String, value: Value, version: u64, expires_ms: Option<u64> }
fields! { Committed: version: u64, results: Vec<Vec<Value>>, duplicate: bool }

fn generic_functions<T: DeserializeOwned + Send, E: From<Error> + Send>(
    game: &Game,
    document: &Json,
    player_ids: &[impl AsRef<str> + Sync],
    decide: impl FnMut(&[Player], &mut Transaction) -> Result<T, E> + Send,
) {
    resolves_to::<std::result::Result<T, E>>(game.update(player_ids, decide));
    let _: std::result::Result<T, Error> = document.parse::<T>();
    let _: serde_json::Value = json!({"level": 3});
}

/// These two enums are exhaustive, so a new variant would break a caller's `match`.
fn exhaustive_enums(value: Value, start: Start) {
    let _: Value = match value {
        Value::Null => Value::Null,
        Value::Bool(value) => Value::Bool(identity::<bool>(value)),
        Value::Int(value) => Value::Int(identity::<i64>(value)),
        Value::Float(value) => Value::Float(identity::<f64>(value)),
        Value::String(value) => Value::String(identity::<String>(value)),
        Value::Bytes(value) => Value::Bytes(identity::<Vec<u8>>(value)),
        Value::Json(value) => Value::Json(identity::<Json>(value)),
    };
    let _: Option<Cursor> = match start {
        Start::Beginning | Start::Now => None,
        Start::After(cursor) => Some(cursor),
    };
}

fn conditions_and_reasons() {
    let _: [fn(Value) -> Condition; 6] = [
        Condition::Equals,
        Condition::NotEquals,
        Condition::Less,
        Condition::AtMost,
        Condition::Greater,
        Condition::AtLeast,
    ];
    let _: [Condition; 3] = [Condition::AnyOf(Vec::<Value>::new()), Condition::Exists, Condition::Absent];
    let _: [Reason; 6] = [
        Reason::PreconditionFailed,
        Reason::CellConflict,
        Reason::RowTooLarge,
        Reason::InvariantViolated,
        Reason::KeyConflict,
        Reason::Other,
    ];
}

fn error_variants(error: &Error) {
    if let Error::OutcomeUnknown { key, cause, .. } = error.clone() {
        let _: (String, galoo_client::Error) = (key, cause);
    }
    if let Error::Contended { attempts, .. } = error.clone() {
        let _: u32 = attempts;
    }
    if let Error::EventsFailed { count, cause, .. } = error.clone() {
        let _: (u64, Box<Error>) = (count, cause);
    }
    let _: fn(Box<Rejected>) -> Error = Error::Rejected;
    let _: fn(String) -> Error = Error::Invalid;
    let _: fn(galoo_client::Error) -> Error = Error::Request;
    let _: [Error; 2] = [Error::BufferFull, Error::BufferStopped];
}

fn trait_implementations() {
    implemented!([Clone + Debug + Send + Sync + 'static] for Game, Leaderboard, Scan, Selection, Transaction, Write);
    implemented!([Clone + Debug + PartialEq + Send + Sync] for Cell, Committed, Condition, Entry, Player, Rejected);
    implemented!([Clone + Debug + PartialEq + Send + Sync] for Standings, Value);
    implemented!([Clone + Debug + Eq + Send + Sync] for Cursor, Event, Json, Start, StoredEvent);
    implemented!([Copy + Debug + Eq] for Reason);
    implemented!([Display + FromStr<Err = Error>] for Cursor);
    implemented!([Default + Send] for BufferOptions);
    implemented!([Send + Sync + 'static] for Buffer);
    implemented!([Send + 'static] for Events, Subscription);
    implemented!([Clone + std::error::Error + From<galoo_client::Error> + Send + Sync + 'static] for Error);
    implemented!([Into<Value>] for bool, i32, u32, i64, f64, &str, String, &[u8], Vec<u8>, Json, serde_json::Value);
    implemented!([Into<Json>] for serde_json::Value);
}
