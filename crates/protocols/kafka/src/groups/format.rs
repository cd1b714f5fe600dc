//! The stored form of a group: one row of the system game, whose player id is `group/` and the group id.
//!
//! | family | qualifier | value (bytes) |
//! |---|---|---|
//! | `_galoo.group` | `head` | [`Head`]. Its `format` is the version of the whole row, currently 1. |
//! | `_galoo.group.roster` | `0` to `3` | Consecutive pieces of the [`Roster`], each at most one cell's size. |
//! | `_galoo.group.offsets` | `TOPIC_ID/PARTITION`, in decimal | [`Offset`] |
//!
//! The values are protobuf messages. Offsets name the topic's id, so a recreated topic starts without offsets.

use bytes::Bytes;
use prost::Message;

use super::limits::{RETENTION_MS, VACANT_RETENTION_MS};

pub(super) const FORMAT: u32 = 1;
pub(super) const ROW_PREFIX: &str = "group/";
pub(super) const HEAD_FAMILY: &str = "_galoo.group";
pub(super) const HEAD_QUALIFIER: &str = "head";
pub(super) const ROSTER_FAMILY: &str = "_galoo.group.roster";
pub(super) const ROSTER_PIECES: usize = 4;
pub(super) const OFFSETS_FAMILY: &str = "_galoo.group.offsets";

/// A topic's id and a partition's index.
pub(super) type OffsetKey = (u64, u32);

/// Returns the player id of a group's row.
pub(super) fn row_of(group: &str) -> String {
    format!("{ROW_PREFIX}{group}")
}

pub(super) fn offset_qualifier((topic, partition): OffsetKey) -> String {
    format!("{topic}/{partition}")
}

pub(super) fn parse_offset_qualifier(qualifier: &str) -> Option<OffsetKey> {
    let (topic, partition) = qualifier.split_once('/')?;
    Some((topic.parse().ok()?, partition.parse().ok()?))
}

/// The owner of a group, and the summary that lists and sweeps need. Every write of the row includes it.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Head {
    #[prost(uint32, tag = "1")]
    pub(super) format: u32,
    /// The node that coordinates the group.
    #[prost(uint64, tag = "2")]
    pub(super) owner: u64,
    /// The number of owners that the group has had.
    #[prost(uint64, tag = "3")]
    pub(super) epoch: u64,
    /// The node from which the owner took the group over, or 0.
    #[prost(uint64, tag = "4")]
    pub(super) previous_owner: u64,
    /// The cluster time of the last commit or change of the roster, in Unix milliseconds.
    #[prost(uint64, tag = "5")]
    pub(super) active_ms: u64,
    /// `consumer` for consumers, and empty for a group that only stores offsets.
    #[prost(string, tag = "6")]
    pub(super) protocol_type: String,
    #[prost(bool, tag = "7")]
    pub(super) has_members: bool,
    #[prost(bool, tag = "8")]
    pub(super) has_offsets: bool,
}

impl Head {
    /// Returns whether the group's retention has ended at the node's expiry time. It never has if there are members.
    pub(super) fn has_expired(&self, expiry_time_ms: u64) -> bool {
        let retention_ms = if self.has_offsets { RETENTION_MS } else { VACANT_RETENTION_MS };
        !self.has_members && self.active_ms.saturating_add(retention_ms) <= expiry_time_ms
    }
}

/// The newest generation of a group, and those of its members that have not left.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Roster {
    #[prost(int32, tag = "1")]
    pub(super) generation: i32,
    /// Whether the assignments are complete and current. If not, the next coordinator starts a rebalance.
    #[prost(bool, tag = "2")]
    pub(super) is_stable: bool,
    #[prost(string, tag = "3")]
    pub(super) protocol_type: String,
    #[prost(string, tag = "4")]
    pub(super) protocol: String,
    #[prost(string, tag = "5")]
    pub(super) leader: String,
    #[prost(message, repeated, tag = "6")]
    pub(super) members: Vec<StoredMember>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredMember {
    #[prost(message, required, tag = "1")]
    pub(super) profile: Profile,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) assignment: Bytes,
}

