//! Queries: a range of an index, merged from the entries of all shards.
//!
//! A cursor is the index's id, the direction, and the last entry's key without its prefix. It names no shard, so it
//! stays valid across splits.

use std::{cmp::Ordering, collections::BinaryHeap, ops::Range};

use galoo_proto::{
    Token,
    index::{
        Bound, Entry, Index, Location, ORDERED_BYTES_MAX, PAGE_ENTRIES_DEFAULT, QueryIndexRequest, QueryIndexResponse,
    },
    limits::CELLS_READ_BYTES_MAX,
    validate::Invalid,
    value::{Cell, Value, value::Kind},
};
use prost::Message;
use serde_json::value::RawValue;

use super::{
    layout::{self, Keys, PREFIX_BYTES},
    values,
};
use crate::{
    Error, Result,
    engine::{Direction, Family, Rows},
    key::RowKind,
    key::{self, prefix_end, prefix_range},
    view::View,
};

/// The number of entries whose cells are read together.
const READ_TOGETHER_MAX: usize = 32;
/// A key suffix above those of all entries, whose values start with a small type tag.
const END: [u8; 1] = [0xff];

/// The entries that a query selects, in its order.
#[derive(Clone, Debug)]
pub struct Selection {
    index: Index,
    /// The range of the entries' keys, without their prefix.
    suffixes: Range<Vec<u8>>,
    /// The encoded values, if the query gives one for each column and has no cursor.
    point: Option<Vec<u8>>,
    is_descending: bool,
}

fn invalid(message: &str) -> Invalid {
    Invalid::Rejected(message.to_owned())
}

fn too_long(field: &str) -> Invalid {
    invalid(&format!("{field} is too long: values are ordered by their first {ORDERED_BYTES_MAX} bytes"))
}

fn check_json(value: &Value) -> Result<(), Invalid> {
    let Some(Kind::Json(text)) = &value.kind else { return Ok(()) };
    serde_json::from_str::<&RawValue>(text).map(drop).map_err(|error| invalid(&format!("a value is not JSON: {error}")))
}

/// Returns the encoded value of a bound.
fn encode_bound(index: &Index, field: &str, bound: &Bound) -> Result<Vec<u8>, Invalid> {
    let mut encoded = Vec::new();
    if !bound.value.as_ref().is_some_and(|value| values::push_value(&mut encoded, index, value)) {
        return Err(invalid(&format!("{field} has no value; omit a bound that is open")));
    }
    if values::is_ordered(&encoded) { Ok(encoded) } else { Err(too_long(field)) }
}

/// Returns the suffixes that start with `leading` and continue with a value within the bounds.
fn bounded(index: &Index, leading: &[u8], query: &QueryIndexRequest) -> Result<Range<Vec<u8>>, Invalid> {
    let encode = |field, bound: &Bound| Ok::<_, Invalid>((encode_bound(index, field, bound)?, bound.exclusive));
    let lower = query.lower.as_ref().map(|bound| encode("lower", bound)).transpose()?;
    let upper = query.upper.as_ref().map(|bound| encode("upper", bound)).transpose()?;
    let mut types = lower.iter().chain(&upper).map(|(encoded, _)| encoded[0]);
    let Some(tag) = types.next() else {
        return Ok(if leading.is_empty() { Vec::new()..END.to_vec() } else { prefix_range(leading.to_vec()) });
    };
    if types.any(|other| other != tag) {
        return Err(invalid("lower and upper have different types"));
    }

    let before = |encoded: &[u8]| [leading, encoded].concat();
    let after = |encoded: &[u8]| prefix_end(&before(encoded));
    let start = match lower {
        None => before(&[tag]),
        Some((encoded, true)) => after(&encoded),
        Some((encoded, false)) => before(&encoded),
    };
    let end = match upper {
        None => after(&[tag]),
        Some((encoded, true)) => before(&encoded),
        Some((encoded, false)) => after(&encoded),
    };
    Ok(start..end)
}

