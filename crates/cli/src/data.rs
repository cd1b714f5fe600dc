//! The commands that read and write events and player state: `append`, `get`, `put`, `scan` and `tail`.
//! [`transact`] has the command that changes several players.

mod idempotency;
pub(super) mod transact;

use std::{
    ffi::OsString,
    io::{IsTerminal, Write},
};

use clap::{
    ArgGroup, Args,
    builder::{OsStringValueParser, TypedValueParser},
};
use futures::StreamExt;
use galoo_client::Client;
use galoo_proto::{
    Hlc,
    data::{
        AppendRequest, EventFilter, GetRequest, Projection, PropertyCondition, QualifierRange, ScanGameRequest,
        ScanPlayerRequest, ShardPosition, TailRequest, TransactRequest, property_condition::Test as PropertyTest,
    },
    duration::duration_or_never_ms,
    limits::{EVENT_TIME_UNSET, PLAYER_ID_BYTES_MAX},
    value::{
        Cell, Event, FamilyDefinition, ListAppend, Mutation, Null, PlayerWrite, Precondition, StoredEvent, Value,
        ValueKind, mutation::Change, precondition::Test, value::Kind,
    },
};
use serde_json::json;

use self::idempotency::{KeyArgs, SumArgs, write_failure};
use super::{Connection, Failure, doubts, game_name::GameFlag, output, time};

/// Returns a parser for player ids. Unlike clap's own error for invalid UTF-8, its error names the argument.
pub(super) fn player_id() -> impl TypedValueParser<Value = String> {
    let text = |id: OsString| {
        let invalid = |id: OsString| format!("player_id is {id:?}; an id is 1 to {PLAYER_ID_BYTES_MAX} bytes of UTF-8");
        id.into_string().map_err(invalid)
    };
    OsStringValueParser::new().try_map(text)
}

#[derive(Args)]
pub struct AppendArgs {
    /// Player id
    #[arg(value_parser = player_id())]
    player: String,
    /// Event type
    #[arg(value_parser = doubts::event_type)]
    event_type: String,
    /// Event properties, as a JSON object
    #[arg(long, default_value = "{}")]
    properties: String,
    /// Event time: a UTC date, RFC 3339 or Unix milliseconds [default: now]
    #[arg(long, allow_negative_numbers = true, value_parser = time::any_ms)]
    time: Option<i64>,
    /// Deduplication id: the event is skipped if the player has an event with this id within the game's event id window
    /// (31d by default)
    #[arg(long, default_value = "", hide_default_value = true, value_name = "ID")]
    event_id: String,
    #[command(flatten)]
    key: KeyArgs,
    #[command(flatten)]
    game: GameFlag,
    #[command(flatten)]
    connection: Connection,
}

pub(super) async fn append(args: AppendArgs) -> Result<(), Failure> {
    let has_id = !args.event_id.is_empty();
    let event = Event {
        player_id: args.player,
        event_time_ms: args.time.unwrap_or(EVENT_TIME_UNSET),
        event_type: args.event_type,
        properties: args.properties,
        event_id: args.event_id,
    };
    let request = AppendRequest { game: args.game.into_name(), producer: None, events: vec![event] };
    let client = args.connection.connect().await?;
    let key = args.key.or_random();
    let appended = client.append_once(request, &key).await.map_err(|error| write_failure(error, &key))?;
    let duplicate = appended.duplicate && args.key.is_given();
    let stored = if duplicate { 0 } else { appended.stored };
    if args.connection.json {
        output::line(json!({"events_stored": stored, "duplicate": duplicate}))
    } else if duplicate {
        output::line("duplicate: this idempotency key has already been applied")
    } else if stored == 0 && (!has_id || appended.skipped == 0) {
        output::line(
            "not stored: the game's ingest policy has quarantined or dropped the event, or its player was erased \
             since; see galoo.quarantine",
        )
    } else if stored == 0 {
        output::line("duplicate: an event with this id is already stored")
    } else {
        output::line(format_args!("stored {stored} event"))
    }
}