/// A member as its last JoinGroup request described it.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Profile {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    /// The `group.instance.id` of a static member.
    #[prost(string, optional, tag = "2")]
    pub(super) instance: Option<String>,
    #[prost(string, tag = "3")]
    pub(super) client_id: String,
    #[prost(string, tag = "4")]
    pub(super) host: String,
    #[prost(uint32, tag = "5")]
    pub(super) session_timeout_ms: u32,
    #[prost(uint32, tag = "6")]
    pub(super) rebalance_timeout_ms: u32,
    /// The supported protocols, the preferred one first.
    #[prost(message, repeated, tag = "7")]
    pub(super) protocols: Vec<Protocol>,
}

impl Profile {
    /// Returns the member's metadata for a protocol, or `None` if the member does not support it.
    pub(super) fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        self.protocols.iter().find(|supported| supported.name == protocol).map(|supported| &supported.metadata)
    }
}

/// An assignment strategy, with the member's subscription in that strategy's encoding.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Protocol {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) metadata: Bytes,
}

/// A committed offset.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Offset {
    #[prost(sint64, tag = "1")]
    pub(super) offset: i64,
    /// -1 if the client sent none.
    #[prost(sint32, tag = "2")]
    pub(super) leader_epoch: i32,
    #[prost(string, tag = "3")]
    pub(super) metadata: String,
}

#[cfg(test)]
mod tests {
    use galoo_proto::{limits::PLAYER_ID_BYTES_MAX, topic::INTERNAL_FAMILY_PREFIX};

    use super::{super::limits::GROUP_ID_BYTES_MAX, *};

    fn assert_golden<M: Message + Default + PartialEq + std::fmt::Debug>(message: &M, golden: &[u8]) {
        assert_eq!(message.encode_to_vec(), golden);
        assert_eq!(&M::decode(golden).unwrap(), message);
    }

    #[test]
    fn the_stored_bytes_do_not_change() {
        let head = Head {
            format: FORMAT,
            owner: 2,
            epoch: 3,
            previous_owner: 4,
            active_ms: 5,
            protocol_type: "t".into(),
            has_members: true,
            has_offsets: true,
        };
        assert_golden(&head, b"\x08\x01\x10\x02\x18\x03\x20\x04\x28\x05\x32\x01t\x38\x01\x40\x01");

        let profile = Profile {
            id: "m".into(),
            instance: Some("i".into()),
            client_id: "c".into(),
            host: "h".into(),
            session_timeout_ms: 6,
            rebalance_timeout_ms: 7,
            protocols: vec![Protocol { name: "p".into(), metadata: "x".into() }],
        };
        let roster = Roster {
            generation: 9,
            is_stable: true,
            protocol_type: "t".into(),
            protocol: "p".into(),
            leader: "m".into(),
            members: vec![StoredMember { profile, assignment: "y".into() }],
        };
        let golden = b"\x08\x09\x10\x01\x1a\x01t\x22\x01p\x2a\x01m\x32\x1d\x0a\x18\
            \x0a\x01m\x12\x01i\x1a\x01c\x22\x01h\x28\x06\x30\x07\x3a\x06\x0a\x01p\x12\x01x\x12\x01y";
        assert_golden(&roster, golden);
        assert_golden(&Offset { offset: 5, leader_epoch: -1, metadata: "z".into() }, b"\x08\x0a\x10\x01\x1a\x01z");

        assert_eq!((row_of("g").as_str(), offset_qualifier((12, 3)).as_str()), ("group/g", "12/3"));
        assert_eq!(parse_offset_qualifier("12/3"), Some((12, 3)));
        assert!(row_of(&"g".repeat(GROUP_ID_BYTES_MAX)).len() <= PLAYER_ID_BYTES_MAX);
        assert!([HEAD_FAMILY, ROSTER_FAMILY, OFFSETS_FAMILY].iter().all(|f| f.starts_with(INTERNAL_FAMILY_PREFIX)));
    }

    #[test]
    fn only_groups_without_members_expire() {
        for (has_members, has_offsets, expiry_time_ms, expected) in [
            (false, true, 1_000 + RETENTION_MS - 1, false),
            (false, true, 1_000 + RETENTION_MS, true),
            (true, true, u64::MAX, false),
            (true, false, u64::MAX, false),
            (false, false, 1_000 + VACANT_RETENTION_MS - 1, false),
            (false, false, 1_000 + VACANT_RETENTION_MS, true),
            // The node does not trust its clock.
            (false, false, 0, false),
        ] {
            let head = Head { active_ms: 1_000, has_members, has_offsets, ..Head::default() };
            assert_eq!(head.has_expired(expiry_time_ms), expected, "{head:?} at {expiry_time_ms}");
        }
    }
}
