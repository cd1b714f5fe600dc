//! `HSCAN`, `SSCAN` and `ZSCAN`.
//!
//! A cursor is a position in the space of 32-bit hashes of element names, and a call returns the elements in the next
//! part of that space. An element's hash never changes, so a scan returns every element that exists throughout it
//! exactly once, on any node and without state.
//!
//! Elements are stored in name order, so each call reads the whole collection. `COUNT` is only a hint, and pages are
//! made large enough for a scan to end within [`CALLS_MAX`] calls.

use std::ops::Bound;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    command::is,
    glob::Glob,
    reply::{Error, Reply, cursor, integer},
    store::{Context, Kind},
};

const HASH_BITS: u32 = 32;
const HASHES: u64 = 1 << HASH_BITS;
/// Maximum number of calls in a complete scan.
const CALLS_MAX: u64 = 16;
/// The smallest expected number of elements in a page. Redis, too, returns a collection of this size in one call.
const PAGE_ELEMENTS_MIN: u64 = 128;

/// Evaluates `HSCAN`, `SSCAN` or `ZSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`.
pub(super) fn scan(context: &mut Context, args: &[Bytes], kind: Kind) -> Result<Reply, Error> {
    let page = |next: u64, items| Reply::Array(vec![Reply::bulk(next.to_string()), Reply::bulks(items)]);
    let start = cursor(&args[2])?;
    let mut collection = context.collection(&args[1], kind)?;
    if collection.is_empty()? {
        return Ok(page(0, Vec::new()));
    }

    let (mut glob, mut count, mut with_values) = (None, 0, kind != Kind::Set);
    let mut options = args[3..].iter();
    while let Some(option) = options.next() {
        if is(option, "count") {
            let number = integer(options.next().ok_or(Error::SYNTAX)?)?;
            count = u64::try_from(number).ok().filter(|count| *count > 0).ok_or(Error::SYNTAX)?;
        } else if is(option, "match") {
            glob = Some(Glob::new(options.next().ok_or(Error::SYNTAX)?));
        } else if !is(option, "novalues") {
            return Err(Error::SYNTAX);
        } else if kind == Kind::Hash {
            with_values = false;
        } else {
            return Err(Error::new("NOVALUES option can only be used in HSCAN"));
        }
    }

    let elements = collection.scan(Bound::Unbounded, usize::MAX)?;
    let width = count.max(PAGE_ELEMENTS_MIN).saturating_mul(HASHES) / elements.len().max(1) as u64;
    let end = start.saturating_add(width.max(HASHES / CALLS_MAX));
    let mut items = Vec::new();
    for (name, value) in elements {
        let is_in_page = (start..end).contains(&(xxh3_64(&name) >> HASH_BITS));
        if is_in_page && glob.as_mut().map_or(Ok(true), |glob| glob.matches(&name))? {
            items.push(name);
            items.extend(with_values.then_some(value));
        }
    }
    Ok(page(if end < HASHES { end } else { 0 }, items))
}