#[derive(Args)]
pub struct GetArgs {
    /// Player id
    #[arg(value_parser = player_id())]
    player: String,
    /// FAMILY or FAMILY:QUALIFIER [default: all cells]
    cell: Option<String>,
    /// Read only the family's qualifiers with this prefix
    #[arg(long, requires = "cell", conflicts_with_all = ["from", "to"])]
    prefix: Option<String>,
    /// Read only the family's qualifiers from this one (inclusive)
    #[arg(long, requires = "cell")]
    from: Option<String>,
    /// Read only the family's qualifiers before this one (exclusive)
    #[arg(long, requires = "cell")]
    to: Option<String>,
    /// Read at most this many cells [default: all]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Read the cells in descending order
    #[arg(long)]
    reverse: bool,
    /// Read the state as of this time: a UTC date, RFC 3339 or Unix milliseconds
    #[arg(long, value_name = "TIME", value_parser = time::any_ms)]
    as_of: Option<i64>,
    /// Number of versions to read per cell, newest first; limited by the versions that the family retains
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    versions: u32,
    #[command(flatten)]
    game: GameFlag,
    #[command(flatten)]
    connection: Connection,
}

/// Returns the JSON form of a cell.
pub(super) fn cell_json(cell: &Cell) -> serde_json::Value {
    let value = cell.value.as_ref().map(cell_value_json);
    let expires_ms = Some(cell.expires_ms).filter(|expires_ms| *expires_ms > 0);
    json!({
        "family": cell.family,
        "qualifier": cell.qualifier,
        "value": value,
        "version": cell.version,
        "expires_ms": expires_ms,
    })
}

/// Like [`output::value_json`], with the lossless form of the floats that JSON lacks.
pub(super) fn cell_value_json(value: &Value) -> serde_json::Value {
    match value.kind {
        Some(Kind::Float(float)) if !float.is_finite() => {
            serde_json::from_str(&galoo_proto::lossless::encode(value)).expect("the lossless form is JSON")
        }
        _ => output::value_json(value),
    }
}

/// Splits `FAMILY:QUALIFIER`. Without a colon, the qualifier is empty.
fn cell_name(cell: &str) -> (String, String) {
    let (family, qualifier) = cell.split_once(':').unwrap_or((cell, ""));
    (family.to_owned(), qualifier.to_owned())
}

/// Returns the last HLC timestamp within the Unix millisecond `ms`.
fn end_of(ms: u64) -> Result<Hlc, Failure> {
    let next = ms.checked_add(1).filter(|next| *next < 1 << 48);
    let next =
        next.ok_or_else(|| Failure::Refused(format!("--as-of is {ms}; it must be Unix milliseconds below 2^48")))?;
    Ok(Hlc(Hlc::from_millis(next).0 - 1))
}

/// Reads the selected cells. A page of large cells ends before the limit, so that may take several requests.
async fn read_cells(client: &Client, mut request: GetRequest) -> Result<Vec<Cell>, Failure> {
    let mut cells = Vec::new();
    loop {
        let page = client.get_page(request.clone()).await?;
        let count = page.cells.chunk_by(|a, b| a.family == b.family && a.qualifier == b.qualifier).count();
        request.limit = request.limit.saturating_sub(u32::try_from(count).unwrap_or(u32::MAX));
        request.cursor = page.cursor;
        cells.extend(page.cells);
        if request.limit == 0 || request.cursor.is_empty() {
            return Ok(cells);
        }
    }
}

pub(super) async fn get(args: GetArgs) -> Result<(), Failure> {
    let cell = args.cell.unwrap_or_default();
    let (family, qualifier) = cell_name(&cell);
    let qualifiers = (args.from.is_some() || args.to.is_some())
        .then(|| QualifierRange { from: args.from.unwrap_or_default(), to: args.to.unwrap_or_default() });
    let request = GetRequest {
        game: args.game.into_name(),
        player_id: args.player,
        family,
        qualifier,
        qualifier_prefix: args.prefix.unwrap_or_default(),
        qualifiers,
        as_of: args.as_of.map_or(Ok(0), |ms| end_of(ms.max(0).cast_unsigned()).map(|as_of| as_of.0))?,
        versions: args.versions,
        limit: args.limit.unwrap_or(0),
        reverse: args.reverse,
        ..GetRequest::default()
    };
    let cells = read_cells(&args.connection.connect().await?, request).await?;
    if let Some(doubt) = doubts::about_cell(&cell).filter(|_| cells.is_empty()) {
        return Err(Failure::Refused(doubt));
    }

    if args.connection.json {
        cells.iter().try_for_each(|cell| output::line(cell_json(cell)))
    } else {
        let row = |cell: Cell| {
            let value = cell.value.as_ref().map_or_else(String::new, |value| output::value_json(value).to_string());
            let expires = match cell.expires_ms {
                0 => "never".to_owned(),
                ms => output::time_text(ms.cast_signed()),
            };
            vec![cell.family, cell.qualifier, value, cell.version.to_string(), expires]
        };
        output::table(&["family", "qualifier", "value", "version", "expires"], cells.into_iter().map(row))
    }
}