impl Selection {
    /// Resolves the values, bounds and cursor of a query that has passed [`galoo_proto::index::check_query`].
    pub fn new(index: &Index, query: &QueryIndexRequest) -> Result<Self, Invalid> {
        let has_range = query.lower.is_some() || query.upper.is_some() || !query.prefix.is_empty();
        let constrained = query.equals.len() + usize::from(has_range);
        if constrained > index.columns.len() {
            let (name, count) = (&index.name, index.columns.len());
            return Err(invalid(&format!(
                "the query constrains {constrained} columns, but index {name:?} has {count}"
            )));
        }
        let bounds = query.lower.iter().chain(&query.upper).filter_map(|bound| bound.value.as_ref());
        query.equals.iter().chain(bounds).try_for_each(check_json)?;
        let mut leading = Vec::new();
        if !query.equals.iter().all(|value| values::push_value(&mut leading, index, value)) {
            return Err(invalid("equals contains null, which is never indexed"));
        }
        let is_point = query.equals.len() == index.columns.len() && query.cursor.is_empty();
        let point = is_point.then(|| leading.clone());

        let suffixes = if query.prefix.is_empty() {
            bounded(index, &leading, query)?
        } else if values::push_string_prefix(&mut leading, index, &query.prefix) {
            prefix_range(leading)
        } else {
            return Err(too_long("prefix"));
        };
        let mut selection = Self { index: index.clone(), suffixes, point, is_descending: query.descending };
        if !query.cursor.is_empty() {
            let last = query.cursor.strip_prefix(selection.cursor(&[]).as_slice()).map(<[u8]>::to_vec);
            let last = last.filter(|last| selection.suffixes.contains(last));
            let last = last.ok_or_else(|| invalid("cursor does not belong to this query"))?;
            if query.descending {
                selection.suffixes.end = last;
            } else {
                selection.suffixes.start = [last.as_slice(), &[0]].concat();
            }
        }
        Ok(selection)
    }

    /// Selects the entries with encoded values for all columns.
    pub(super) fn of_values(index: &Index, values: Vec<u8>) -> Self {
        Self { index: index.clone(), suffixes: prefix_range(values.clone()), point: Some(values), is_descending: false }
    }

    /// Returns the encoded values if the query has at most one result, which their claim leads to.
    pub fn unique_values(&self) -> Option<&[u8]> {
        self.point.as_deref().filter(|_| self.index.unique)
    }

    fn cursor(&self, suffix: &[u8]) -> Vec<u8> {
        [self.index.id.to_be_bytes().as_slice(), &[u8::from(self.is_descending)], suffix].concat()
    }

    fn location(&self, suffix: &[u8]) -> Result<Location> {
        layout::take_location(values::skip(suffix, self.index.columns.len()).unwrap_or_default())
    }

    /// Returns the first `count_max` entries. `views` are all shards of the game.
    pub fn locations(&self, views: &[View], count_max: usize) -> Result<Vec<Location>> {
        self.heads(views, count_max)?.iter().map(|head| self.location(&head.suffix)).collect()
    }

    /// Returns one page of entries with their cells. `views` are all shards of the game, at one instant.
    pub fn page(&self, views: &[View], query: &QueryIndexRequest) -> Result<QueryIndexResponse> {
        let limit = if query.limit == 0 { PAGE_ENTRIES_DEFAULT } else { query.limit } as usize;
        // One more entry shows whether the page is the last.
        let heads = self.heads(views, limit + 1)?;

        // Few entries are read at a time, because each can have megabytes of cells.
        let together = if query.families.is_empty() { READ_TOGETHER_MAX } else { 1 };
        let mut entries: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        'pages: for heads in heads[..heads.len().min(limit)].chunks(together) {
            let located = heads.iter().map(|head| Ok((&views[head.view], self.location(&head.suffix)?)));
            for entry in read_entries(&self.index, located.collect::<Result<_>>()?, &query.families)? {
                bytes += entry.encoded_len();
                // The caller reports a first entry that is too large by itself.
                if bytes > CELLS_READ_BYTES_MAX && !entries.is_empty() {
                    break 'pages;
                }
                entries.push(entry);
            }
        }

