//! The Raft log that all groups of a node share. It is the source of truth for which groups the node holds.
//!
//! There are two implementations. [`shared`] uses raft-engine, with one `fdatasync` per write. [`memory`] is for the
//! simulator. Its contents survive a simulated crash, because a write returns only once it is durable.

pub mod memory;
pub mod shared;

use raft::eraftpb::{Entry, HardState};

use crate::{GroupId, Result, members::Members};

/// A group's metadata, stored in the log next to its entries.
///
/// ```text
/// version u8 = 3 | destroyed u8 | keyspace u64 | truncated index u64 | truncated term u64 | members index u64
///                | incarnations u64 | voters | outgoing | learners
/// each node list: count u32 | node u64 ...                                        (all integers little-endian)
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupRecord {
    /// Whether this record is a tombstone. The group was removed from this node and can only be joined again, never
    /// created.
    pub destroyed: bool,
    /// The keyspace that holds the group's state. Opaque to this crate.
    pub keyspace: u64,
    /// The last index that was truncated from the front of the log.
    pub truncated_index: u64,
    /// The term of the entry at `truncated_index`.
    pub truncated_term: u64,
    /// The group's membership.
    pub members: Members,
    /// The index of the entry that set `members`, or 0 for the initial membership.
    pub members_index: u64,
    /// The number of times the group was removed from this node.
    pub incarnations: u64,
}

const RECORD_VERSION: u8 = 3;

impl GroupRecord {
    /// Returns whether the keyspace holds a state. A joining replica has no state and no voters until its first
    /// snapshot.
    pub fn has_state(&self) -> bool {
        !self.members.voters.is_empty()
    }

    /// Encodes the record in the current version of the layout of [`GroupRecord`].
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![RECORD_VERSION, u8::from(self.destroyed)];
        for number in [self.keyspace, self.truncated_index, self.truncated_term, self.members_index, self.incarnations]
        {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        for nodes in [&self.members.voters, &self.members.outgoing, &self.members.learners] {
            bytes.extend_from_slice(&u32::try_from(nodes.len()).unwrap_or(u32::MAX).to_le_bytes());
            nodes.iter().for_each(|node| bytes.extend_from_slice(&node.to_le_bytes()));
        }
        bytes
    }

    /// Decodes a record. Returns `None` if it is malformed or has another version.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        fn number(bytes: &mut &[u8]) -> Option<u64> {
            let (head, tail) = bytes.split_first_chunk::<8>()?;
            *bytes = tail;
            Some(u64::from_le_bytes(*head))
        }
        fn nodes(bytes: &mut &[u8]) -> Option<Vec<u64>> {
            let (count, tail) = bytes.split_first_chunk::<4>()?;
            *bytes = tail;
            (0..u32::from_le_bytes(*count)).map(|_| number(bytes)).collect()
        }

        let ([RECORD_VERSION, destroyed], rest) = bytes.split_first_chunk::<2>()? else { return None };
        let destroyed = *destroyed != 0;
        bytes = rest;

        let keyspace = number(&mut bytes)?;
        let truncated_index = number(&mut bytes)?;
        let truncated_term = number(&mut bytes)?;
        let members_index = number(&mut bytes)?;
        let incarnations = number(&mut bytes)?;
        let members =
            Members { voters: nodes(&mut bytes)?, outgoing: nodes(&mut bytes)?, learners: nodes(&mut bytes)? };

        // Trailing bytes mean that the record does not have the layout of its version.
        bytes.is_empty().then_some(Self {
            destroyed,
            keyspace,
            truncated_index,
            truncated_term,
            members,
            members_index,
            incarnations,
        })
    }
}

/// The changes to one group in a log write.
#[derive(Clone, Debug, Default)]
pub struct GroupWrite {
    /// A new record for the group.
    pub record: Option<GroupRecord>,
    /// A new term, vote and commit index.
    pub hard_state: Option<HardState>,
    /// Entries to append. They replace all existing entries from the first one's index onwards.
    pub entries: Vec<Entry>,
    /// Truncates the log up to and including this index.
    pub truncate_to: Option<u64>,
    /// Deletes the group's entries and hard state before the rest of this write is applied.
    pub clear: bool,
}

/// Durable storage for the Raft logs of all groups on a node.
pub trait LogStore: Send + Sync {
    /// Returns every group that was ever created on this node, including destroyed ones.
    fn groups(&self) -> Result<Vec<(GroupId, GroupRecord)>>;

    /// Returns a group's record, or `None` if the group was never created on this node.
    fn record(&self, group: GroupId) -> Result<Option<GroupRecord>>;

    /// Returns a group's last written term, vote and commit index.
    fn hard_state(&self, group: GroupId) -> Result<Option<HardState>>;

    /// Makes all `writes` durable atomically, with one sync. Each group must appear at most once.
    fn write(&self, writes: &[(GroupId, GroupWrite)]) -> Result<()>;

    /// Returns the entries `[low, high)` that fit in `bytes_max`, but at least one. The whole range must be in the log.
    fn entries(&self, group: GroupId, low: u64, high: u64, bytes_max: Option<u64>) -> Result<Vec<Entry>>;

    /// Returns the first and last index of a group's log, or `None` if it has no entries.
    fn bounds(&self, group: GroupId) -> Result<Option<(u64, u64)>>;
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{memory::MemoryLog, shared::SharedLog, *};