#[derive(Args)]
#[command(group(
    ArgGroup::new("change")
        .required(true)
        .args(["value", "increment", "min", "max", "merge_patch", "append", "add", "remove", "delete"])
))]
#[command(group(ArgGroup::new("condition").args(["if_absent", "if_exists", "if_equals", "if_version"])))]
pub struct PutArgs {
    /// Player id
    #[arg(value_parser = player_id())]
    player: String,
    /// Cell to change, as FAMILY:QUALIFIER
    #[arg(required_unless_present = "delete")]
    cell: Option<String>,
    /// New value, parsed as the family's declared kind if it has one, otherwise as JSON, otherwise as a string
    #[arg(allow_negative_numbers = true)]
    value: Option<String>,
    /// Add this amount to an integer cell
    #[arg(long, value_name = "BY", allow_negative_numbers = true)]
    increment: Option<i64>,
    /// Reject the increment if the result would be below this value
    #[arg(long, requires = "increment", allow_negative_numbers = true)]
    floor: Option<i64>,
    /// Reject the increment if the result would be above this value
    #[arg(long, requires = "increment", allow_negative_numbers = true)]
    ceiling: Option<i64>,
    /// Stop the increment at the floor or the ceiling instead of rejecting it
    #[arg(long, requires = "increment")]
    clamp: bool,
    /// Store the lower of the cell's number and this one
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    min: Option<String>,
    /// Store the higher of the cell's number and this one
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    max: Option<String>,
    /// Merge this JSON object into the cell's; a null removes a member (RFC 7396)
    #[arg(long, value_name = "JSON")]
    merge_patch: Option<String>,
    /// Append this value to a list
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    append: Option<String>,
    /// Keep only this many of the list's newest elements [default: all]
    #[arg(long, value_name = "COUNT", requires = "append", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Add this value to a set
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    add: Option<String>,
    /// Remove this value from a set
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    remove: Option<String>,
    /// Delete the cell, the whole family (FAMILY alone), or the row (--row)
    #[arg(long)]
    delete: bool,
    /// With --delete, instead of a cell: delete all of the player's cells
    #[arg(long, requires = "delete", conflicts_with = "cell")]
    row: bool,
    /// Apply only if the cell does not exist
    #[arg(long)]
    if_absent: bool,
    /// Apply only if the cell exists
    #[arg(long)]
    if_exists: bool,
    /// Apply only if the cell has this value
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    if_equals: Option<String>,
    /// Apply only if the cell (or the row, when deleting all cells) has this version; 0 means that it does not exist
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
    /// Time to live of the new value: 500ms, 90s, 15m, 12h, 30d or never [default: the cell's own
    /// expiry, unless VALUE replaces the cell, and otherwise the family's TTL]
    #[arg(long, value_name = "TIME", conflicts_with = "delete", value_parser = duration_or_never_ms)]
    ttl: Option<u64>,
    /// Expiry time of the new value, such as 2026-03-01T00:00:00Z, or Unix milliseconds
    #[arg(long, value_name = "TIME", conflicts_with_all = ["delete", "ttl"], value_parser = time::exact_ms)]
    expires_at: Option<u64>,
    /// Keep the expiry of an existing cell in any case; --ttl and --expires-at then apply only to a new cell
    #[arg(long, conflicts_with = "delete")]
    keep_expiry: bool,
    /// Store an event of this type atomically with the change
    #[arg(long, value_name = "TYPE")]
    event: Option<String>,
    /// Properties of that event, as a JSON object
    #[arg(long, requires = "event", default_value = "{}")]
    properties: String,
    #[command(flatten)]
    key: KeyArgs,
    #[command(flatten)]
    sums: SumArgs,
    #[command(flatten)]
    game: GameFlag,
    #[command(flatten)]
    connection: Connection,
}

