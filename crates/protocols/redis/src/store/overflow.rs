//! Lets a collection grow beyond the limits of its row, into an [overflow family](galoo_proto::overflow).
//!
//! A collection starts to overflow when it gains or changes a cell while its row is half full, and stays so until it is
//! deleted or cleared. From then on, each cell that it writes goes to the overflow family and leaves the private one.
//! Nothing is moved in bulk, so the start is cheap however large the collection is. A cell is in at most one of the two
//! families, and reads consult both.
//!
//! A private string overflows likewise. A public key must stay visible to other clients for as long as it can. So its
//! cells never move, and a new one overflows only if the row is nearly full.
//!
//! The overflow family has the qualifiers of the private one, with two differences:
//!
//! - In a hash, set or sorted set, the `e` of an element is followed by a 32-bit hash of the rest of its qualifier, as
//!   8 hexadecimal digits. A scan's cursor is a number, so it can resume at a hash but not at a name. The field of a
//!   public hash counts as the rest.
//! - The empty cell [`MARKER`] shows that the family exists. It has no history, so a rollback can restore the header of
//!   a deleted collection without it. Such a key does not exist.

use bytes::Bytes;
use galoo_proto::limits::{QUALIFIER_BYTES_MAX, ROW_BYTES_MAX, ROW_CELLS_MAX};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Context, Kind, Undo,
    entry::Layer,
    layout::{self, CORRUPT, Header},
    overlay::next_qualifier,
};
use crate::{limits::WRITE_BYTES_MAX, reply::Error};

/// The qualifier of the cell that every overflow family has.
pub(super) const MARKER: &str = "m";
/// Maximum growth of a collection's qualifiers and values since it began to overflow. A shard cannot split a row.
const BYTES_MAX: u64 = 4 << 30;
const TOO_LARGE: Error = Error::fixed("ERR the key has reached the limit of 4 GiB; remove elements or use another key");
/// The length of `e` and a hash.
const HASHED_PREFIX_BYTES: usize = 9;

/// The share of a row's limits that public keys leave free, so that their cells can grow and other clients can write.
const RESERVE_DIVISOR: u64 = 16;

/// Qualifiers with their values.
type Cells = Vec<(String, Bytes)>;

/// Returns whether a qualifier of a collection has a hash in the overflow family.
fn is_hashed(kind: Kind, qualifier: &str) -> bool {
    matches!(kind, Kind::Hash | Kind::Set | Kind::SortedSet) && qualifier.starts_with('e')
}

/// Converts a qualifier of the private family to that of the overflow family.
fn to_overflow(kind: Kind, qualifier: &str) -> String {
    if !is_hashed(kind, qualifier) {
        return qualifier.to_owned();
    }
    let name = &qualifier[1..];
    format!("e{:08x}{name}", xxh3_64(name.as_bytes()) >> 32)
}

/// Inverts [`to_overflow`] for elements with a hash.
fn without_hashes(cells: Cells, is_public: bool) -> Result<Cells, Error> {
    let mut found = Vec::with_capacity(cells.len());
    for (qualifier, value) in cells {
        let name = qualifier.get(HASHED_PREFIX_BYTES..).ok_or(CORRUPT)?;
        found.push((if is_public { name.to_owned() } else { format!("e{name}") }, value));
    }
    Ok(found)
}

impl Context {
    /// Returns whether a key has an overflow family.
    pub(super) fn has_overflow(&self, index: usize) -> bool {
        self.header(index).is_some_and(|header| header.overflow_bytes.is_some())
    }

    /// Returns the qualifier that a key's cell has in the overflow family.
    fn overflow_qualifier(&self, index: usize, kind: Kind, qualifier: &str) -> String {
        let is_field = kind == Kind::Hash && self.is_public(index, kind);
        if is_field { to_overflow(kind, &format!("e{qualifier}")) } else { to_overflow(kind, qualifier) }
    }

    /// Gives a private key an overflow family before it gains `added_bytes`, if its row is half full, or if this commit
    /// alone could fill the other half.
    pub(super) fn start_overflow_if_due(&mut self, index: usize, kind: Kind, added_bytes: usize) -> Result<(), Error> {
        let entry = &self.entries[index];
        let is_commit_large = self.may_write_much && self.write_bytes + added_bytes > WRITE_BYTES_MAX;
        if !self.has_overflow(index) && (is_commit_large || self.source.is_half_full(&entry.private.player)?) {
            self.start_overflow(index, kind);
        }
        Ok(())
    }

    fn start_overflow(&mut self, index: usize, kind: Kind) {
        // An earlier collection may have left cells, if another client deleted its header.
        self.clear_layer(index, Layer::Overflow);
        self.record(index, Layer::Overflow, MARKER.to_owned(), Some(Bytes::new()));
        self.header_mut(index, kind).overflow_bytes = Some(0);
    }

