//! The rows of the `meta` column family that accompany a remote read snapshot, because most reads need them first.
//!
//! The column catalog grows with the number of qualifiers, and every snapshot would pay for that. The rows therefore
//! include only the first columns of each family. The rest is a **gap**, which the reader fetches on demand.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;
use galoo_proto::{
    Keyspace,
    peer::{MetaGap, Row},
};
use galoo_storage::{
    Result,
    columns::family_prefix,
    engine::{Direction, Family, Reader},
    key::{keyspace_range, prefix_end},
};

/// The rows are sent only if they fit in this size.
const META_BYTES_MAX: usize = 4 << 20;
/// The number of columns of one family and shard that are sent.
const FAMILY_COLUMNS_MAX: usize = 128;

/// Returns the rows to send and their gaps, or nothing if they are too large.
pub(super) fn collect(snapshot: &dyn Reader, keyspaces: &[Keyspace]) -> Result<(Vec<Row>, Vec<MetaGap>)> {
    let mut sent = Vec::new();
    let mut gaps = Vec::new();
    let mut bytes = 0;
    let mut ranges: Vec<_> = keyspaces.iter().map(|keyspace| keyspace_range(*keyspace)).collect();
    while let Some(range) = ranges.pop() {
        let mut rows = snapshot.rows(Family::Meta, &range.start..&range.end, Direction::Forward)?;
        let mut family: Vec<u8> = Vec::new();
        let mut columns = 0;
        while let Some((key, value)) = rows.next()? {
            if let Some(prefix) = family_prefix(key) {
                if family != prefix {
                    family = prefix.to_vec();
                    columns = 0;
                }
                columns += 1;
                if columns > FAMILY_COLUMNS_MAX {
                    gaps.push(MetaGap { start: key.to_vec(), end: prefix_end(prefix) });
                    ranges.push(prefix_end(prefix)..range.end.clone());
                    break;
                }
            }
            bytes += key.len() + value.len();
            if bytes > META_BYTES_MAX {
                return Ok((Vec::new(), Vec::new()));
            }
            sent.push(Row { key: key.to_vec(), value: Bytes::copy_from_slice(value) });
        }
    }
    Ok((sent, gaps))
}

/// The rows that were received with a snapshot.
pub(super) struct ReceivedMeta {
    rows: BTreeMap<Vec<u8>, Bytes>,
    gaps: Vec<Range<Vec<u8>>>,
}

impl ReceivedMeta {
    /// Takes the result of [`collect`]. `local_key` translates a key to the keyspace that its shard has on this node.
    ///
    /// Every shard has a state row, so no rows mean that they were too large to send. The result is then `None`.
    pub(super) fn new(rows: Vec<Row>, gaps: &[MetaGap], local_key: impl Fn(&[u8]) -> Option<Vec<u8>>) -> Option<Self> {
        let row = |Row { key, value }: Row| Some((local_key(&key)?, value));
        let gap = |gap: &MetaGap| Some(local_key(&gap.start)?..local_key(&gap.end)?);
        (!rows.is_empty()).then(|| Self {
            rows: rows.into_iter().filter_map(row).collect(),
            gaps: gaps.iter().filter_map(gap).collect(),
        })
    }

    /// Returns the value of each key, or `None` if one of them must be fetched.
    pub(super) fn get_many(&self, keys: &[Vec<u8>]) -> Option<Vec<Option<Vec<u8>>>> {
        let is_received = |key: &Vec<u8>| !self.gaps.iter().any(|gap| gap.contains(key));
        keys.iter().map(|key| is_received(key).then(|| self.rows.get(key).map(|value| value.to_vec()))).collect()
    }

    /// Returns the rows of a non-empty range in ascending order, up to its first gap. If there is a gap, also returns
    /// the key from which the rest must be fetched.
    pub(super) fn first_rows(&self, range: &Range<Vec<u8>>) -> (Vec<Row>, Option<Vec<u8>>) {
        let gaps = self.gaps.iter().filter(|gap| gap.start < range.end && range.start < gap.end);
        let rest = gaps.map(|gap| &gap.start).min().map(|start| start.max(&range.start).clone());
        let end = rest.as_ref().unwrap_or(&range.end);
        let row = |(key, value): (&Vec<u8>, &Bytes)| Row { key: key.clone(), value: value.clone() };
        let rows = self.rows.range(range.start.clone()..end.clone()).map(row).collect();
        (rows, rest)
    }
}

#[cfg(test)]
mod tests {
    use galoo_storage::{
        engine::{Engine, WriteBatch, memory::MemoryEngine},
        key,
    };

    use super::*;

    #[test]
    fn the_columns_of_a_wide_family_are_left_to_the_reader() {
        const KEYSPACE: Keyspace = Keyspace(7);
        let mail = |number: usize| key::qualifier(KEYSPACE, "mail", &format!("{number:04}"));
        let level = key::qualifier(KEYSPACE, "stats", "level");
        let mut batch = WriteBatch::default();
        for key in (0..1_000).map(mail).chain([key::state(KEYSPACE), level.clone()]) {
            batch.put(Family::Meta, key, vec![4]);
        }
        let engine = MemoryEngine::default();
        engine.write(batch).unwrap();

        let (rows, gaps) = collect(&engine, &[KEYSPACE]).unwrap();
        assert_eq!(rows.len(), FAMILY_COLUMNS_MAX + 2);
        let meta = ReceivedMeta::new(rows, &gaps, |key| Some(key.to_vec())).unwrap();
        let absent = key::qualifier(KEYSPACE, "stats", "gold");
        assert_eq!(meta.get_many(&[mail(0), absent]), Some(vec![Some(vec![4]), None]));
        assert_eq!(meta.get_many(&[mail(0), mail(FAMILY_COLUMNS_MAX)]), None);

        let end = keyspace_range(KEYSPACE).end;
        for (start, count, rest) in [
            (mail(0), FAMILY_COLUMNS_MAX, Some(mail(FAMILY_COLUMNS_MAX))),
            (mail(500), 0, Some(mail(500))),
            (level, 1, None),
        ] {
            let (rows, found) = meta.first_rows(&(start..end.clone()));
            assert_eq!((rows.len(), found), (count, rest));
        }
    }
}