/// Parses a command-line value as `kind`, the declared kind of its family.
fn parse_value(text: &str, kind: ValueKind) -> Result<Value, Failure> {
    let name = match kind {
        ValueKind::Any => {
            return doubts::about_value(text)
                .map_or_else(|| Ok(guessed_value(text)), |doubt| Err(Failure::Refused(doubt)));
        }
        ValueKind::Bytes => "bytes (as hexadecimal digits)".to_owned(),
        kind => kind.as_str_name().to_lowercase(),
    };
    let wrong_kind = || Failure::Refused(format!("value is {text:?}, but its family is declared as {name}"));
    Value::parse_as(text, kind).ok_or_else(wrong_kind)
}

/// Parses a value of unknown kind: as JSON if possible, otherwise as a string.
pub(super) fn guessed_value(text: &str) -> Value {
    let kind = match serde_json::from_str::<serde_json::Value>(text) {
        Ok(serde_json::Value::Null) => Kind::Null(Null::Null.into()),
        Ok(serde_json::Value::Bool(value)) => Kind::Bool(value),
        Ok(serde_json::Value::Number(number)) => match (number.as_i64(), number.as_f64()) {
            (Some(int), _) => Kind::Int(int),
            (None, Some(float)) => Kind::Float(float),
            (None, None) => Kind::Json(text.to_owned()),
        },
        Ok(serde_json::Value::String(text)) => Kind::String(text),
        Ok(_) => Kind::Json(text.to_owned()),
        Err(_) => Kind::String(text.to_owned()),
    };
    Value { kind: Some(kind) }
}

/// Builds the mutation that `args` describe. `kind` applies only to a put; list and set elements may be of any kind.
fn mutation(args: &PutArgs, kind: ValueKind, family: String, qualifier: String) -> Result<Mutation, Failure> {
    let null = i32::from(Null::Null);
    let change = if args.delete {
        match (family.as_str(), qualifier.as_str()) {
            _ if args.row => Change::DeleteRow(null),
            // An unset shell variable in place of the cell or its qualifier must not widen the deletion.
            ("", _) => return Err(Failure::Refused("no cell is named; to delete all cells, pass --row".to_owned())),
            (_, "") if args.cell.as_ref().is_some_and(|cell| cell.ends_with(':')) => {
                return Err(Failure::Refused(format!(
                    "the qualifier is empty; to delete the whole family, pass {family}"
                )));
            }
            (_, "") => Change::DeleteFamily(null),
            _ => Change::Delete(null),
        }
    } else if family.is_empty() || qualifier.is_empty() {
        let cell = args.cell.as_deref().unwrap_or_default();
        return Err(Failure::Refused(format!("cell is {cell:?}; it must be FAMILY:QUALIFIER")));
    } else if let Some(by) = args.increment {
        Change::Increment(by)
    } else if let Some(number) = &args.min {
        Change::Min(guessed_value(number))
    } else if let Some(number) = &args.max {
        Change::Max(guessed_value(number))
    } else if let Some(patch) = &args.merge_patch {
        Change::MergePatch(Value { kind: Some(Kind::Json(patch.clone())) })
    } else if let Some(element) = &args.append {
        Change::Append(ListAppend { value: Some(guessed_value(element)), elements_max: args.keep.unwrap_or(0) })
    } else if let Some(element) = &args.add {
        Change::SetAdd(guessed_value(element))
    } else if let Some(element) = &args.remove {
        Change::SetRemove(guessed_value(element))
    } else {
        Change::Put(parse_value(args.value.as_deref().unwrap_or_default(), kind)?)
    };
    Ok(Mutation {
        family,
        qualifier,
        change: Some(change),
        floor: args.floor,
        ceiling: args.ceiling,
        clamp: args.clamp,
        ttl_ms: args.ttl,
        expires_at_ms: args.expires_at,
        keep_expiry: args.keep_expiry,
        ..Mutation::default()
    })
}