    /// Sets or deletes a cell of a public key.
    pub(super) fn set_public_cell(
        &mut self,
        index: usize,
        kind: Kind,
        qualifier: String,
        value: Option<Bytes>,
    ) -> Result<(), Error> {
        let was_in_overflow = self.overflow_cell(index, kind, &qualifier)?.is_some();
        let is_in_overflow = match &value {
            Some(value) if was_in_overflow || self.must_overflow(index, kind, &qualifier, value)? => {
                self.entries[index].overlay(kind).get(&mut self.source, &qualifier)?.is_none()
            }
            _ => false,
        };
        if is_in_overflow && !self.has_overflow(index) {
            self.start_overflow(index, kind);
        }
        if was_in_overflow || is_in_overflow {
            self.set_overflow_cell(index, kind, qualifier.clone(), value.clone().filter(|_| is_in_overflow))?;
            if kind == Kind::Hash {
                let header = self.header_mut(index, kind);
                header.len = (header.len + u64::from(is_in_overflow)).saturating_sub(was_in_overflow.into());
            }
        }
        if !is_in_overflow {
            self.public_cells += u64::from(value.is_some());
            self.record(index, Layer::Ordinary(kind), qualifier, value);
        }
        Ok(())
    }

    /// Returns whether a new cell of a public key would leave its row nearly full, and may go elsewhere.
    fn must_overflow(&mut self, index: usize, kind: Kind, qualifier: &str, value: &Bytes) -> Result<bool, Error> {
        let public = self.entries[index].overlay(kind);
        // Invariants see only the public family.
        if qualifier.len() + HASHED_PREFIX_BYTES > QUALIFIER_BYTES_MAX
            || self.invariant_families.contains(&public.family)
        {
            return Ok(false);
        }
        let (cells, bytes) = self.source.occupancy(&public.player)?;
        let added_bytes = (self.write_bytes + qualifier.len() + value.len()) as u64;
        let is_nearly_full = |used: u64, limit: u64| used >= limit - limit / RESERVE_DIVISOR;
        Ok(is_nearly_full(cells + self.public_cells, ROW_CELLS_MAX)
            || is_nearly_full(bytes + added_bytes, ROW_BYTES_MAX))
    }

    /// Returns a cell from the overflow family, if the key has one.
    pub(super) fn overflow_cell(&mut self, index: usize, kind: Kind, qualifier: &str) -> Result<Option<Bytes>, Error> {
        if !self.has_overflow(index) {
            return Ok(None);
        }
        let qualifier = self.overflow_qualifier(index, kind, qualifier);
        self.entries[index].layer(Layer::Overflow).get(&mut self.source, &qualifier)
    }

    /// Sets or deletes a cell of a key that has an overflow family.
    pub(super) fn set_overflow_cell(
        &mut self,
        index: usize,
        kind: Kind,
        qualifier: String,
        value: Option<Bytes>,
    ) -> Result<(), Error> {
        let stored_qualifier = self.overflow_qualifier(index, kind, &qualifier);
        let old = self.entries[index].layer(Layer::Overflow).get(&mut self.source, &stored_qualifier)?;
        let unmoved =
            if old.is_none() { self.entries[index].overlay(kind).get(&mut self.source, &qualifier)? } else { None };

        let size = |cell: Option<&Bytes>| cell.map_or(0, |cell| (qualifier.len() + cell.len()) as u64);
        let header = self.header_mut(index, kind);
        let bytes = header.overflow_bytes.unwrap_or(0) + size(value.as_ref());
        header.overflow_bytes = Some(bytes.saturating_sub(size(old.as_ref().or(unmoved.as_ref()))));

        if unmoved.is_some() {
            self.record(index, Layer::Ordinary(kind), qualifier, None);
        }
        if old.is_some() || value.is_some() {
            self.record(index, Layer::Overflow, stored_qualifier, value);
        }
        Ok(())
    }

    /// Fails if the current command has made a key larger, and larger than the limit.
    pub(super) fn check_overflow_bytes(&self) -> Result<(), Error> {
        let bytes = |header: Option<&Header>| header.and_then(|header| header.overflow_bytes).unwrap_or(0);
        let is_too_large = self.undo.iter().any(|(index, undo)| match undo {
            Undo::Header { header, .. } => bytes(self.header(*index)) > bytes(header.as_ref()).max(BYTES_MAX),
            Undo::Cell { .. } | Undo::Family { .. } => false,
        });
        if is_too_large { Err(TOO_LARGE) } else { Ok(()) }
    }

