//! Newtypes for ids, so that the compiler rejects a shard id where a node id is expected.

use std::fmt;

use xxhash_rust::xxh3::xxh3_64;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident, $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }
    };
}

id!(
    /// The id of a game, which is a tenant and a namespace. Never reused. Displays as `g7`.
    GameId,
    "g"
);
id!(
    /// The id of a shard, which is a token range of one game replicated by a Raft group. Never reused. Displays as
    /// `s7`.
    ShardId,
    "s"
);
id!(
    /// The id of a node, which is a server process with its data directory. Starts at 1. Displays as `n7`.
    NodeId,
    "n"
);
id!(
    /// The node-local key prefix of a replica's data. Displays as `k7`.
    Keyspace,
    "k"
);
id!(
    /// The id of a chunk, which is a contiguous range of a shard's events. Starts at 1. Displays as `c7`.
    ChunkId,
    "c"
);
id!(
    /// The id of a segment file, local to a replica's keyspace. Starts at 1. Displays as `seg7`.
    SegmentId,
    "seg"
);
id!(
    /// The id of a rollup. Never reused within a cluster. Displays as `r7`.
    RollupId,
    "r"
);
id!(
    /// An event's sequence number. Each shard assigns them consecutively from 1. Displays as `#7`.
    Seq,
    "#"
);

/// The hash that determines a player's shard: xxh3-64 of the player id's bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

impl Token {
    /// Returns the token of a player id (or of a producer group).
    pub fn of(player_id: &str) -> Self {
        Self(xxh3_64(player_id.as_bytes()))
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Returns the group of a producer id. The group's token determines which shard stores the registration.
///
/// File sources, `file:NAME:BYTES:HASH`, share the group `file:NAME`, so that one shard can list the earlier imports of
/// a file. Any other producer's group is its own id.
pub fn producer_group(producer_id: &str) -> &str {
    if !producer_id.starts_with("file:") {
        return producer_id;
    }
    producer_id.rsplitn(3, ':').nth(2).filter(|group| group.len() > "file:".len()).unwrap_or(producer_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_print_their_kind() {
        assert_eq!(format!("{} {} {}", ShardId(7), NodeId(1), Seq(3)), "s7 n1 #3");
    }

    #[test]
    fn sources_of_one_file_share_a_group() {
        assert_eq!(producer_group("file:a:b.ndjson:12:00ff"), "file:a:b.ndjson");
        assert_eq!(producer_group("source:nightly"), "source:nightly");
        assert_eq!(producer_group("file:short"), "file:short");
    }
}