pub(super) async fn put(args: PutArgs) -> Result<(), Failure> {
    let (family, qualifier) = cell_name(args.cell.as_deref().unwrap_or_default());
    let null = i32::from(Null::Null);
    let client = args.connection.connect().await?;
    let mut kind = ValueKind::Any;
    if (args.value.is_some() || args.if_equals.is_some()) && !client.has_player_token() {
        let families = client.list_families(&args.game).await?;
        kind = families.iter().find(|declared| declared.name == family).map_or(kind, FamilyDefinition::kind);
    }
    if args.expires_at.is_some_and(|expires_ms| expires_ms.cast_signed() <= now_ms()) {
        return Err(Failure::Refused(
            "--expires-at is in the past, which would delete the cell; use --delete".to_owned(),
        ));
    }

    let equals = args.if_equals.as_deref().map(|value| parse_value(value, kind)).transpose()?;
    let test = (args.if_absent.then_some(Test::Absent(null)))
        .or(args.if_exists.then_some(Test::Exists(null)))
        .or(equals.map(Test::Equals))
        .or(args.if_version.map(Test::Version));
    let condition = |test| Precondition { family: family.clone(), qualifier: qualifier.clone(), test: Some(test) };
    let preconditions = test.map(condition).into_iter().collect();
    let event = args.event.as_ref().map(|event_type| Event {
        player_id: args.player.clone(),
        event_time_ms: EVENT_TIME_UNSET,
        event_type: event_type.clone(),
        properties: args.properties.clone(),
        event_id: String::new(),
    });
    let mutations = vec![mutation(&args, kind, family.clone(), qualifier.clone())?];
    let game = args.game.into_name();
    let player_id = args.player;
    let events = event.into_iter().collect();
    let writes = vec![PlayerWrite { player_id, preconditions, mutations, events }];
    let request = TransactRequest { game, writes, idempotency_key: args.key.or_random(), ..args.sums.marks() };
    let committed = args.key.commit(&client, request).await?.map_err(|rejected| Failure::Refused(rejected.detail))?;
    let (version, duplicate) = (committed.version, committed.duplicate);
    let values = committed.results.into_iter().next().unwrap_or_default().values;
    let value = values.first().map_or(serde_json::Value::Null, output::value_json);
    if args.connection.json {
        output::line(json!({"value": value, "version": version, "duplicate": duplicate}))
    } else {
        output::line(value)
    }
}

#[derive(Args)]
pub struct ScanArgs {
    /// Read only this player's events, in time order
    #[arg(long, value_parser = player_id())]
    player: Option<String>,
    /// Start of the event time range, inclusive: a UTC date, RFC 3339 or Unix milliseconds
    #[arg(long, value_name = "TIME", allow_negative_numbers = true, value_parser = time::any_ms)]
    from: Option<i64>,
    /// End of the event time range, exclusive
    #[arg(long, value_name = "TIME", allow_negative_numbers = true, value_parser = time::any_ms)]
    to: Option<i64>,
    /// Read only events of this type; repeatable
    #[arg(long = "type", value_parser = doubts::single)]
    event_types: Vec<String>,
    /// Filter by property: NAME=VALUE (or !=, <, <=, >, >=), NAME (exists) or !NAME (is absent); repeatable
    #[arg(long = "where", value_name = "CONDITION", value_parser = condition)]
    conditions: Vec<PropertyCondition>,
    /// Print only these properties (comma-separated)
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    properties: Option<Vec<String>>,
    /// Maximum number of events; 0 means no limit
    #[arg(long, default_value_t = 0)]
    limit: u64,
    /// Print the newest events first; without --player, shard by shard
    #[arg(long)]
    newest_first: bool,
    #[command(flatten)]
    game: GameFlag,
    #[command(flatten)]
    connection: Connection,
}