    /// Adds the overflow family's share to `cells`, the private family's first `count` cells in `range`.
    ///
    /// The range must lie within the elements or within the pages. Elements with a hash are all read.
    pub(super) fn merge_overflow(
        &mut self,
        index: usize,
        kind: Kind,
        range: (&str, &str),
        count: usize,
        mut cells: Cells,
    ) -> Result<Cells, Error> {
        let is_public = self.is_public(index, kind);
        let overflow = self.entries[index].layer(Layer::Overflow);
        if is_public || is_hashed(kind, range.0) {
            let all = overflow.scan(&mut self.source, layout::element_range(false), usize::MAX)?;
            let is_in_range = |qualifier: &str| range.0 <= qualifier && (range.1.is_empty() || qualifier < range.1);
            cells.extend(without_hashes(all, is_public)?.into_iter().filter(|(qualifier, _)| is_in_range(qualifier)));
        } else {
            cells.extend(overflow.scan(&mut self.source, range, count)?);
        }
        cells.sort_by(|(left, _), (right, _)| left.cmp(right));
        cells.dedup_by(|(later, _), (earlier, _)| later == earlier);
        cells.truncate(count);
        Ok(cells)
    }

    /// Returns about `count` overflow elements from the hash `from` on, and the hash at which the rest starts.
    pub(super) fn overflow_page(
        &mut self,
        index: usize,
        kind: Kind,
        from: u32,
        count: usize,
    ) -> Result<(Cells, Option<u32>), Error> {
        let is_public = self.is_public(index, kind);
        let overflow = self.entries[index].layer(Layer::Overflow);
        let start = format!("e{from:08x}");
        let mut cells = overflow.scan(&mut self.source, (&start, layout::element_range(false).1), count)?;
        let Some((last, _)) = cells.last().filter(|_| cells.len() == count) else {
            return Ok((without_hashes(cells, is_public)?, None));
        };

        // The next page starts at another hash, so this one needs all elements with the last.
        let hash = last.get(1..HASHED_PREFIX_BYTES).and_then(|digits| u32::from_str_radix(digits, 16).ok());
        let hash = hash.ok_or(CORRUPT)?;
        let after_last = next_qualifier(last);
        let after_hash = format!("e{hash:08x}\x7f");
        cells.extend(overflow.scan(&mut self.source, (&after_last, &after_hash), usize::MAX)?);
        Ok((without_hashes(cells, is_public)?, hash.checked_add(1)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use galoo_proto::{overflow, value::mutation::Change};
    use proptest::prelude::*;

    use super::*;
    use crate::reply::Reply;

    /// Makes the keys with the tag `t` overflow at their next write.
    fn fill_row(context: &mut Context) {
        context.source.occupancies.insert("t".to_owned(), (ROW_CELLS_MAX, 0));
    }

    fn bulks(reply: Reply) -> Vec<Bytes> {
        match reply {
            Reply::Bulk(value) => vec![value],
            Reply::Array(items) => items.into_iter().flat_map(bulks).collect(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_layout_is_stable() {
        // The XXH3 hash of no bytes is 0x2d06800538d394c2.
        assert_eq!(to_overflow(Kind::Set, "e"), "e2d068005");
        assert_eq!(to_overflow(Kind::List, "e000001"), "e000001");
        assert_eq!(to_overflow(Kind::SortedSet, "p0000000000000000"), "p0000000000000000");

        let mut context = Context::empty();
        fill_row(&mut context);
        context.check("RPUSH {t} a => :1");
        let mutations = context.into_mutations().remove("t").unwrap();
        let overflowing = mutations.iter().filter(|mutation| overflow::is_valid(mutation));
        let qualifiers: Vec<_> = overflowing.map(|mutation| mutation.qualifier.as_str()).collect();
        assert_eq!(qualifiers, ["", "", "e000000", "m", "{t}"]);
        assert_eq!((&*mutations[1].family, &*mutations[1].qualifier), ("_galoo.redis.large", "keys"));
    }

    #[test]
    fn a_family_with_an_invariant_never_overflows() {
        let mut context = Context::empty();
        context.invariant_families = vec!["wallet".to_owned()];
        fill_row(&mut context);
        context.check("HSET {t}:wallet gold 1 => :1\nHSET {t}:bag gold 1 => :1");
        let mutations = context.into_mutations().remove("t").unwrap();
        let public = mutations.iter().map(|mutation| &*mutation.family).filter(|family| !family.starts_with('_'));
        assert_eq!(public.collect::<Vec<_>>(), ["wallet"]);
    }

    #[test]
    fn a_full_collection_refuses_elements_and_allows_removals() {
        let mut context = Context::empty();
        context.check("ZADD {t} 1 a 2 b => :2");
        fill_row(&mut context);
        context.check("ZADD {t} 3 c => :1");
        context.entries[0].header.as_mut().unwrap().overflow_bytes = Some(BYTES_MAX + 100);
        assert_eq!(context.call(&["ZADD", "{t}", "4", "d"]), TOO_LARGE.into());
        context.check("ZREM {t} a => :1\nZRANGE {t} 0 -1 => *2 $1 b $1 c");

        context.entries[0].header.as_mut().unwrap().len = 1 << 24;
        let refused = context.call(&["ZADD", "{t}", "4", "d"]);
        assert!(matches!(&refused, Reply::Error(text) if text.contains("16777216 elements")), "{refused:?}");
    }

    #[test]
    fn removing_the_last_element_deletes_no_family() {
        let mut context = Context::empty();
        context.check("HSET h f 1 => :1\nHDEL h f => :1\nZADD z 1 a => :1\nZPOPMIN z => *2 $1 a $1 1");
        let mutations: Vec<_> = context.into_mutations().into_values().flatten().collect();
        assert_eq!(mutations.len(), 5, "two headers, two elements and a page");
        assert!(mutations.iter().all(|mutation| matches!(mutation.change, Some(Change::Delete(_)))));
    }

    #[test]
    fn a_scan_finds_members_that_move_to_the_overflow_family() {
        let mut context = Context::empty();
        let members: BTreeSet<Bytes> = (0..600).map(|number| format!("member:{number}").into()).collect();
        for member in &members {
            context.call(&[&b"ZADD"[..], b"{t}", b"0", &member[..]]);
        }
        fill_row(&mut context);

        let mut cursor = Bytes::from("0");
        let mut seen = BTreeSet::new();
        let mut unmoved = members.iter();
        for calls in 1.. {
            let page = bulks(context.call(&[&b"ZSCAN"[..], b"{t}", &cursor[..]]));
            cursor = page[0].clone();
            seen.extend(page.into_iter().skip(1).step_by(2));
            if cursor == "0" {
                break;
            }
            assert!(calls < 30);
            for member in unmoved.by_ref().take(100) {
                context.call(&[&b"ZINCRBY"[..], b"{t}", b"1", &member[..]]);
            }
        }
        assert_eq!(seen, members);
    }

    /// Commands in which `#` and `%` stand for numbers.
    const COMMANDS: [&str; 33] = [
        "HSET {t}:p # %",
        "HSET {t}:p e# % f# %",
        "HINCRBY {t}:p # %",
        "HDEL {t}:p # e#",
        "SET {t}:p #",
        "APPEND {t}:p #",
        "PEXPIRE {t}:p #",
        "DEL {t}:p",
        "COPY {t}:p {t}h REPLACE",
        "RENAME {t}h {t}:p",
        "INCR {t}h",
        "ZADD {t}z # m% % m#",
        "ZADD {t}z # n% % n#",
        "ZADD {t}z inf m#",
        "ZINCRBY {t}z -inf m#",
        "ZREM {t}z m#",
        "ZPOPMIN {t}z",
        "ZREMRANGEBYRANK {t}z # %",
        "ZREVRANK {t}z m#",
        "SADD {t}s # %",
        "SREM {t}s #",
        "HSET {t}h # %",
        "HDEL {t}h #",
        "RPUSH {t}l # %",
        "LPUSH {t}l #",
        "LPOP {t}l 2",
        "LSET {t}l # x",
        "LTRIM {t}l 1 #",
        "DEL {t}z {t}h",
        "RENAME {t}z {t}copy",
        "COPY {t}copy {t}z REPLACE",
        "COPY {t}l {t}s REPLACE",
        "SET {t}h #",
    ];
    const READS: [&str; 10] = [
        "ZRANGE {t}z 0 -1 WITHSCORES",
        "SMEMBERS {t}s",
        "HGETALL {t}h",
        "LRANGE {t}l 0 -1",
        "ZCARD {t}z",
        "GET {t}h",
        "GET {t}:p",
        "HGETALL {t}:p",
        "HLEN {t}:p",
        "PTTL {t}:p",
    ];

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn overflow_changes_no_reply(
            steps in prop::collection::vec((0..COMMANDS.len(), 0..6_u8, 0..6_u8), 1..60),
            full_from in 0..30_usize,
        ) {
            let mut plain = Context::empty();
            let mut large = Context::empty();
            for (position, (command, first, second)) in steps.into_iter().enumerate() {
                if position == full_from {
                    fill_row(&mut large);
                }
                let command = COMMANDS[command].replace('#', &first.to_string()).replace('%', &second.to_string());
                for line in [command.as_str()].into_iter().chain(READS) {
                    let words: Vec<&str> = line.split(' ').collect();
                    prop_assert_eq!(large.call(&words), plain.call(&words), "{}", line);
                }
            }
        }
    }
}