    proptest! {
        #[test]
        fn a_record_round_trips(destroyed: bool, numbers: [u64; 5], nodes: [Vec<u64>; 3]) {
            let [keyspace, truncated_index, truncated_term, members_index, incarnations] = numbers;
            let [voters, outgoing, learners] = nodes;
            let members = Members { voters, outgoing, learners };
            let record = GroupRecord { destroyed, keyspace, truncated_index, truncated_term, members, members_index, incarnations };
            let bytes = record.encode();
            prop_assert_eq!(GroupRecord::decode(&bytes), Some(record));
            prop_assert_eq!(GroupRecord::decode(&bytes[..bytes.len() - 1]), None);
        }
    }

    #[test]
    fn a_record_matches_its_golden_bytes() {
        let mut bytes = vec![3, 0];
        [7u64, 5, 2, 4, 1].iter().for_each(|number| bytes.extend_from_slice(&number.to_le_bytes()));
        bytes.extend_from_slice(&2u32.to_le_bytes());
        [1u64, 3].iter().for_each(|voter| bytes.extend_from_slice(&voter.to_le_bytes()));
        bytes.extend_from_slice(&[0; 8]);
        let record = GroupRecord {
            destroyed: false,
            keyspace: 7,
            truncated_index: 5,
            truncated_term: 2,
            members: Members::voting(vec![1, 3]),
            members_index: 4,
            incarnations: 1,
        };
        assert_eq!(record.encode(), bytes);
        assert_eq!(GroupRecord::decode(&bytes), Some(record));
    }

    fn entry(index: u64, term: u64) -> Entry {
        Entry { index, term, data: vec![term as u8; 100].into(), ..Default::default() }
    }

    fn terms(log: &dyn LogStore, group: GroupId) -> Vec<(u64, u64)> {
        let Some((first, last)) = log.bounds(group).expect("bounds") else { return vec![] };
        let entries = log.entries(group, first, last + 1, None).expect("entries");
        entries.iter().map(|entry| (entry.index, entry.term)).collect()
    }

    /// Both stores hold the same data after appends, overwrites, truncation and destruction, also after a reopen.
    #[test]
    fn stores_agree() {
        let dir = tempfile::tempdir().expect("a directory");
        let memory = MemoryLog::default();
        let a = GroupId(1);
        let b = GroupId(2);
        let c = GroupId(3);
        let record = GroupRecord { keyspace: 7, members: Members::voting(vec![1]), ..Default::default() };
        let truncated = GroupRecord { truncated_index: 2, truncated_term: 1, ..record.clone() };
        let hard = HardState { term: 3, vote: 1, commit: 2, ..Default::default() };
        let gone = GroupRecord { destroyed: true, ..record.clone() };
        let made = GroupWrite { record: Some(record.clone()), ..Default::default() };
        let entries = |entries: Vec<Entry>| GroupWrite { entries, ..Default::default() };
        let other = GroupRecord { keyspace: 8, truncated_index: 90, truncated_term: 3, ..record.clone() };
        let at_90 = HardState { commit: 90, ..hard.clone() };
        let switch = GroupWrite {
            record: Some(other.clone()),
            hard_state: Some(at_90.clone()),
            clear: true,
            ..entries(vec![entry(91, 3)])
        };
        let rounds: Vec<Vec<(GroupId, GroupWrite)>> = vec![
            vec![(a, made.clone()), (b, made)],
            vec![(a, entries((1..=5).map(|i| entry(i, 1)).collect())), (b, entries(vec![entry(1, 1)]))],
            vec![(a, GroupWrite { hard_state: Some(hard.clone()), ..entries(vec![entry(4, 2)]) })],
            vec![(a, GroupWrite { record: Some(truncated.clone()), truncate_to: Some(2), ..Default::default() })],
            vec![(b, GroupWrite { record: Some(gone.clone()), clear: true, ..Default::default() })],
            // A snapshot is installed in the same write as the entries that follow it.
            vec![(c, GroupWrite { record: Some(record.clone()), ..entries(vec![entry(1, 1), entry(2, 1)]) })],
            vec![(c, GroupWrite { hard_state: Some(hard.clone()), ..Default::default() })],
            vec![(c, switch)],
        ];
        let check = |log: &dyn LogStore| {
            let mut groups = log.groups().expect("groups");
            groups.sort_by_key(|(group, _)| *group);
            assert_eq!(groups, vec![(a, truncated.clone()), (b, gone.clone()), (c, other.clone())]);
            assert_eq!(log.record(c).expect("record"), Some(other.clone()));
            assert_eq!(log.record(GroupId(4)).expect("record"), None);
            assert_eq!(terms(log, c), vec![(91, 3)]);
            assert_eq!(log.hard_state(c).expect("hard state"), Some(at_90.clone()));
            assert_eq!(terms(log, a), vec![(3, 1), (4, 2)]);
            assert_eq!(terms(log, b), vec![]);
            assert_eq!(log.hard_state(a).expect("hard state"), Some(hard.clone()));
            assert_eq!(log.hard_state(b).expect("hard state"), None);
            assert_eq!(log.entries(a, 3, 5, Some(1)).expect("entries").len(), 1, "at least one");
        };
        {
            let shared = SharedLog::open(dir.path(), 1 << 30).expect("open");
            for writes in &rounds {
                memory.write(writes).expect("write");
                shared.write(writes).expect("write");
            }
            check(&memory);
            check(&shared);
        }
        check(&SharedLog::open(dir.path(), 1 << 30).expect("open again"));
    }
}