/// Parses a `--where` condition.
fn condition(text: &str) -> Result<PropertyCondition, String> {
    if let Some(doubt) = doubts::about_condition(text) {
        return Err(doubt);
    }

    let null = i32::from(Null::Null);
    let found = text.find(['=', '!', '<', '>']).filter(|at| *at > 0);
    let Some(at) = found else {
        let (name, test) = match text.strip_prefix('!') {
            Some(name) => (name, PropertyTest::Absent(null)),
            None => (text, PropertyTest::Exists(null)),
        };
        return Ok(PropertyCondition { name: name.to_owned(), test: Some(test) });
    };
    let (name, rest) = text.split_at(at);
    // Two-character operators come first, so that `<=` is not parsed as `<`.
    let signs = ["!=", "<=", ">=", "=", "<", ">"];
    let signed = signs.iter().find_map(|sign| Some((*sign, guessed_value(rest.strip_prefix(sign)?))));
    let comparison = signed.map(|(sign, value)| match sign {
        "!=" => PropertyTest::NotEquals(value),
        "<=" => PropertyTest::AtMost(value),
        ">=" => PropertyTest::AtLeast(value),
        "<" => PropertyTest::Less(value),
        ">" => PropertyTest::Greater(value),
        _ => PropertyTest::Equals(value),
    });
    let test = comparison.ok_or_else(|| "expected NAME=VALUE (or !=, <, <=, >, >=), NAME or !NAME".to_owned())?;
    Ok(PropertyCondition { name: name.to_owned(), test: Some(test) })
}

fn print_events(events: &[StoredEvent], json: bool) -> std::io::Result<()> {
    // Standard output alone would make a system call for each line.
    let mut out = std::io::BufWriter::with_capacity(64 << 10, std::io::stdout().lock());
    for stored in events {
        if json {
            writeln!(out, "{}", output::event_json(stored))?;
        } else if let Some(event) = &stored.event {
            let time = output::time_text(event.event_time_ms);
            let line = format!("{time}  {}  {}  {}", event.player_id, event.event_type, event.properties);
            writeln!(out, "{}", crate::escape::terminal_line(&line))?;
        }
    }
    out.flush()
}

pub(super) async fn scan(args: ScanArgs) -> Result<(), Failure> {
    let client = args.connection.connect().await?;
    let (from_ms, to_ms) = (args.from, args.to);
    doubts::check_range(from_ms, to_ms)?;
    let filter = Some(EventFilter { from_ms, to_ms, event_types: args.event_types, properties: args.conditions });
    let projection = args.properties.map(|properties| Projection { properties });
    let mut pages = match args.player {
        Some(player_id) => {
            let request = ScanPlayerRequest {
                game: args.game.into_name(),
                player_id,
                filter,
                newest_first: args.newest_first,
                limit: args.limit,
                cursor: vec![],
                projection,
            };
            client.scan_player(request).await?.boxed()
        }
        None => {
            let request = ScanGameRequest {
                game: args.game.into_name(),
                filter,
                limit: args.limit,
                cursor: vec![],
                projection,
                newest_first: args.newest_first,
            };
            client.scan_game(request).await?.boxed()
        }
    };
    while let Some(page) = pages.next().await {
        output::printed(print_events(&page?.events, args.connection.json))?;
    }
    Ok(())
}

#[derive(Args)]
pub struct TailArgs {
    /// Follow only this player; may be repeated
    #[arg(long = "player", value_name = "ID", value_parser = player_id())]
    players: Vec<String>,
    /// Follow only events of this type; may be repeated
    #[arg(long = "type", value_name = "TYPE", value_parser = doubts::single)]
    event_types: Vec<String>,
    /// Start at the first stored event instead of the next new one
    #[arg(long)]
    from_start: bool,
    /// Start after this position in a shard, such as s3:120; repeatable
    #[arg(long, value_name = "SHARD:SEQ", value_parser = position)]
    after: Vec<ShardPosition>,
    /// Stop after this position in a shard, and read only the shards named this way; repeatable
    #[arg(long, value_name = "SHARD:SEQ", value_parser = position)]
    through: Vec<ShardPosition>,
    /// Stop after the events that are already stored
    #[arg(long)]
    until_now: bool,
    /// Stop after this many events; 0 means no limit
    #[arg(long, default_value_t = 0)]
    limit: usize,
    #[command(flatten)]
    game: GameFlag,
    #[command(flatten)]
    connection: Connection,
}