        let is_last = entries.len() == heads.len();
        let cursor = if is_last { Vec::new() } else { self.cursor(&heads[entries.len() - 1].suffix) };
        Ok(QueryIndexResponse { entries, cursor })
    }

    /// Merges the shards' entries until it has `count_max` of them.
    fn heads(&self, views: &[View], count_max: usize) -> Result<Vec<Head>> {
        if self.suffixes.is_empty() {
            return Ok(Vec::new());
        }
        let direction = if self.is_descending { Direction::Backward } else { Direction::Forward };
        let mut scans = Vec::with_capacity(views.len());
        let mut heap = BinaryHeap::with_capacity(views.len());
        for (position, view) in views.iter().enumerate() {
            let keys = Keys { keyspace: view.keyspace(), id: self.index.id };
            let [start, end] =
                [&self.suffixes.start, &self.suffixes.end].map(|suffix| keys.key(RowKind::IndexEntry, suffix));
            let mut rows = view.reader().rows(Family::Producers, &start..&end, direction)?;
            heap.extend(self.next_head(view, position, rows.as_mut())?);
            scans.push(rows);
        }

        let mut heads = Vec::new();
        while heads.len() < count_max
            && let Some(head) = heap.pop()
        {
            heap.extend(self.next_head(&views[head.view], head.view, scans[head.view].as_mut())?);
            heads.push(head);
        }
        Ok(heads)
    }

    /// Returns a shard's next entry that is not stale.
    fn next_head(&self, view: &View, position: usize, rows: &mut (dyn Rows + '_)) -> Result<Option<Head>> {
        while let Some((key, row)) = rows.next()? {
            let token: Token =
                RowKind::IndexEntry.last_token(key).ok_or_else(|| Error::row("index entry", "malformed"))?;
            if view.range().contains(token) && layout::expiry_of(row)? > view.read_time() {
                let suffix = key[PREFIX_BYTES..].to_vec();
                return Ok(Some(Head { suffix, view: position, is_descending: self.is_descending }));
            }
            view.check_cancelled()?;
        }
        Ok(None)
    }
}

/// A shard's next entry in a merge. The greatest one comes first in the query's order.
#[derive(PartialEq, Eq)]
struct Head {
    suffix: Vec<u8>,
    /// The position of the shard's view.
    view: usize,
    is_descending: bool,
}

impl Ord for Head {
    fn cmp(&self, other: &Self) -> Ordering {
        let order = self.suffix.cmp(&other.suffix);
        if self.is_descending { order } else { order.reverse() }
    }
}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Reads the indexed cells of entries, and all their cells of `families`. Each location has the view that owns it.
pub fn read_entries(index: &Index, located: Vec<(&View, Location)>, families: &[String]) -> Result<Vec<Entry>> {
    let mut cells: Vec<Vec<Cell>> = vec![Vec::new(); located.len()];
    let mut named: Vec<_> = index.columns.iter().map(|column| (&column.family, &column.qualifier)).collect();
    named.sort_unstable();
    named.dedup();
    named.retain(|(family, _)| !families.contains(family));

    // A remote shard takes a round trip for each lookup, so those for the same cell of several players are batched.
    let mut order: Vec<usize> = (0..located.len()).collect();
    let group = |position: &usize| (located[*position].0.keyspace(), &located[*position].1.qualifier);
    order.sort_by_key(group);
    for positions in order.chunk_by(|left, right| group(left) == group(right)) {
        let (view, first) = &located[positions[0]];
        let players: Vec<&str> = positions.iter().map(|position| located[*position].1.player_id.as_str()).collect();
        let of_columns = named.iter().map(|(family, qualifier)| {
            key::Selection::Cell(family, if qualifier.is_empty() { &first.qualifier } else { qualifier })
        });
        for selection in of_columns.chain(families.iter().map(|family| key::Selection::Family(family))) {
            for (position, found) in positions.iter().zip(view.cells_of_many(&players, &selection.into())?) {
                cells[*position].extend(found);
            }
        }
    }

    let entry = |((_, Location { player_id, qualifier }), mut cells): ((&View, Location), Vec<Cell>)| {
        cells.sort_by(|left, right| (&left.family, &left.qualifier).cmp(&(&right.family, &right.qualifier)));
        cells.dedup_by(|left, right| left.family == right.family && left.qualifier == right.qualifier);
        Entry { player_id, qualifier, cells }
    };
    Ok(located.into_iter().zip(cells).map(entry).collect())
}
