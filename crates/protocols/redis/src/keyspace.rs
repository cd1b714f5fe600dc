//! The commands on all keys. They page through the headers of all shards, so they are not atomic.

use std::sync::Arc;

use bytes::Bytes;
use galoo_node::access::Action;
use galoo_proto::Token;

use crate::{
    command::{Command, is},
    database::Database,
    evaluate::Unit,
    executor::Executor,
    glob::Glob,
    keys::DELETE,
    limits::{DATABASES, GROUP_PLAYERS_MAX, REPLY_BYTES_MAX},
    memory::OUT_OF_MEMORY,
    reply::{Error, Reply, cursor, integer},
    store::{
        Kind,
        layout::{self, HEADERS, Header},
    },
};

/// Maximum number of rows in a page.
const PAGE_PLAYERS_MAX: usize = 1_000;
/// Maximum number of pages that one `SCAN` reads to find its count of keys.
const SCAN_PAGES_MAX: usize = 32;
/// Maximum number of keys that one step of a large deletion names.
const DELETE_KEYS_MAX: usize = 1_000;

/// The low bits of a token that a cursor omits. Clients that hold it in a double or a signed integer lose none of 53.
const CURSOR_SHIFT: u32 = 11;

/// A command on all keys.
#[derive(Clone, Copy)]
pub(crate) enum KeyspaceCommand {
    Keys,
    Scan,
    Size,
    RandomKey,
    Flush,
    FlushAll,
}

/// A live key.
struct Key {
    database: u8,
    name: Bytes,
    kind: Kind,
    token: Token,
}

/// The keys of some rows, in the order of their tokens.
struct Page {
    keys: Vec<Key>,
    next: Option<Token>,
}

impl KeyspaceCommand {
    /// The names and arities.
    pub const ALL: [(&str, i32, Self); 6] = [
        ("keys", 2, Self::Keys),
        ("scan", -2, Self::Scan),
        ("dbsize", 1, Self::Size),
        ("randomkey", 1, Self::RandomKey),
        ("flushdb", -1, Self::Flush),
        ("flushall", -1, Self::FlushAll),
    ];

    /// Returns the action that the command performs on the game.
    pub fn action(self) -> Action {
        match self {
            Self::Keys | Self::Scan | Self::Size | Self::RandomKey => Action::Read,
            Self::Flush | Self::FlushAll => Action::Define,
        }
    }

    pub async fn run(self, executor: &Arc<Executor>, args: &[Bytes], database: u8) -> Result<Reply, Error> {
        executor.database.ensure_game().await?;
        match self {
            Self::Keys => matching_keys(&executor.database, &args[1], database).await.map(Reply::bulks),
            Self::Scan => scan(executor, args, database).await,
            Self::Size => size(executor, database).await,
            Self::RandomKey => random_key(executor, database).await,
            Self::Flush => flush(executor, &args[1..], Some(database)).await,
            Self::FlushAll => flush(executor, &args[1..], None).await,
        }
    }
}

/// Returns the keys of one database, or of all, in about `players_max` rows.
async fn page(store: &Database, from: Token, players_max: usize, wanted: Option<u8>) -> Result<Page, Error> {
    let Database { node, game, .. } = store;
    let scan = node.reads().scan_family(game, HEADERS, from, players_max.min(PAGE_PLAYERS_MAX)).await?;
    let mut keys = Vec::with_capacity(scan.cells.len());
    for (player, cell) in scan.cells {
        // A cell that another client has put into the family is not a key.
        if let (Ok(header), Ok((database, name))) = (Header::of(&cell), layout::key_of_header(&cell.qualifier))
            && !header.is_expired(scan.now_ms)
            && wanted.is_none_or(|wanted| wanted == database)
        {
            keys.push(Key { database, name, kind: header.kind(), token: Token::of(&player) });
        }
    }
    Ok(Page { keys, next: scan.next })
}

/// Returns the keys of a database that match a pattern.
pub(crate) async fn matching_keys(store: &Database, pattern: &[u8], database: u8) -> Result<Vec<Bytes>, Error> {
    let (mut glob, mut next, mut found, mut bytes) = (Glob::new(pattern), Some(Token(0)), Vec::new(), 0);
    let mut charge = store.budget.charge(0);
    while let Some(from) = next {
        let page = page(store, from, usize::MAX, Some(database)).await?;
        for Key { name: key, .. } in page.keys {
            if glob.matches(&key)? {
                bytes += size_of::<Reply>() + key.len();
                found.push(key);
            }
        }
        charge.set(bytes);
        if bytes > REPLY_BYTES_MAX {
            return Err(Error::REPLY_TOO_LARGE);
        }
        if bytes > 0 && store.budget.is_exhausted() {
            return Err(OUT_OF_MEMORY);
        }
        next = page.next;
    }
    Ok(found)
}