/// Parses a shard position such as `s3:120`.
fn position(text: &str) -> Result<ShardPosition, String> {
    let read = |(shard, seq): (&str, &str)| {
        let shard = shard.strip_prefix('s').unwrap_or(shard).parse().ok()?;
        Some(ShardPosition { shard, seq: seq.parse().ok()? })
    };
    text.split_once(':').and_then(read).ok_or_else(|| "expected SHARD:SEQ, such as s3:120".to_owned())
}

pub(super) async fn tail(args: TailArgs) -> Result<(), Failure> {
    let client = args.connection.connect().await?;
    let TailArgs { players: player_ids, event_types, from_start, after, through, until_now, game, .. } = args;
    let request =
        TailRequest { game: game.into_name(), after, from_start, through, until_now, player_ids, event_types };
    let ends = until_now || !request.through.is_empty();
    let mut pages = client.tail(request).await?.boxed();
    if !ends && std::io::stderr().is_terminal() {
        output::stderr_line("waiting for events; press Ctrl-C to stop");
    }
    let mut left = if args.limit == 0 { usize::MAX } else { args.limit };
    while let Some(page) = pages.next().await {
        let mut page = page?.events;
        page.truncate(left);
        left -= page.len();
        output::printed(print_events(&page, args.connection.json))?;
        if left == 0 {
            break;
        }
    }
    Ok(())
}

/// Returns the wall-clock time in Unix milliseconds, or 0 if the clock is before 1970.
pub(crate) fn now_ms() -> i64 {
    let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::Command;

    #[derive(Parser)]
    struct Cli {
        #[command(subcommand)]
        command: Command,
    }

    fn put(change: &[&str]) -> PutArgs {
        let words = [&["galoo", "put", "--game", "g", "ann", "s:x"], change].concat();
        match Cli::try_parse_from(&words).map(|cli| cli.command) {
            Ok(Command::Put(args)) => args,
            Ok(_) => panic!("{words:?} is not a put command"),
            Err(error) => panic!("{words:?}: {error}"),
        }
    }

    #[test]
    fn numbers_may_be_negative() {
        for value in ["-5", "-2.5", "5"] {
            assert_eq!(put(&[value]).value.as_deref(), Some(value));
        }
        assert_eq!(put(&["--increment", "-5", "--floor", "-7"]).increment, Some(-5));
    }

    #[test]
    fn shard_positions_parse_as_they_are_printed() {
        for (written, expected) in [("s3:120", Some((3, 120))), ("3:0", Some((3, 0))), ("s3", None), ("3:-1", None)] {
            let read = position(written).ok().map(|position| (position.shard, position.seq));
            assert_eq!(read, expected, "{written}");
        }
    }

    #[test]
    fn where_conditions_parse_every_operator() {
        let int = |value| Value { kind: Some(Kind::Int(value)) };
        let text = |text: &str| Value { kind: Some(Kind::String(text.to_owned())) };
        let null = i32::from(Null::Null);
        for (written, name, test) in [
            ("level=3", "level", PropertyTest::Equals(int(3))),
            ("level!=3", "level", PropertyTest::NotEquals(int(3))),
            ("level<=-3", "level", PropertyTest::AtMost(int(-3))),
            ("map>Dune", "map", PropertyTest::Greater(text("Dune"))),
            ("map=a=b", "map", PropertyTest::Equals(text("a=b"))),
            ("map=", "map", PropertyTest::Equals(text(""))),
            ("map", "map", PropertyTest::Exists(null)),
            ("!map", "map", PropertyTest::Absent(null)),
        ] {
            assert_eq!(condition(written), Ok(PropertyCondition { name: name.into(), test: Some(test) }), "{written}");
        }
        assert!(condition("level!3").is_err());
    }

    #[test]
    fn a_read_timestamp_covers_its_entire_millisecond() {
        assert_eq!(end_of(7).ok(), Some(Hlc((7 << 16) + 0xffff)));
        assert!(end_of(u64::MAX).is_err() && end_of((1 << 48) - 1).is_err());
    }
}