async fn scan(executor: &Executor, args: &[Bytes], database: u8) -> Result<Reply, Error> {
    let start = token_of_cursor(cursor(&args[1])?);
    let (mut glob, mut count, mut wanted_kind) = (Glob::new(b"*"), 10, None);
    for option in args[2..].chunks(2) {
        match option {
            [name, pattern] if is(name, "match") => glob = Glob::new(pattern),
            [name, number] if is(name, "count") => {
                count = usize::try_from(integer(number)?).ok().filter(|count| *count > 0).ok_or(Error::SYNTAX)?;
            }
            [name, kind] if is(name, "type") => wanted_kind = Some(kind),
            _ => return Err(Error::SYNTAX),
        }
    }

    let mut next = Some(start);
    let mut left = count.min(10 * PAGE_PLAYERS_MAX);
    let mut found = Vec::new();
    let mut pages = 0;
    // The scan must get beyond the tokens that share the cursor of its start, or it would never end.
    while let Some(from) = next
        && ((left > 0 && pages < SCAN_PAGES_MAX) || cursor_of(from) == cursor_of(start))
    {
        let page = page(&executor.database, from, left.max(1), Some(database)).await?;
        (left, next, pages) = (left.saturating_sub(page.keys.len()), page.next, pages + 1);
        for key in page.keys {
            if wanted_kind.is_none_or(|wanted| is(wanted, key.kind.name())) && glob.matches(&key.name)? {
                found.push(key);
            }
        }
    }

    // The next call starts at the first token of its cursor, and returns the keys from there on.
    let next = next.map(cursor_of);
    let names = found.into_iter().filter(|key| Some(cursor_of(key.token)) != next).map(|key| key.name);
    Ok(Reply::Array(vec![Reply::bulk(next.unwrap_or(0).to_string()), Reply::bulks(names)]))
}

fn cursor_of(token: Token) -> u64 {
    token.0 >> CURSOR_SHIFT
}

/// Returns the first token of a cursor. A cursor that no scan has returned is at the end.
fn token_of_cursor(cursor: u64) -> Token {
    Token(cursor.saturating_mul(1 << CURSOR_SHIFT))
}

async fn size(executor: &Executor, database: u8) -> Result<Reply, Error> {
    let (mut next, mut count) = (Some(Token(0)), 0);
    while let Some(from) = next {
        let page = page(&executor.database, from, usize::MAX, Some(database)).await?;
        (next, count) = (page.next, count + page.keys.len());
    }
    Ok(Reply::count(count))
}

async fn random_key(executor: &Executor, database: u8) -> Result<Reply, Error> {
    for start in [rand::random(), 0] {
        let mut next = Some(Token(start));
        while let Some(from) = next {
            let mut page = page(&executor.database, from, 100, Some(database)).await?;
            if !page.keys.is_empty() {
                return Ok(Reply::Bulk(page.keys.swap_remove(rand::random_range(0..page.keys.len())).name));
            }
            next = page.next;
        }
    }
    Ok(Reply::Null)
}

async fn flush(executor: &Arc<Executor>, options: &[Bytes], wanted: Option<u8>) -> Result<Reply, Error> {
    if options.len() > 1 || options.iter().any(|option| !is(option, "sync") && !is(option, "async")) {
        return Err(Error::SYNTAX);
    }
    let mut next = Some(Token(0));
    while let Some(from) = next {
        let page = page(&executor.database, from, usize::MAX, wanted).await?;
        for database in 0..DATABASES {
            let keys = page.keys.iter().filter(|key| key.database == database).map(|key| key.name.clone());
            in_steps(executor, &DELETE, keys.collect(), database).await?;
        }
        next = page.next;
    }
    Ok(Reply::OK)
}

/// Runs a command such as `DEL` on any number of keys, in as many transactions as it takes, and sums its replies.
pub(crate) async fn in_steps(
    executor: &Arc<Executor>,
    command: &'static Command,
    keys: Vec<Bytes>,
    database: u8,
) -> Result<Reply, Error> {
    let (mut rest, mut total) = (&keys[..], 0);
    let mut keys_max = DELETE_KEYS_MAX;
    while !rest.is_empty() {
        let mut players = std::collections::HashSet::new();
        let fits = |key: &&Bytes| {
            players.insert(layout::player(key));
            players.len() <= GROUP_PLAYERS_MAX
        };
        let (step, later) = rest.split_at(rest.iter().take(keys_max).take_while(fits).count());
        let args = [Bytes::from_static(command.name.as_bytes())].into_iter().chain(step.iter().cloned()).collect();
        match executor.execute_one(Unit::command(command, args, database)).await {
            Reply::Integer(count) => {
                total += count;
                keys_max = DELETE_KEYS_MAX.min(2 * keys_max);
            }
            // A few large collections are more than a shard deletes at once.
            Reply::Error(text) if step.len() > 1 && text.starts_with("ERR the transaction replaces") => {
                keys_max = step.len() / 2;
                continue;
            }
            Reply::Error(text) if total > 0 => {
                return Err(Error::Command(format!("{text} (earlier steps deleted {total} keys)").into()));
            }
            Reply::Error(text) => return Err(Error::Command(text)),
            _ => {}
        }
        rest = later;
    }
    Ok(Reply::Integer(total))
}
