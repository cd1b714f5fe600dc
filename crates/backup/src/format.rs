//! The files of a backup repository. A file's content never changes.
//!
//! ```text
//! galoo-repository        Marker
//! backups/ID              Manifest; written last, so it exists only for a complete backup
//! objects/ID/HASH         an object that backup ID uploaded, named by the SHA-256 hash of its content
//! archive/CHAIN/NUMBER    Piece; a chain's pieces are numbered from 1 and hold the logs without a gap
//! erasures/HASH           Journal, named like an object
//! erasure-copies/HASH     a second copy of each
//! leases/TIME-RANDOM      empty; nothing is deleted before TIME, in Unix milliseconds
//!
//! encrypted "GLEN" | key id u64 | a file, encrypted under its name (`galoo_objects::encryption`); never the Marker
//! file      "GLBK" | version u8 = 1 | CRC-32 u32 of the rest | content, compressed with Zstandard
//! object    a Snapshot, a LogBatch, rows, or up to 4 MiB of a segment file
//! rows      (family u8 | key length u32 | key, without the keyspace | value length u32 | value) ...
//! ```
//!
//! Integers are little-endian. In names, numbers have 20 decimal digits and hashes are hexadecimal. The named types are
//! the protobuf messages of this module.

use std::{collections::BTreeMap, io::Read};

use galoo_proto::{backup::Erasure, record};
use prost::Message;
use ring::digest::{SHA256, digest};

pub(crate) const MAGIC: &[u8; 4] = b"GLBK";
pub(crate) const ENCRYPTED_MAGIC: &[u8; 4] = b"GLEN";
const VERSION: u8 = 1;
const COMPRESSION_LEVEL: i32 = 1;
/// Maximum bytes of a file, and of its content.
pub(crate) const FILE_BYTES_MAX: u64 = 256 << 20;

pub(crate) const MARKER: &str = "galoo-repository";
pub(crate) const BACKUPS: &str = "backups";
pub(crate) const OBJECTS: &str = "objects";
pub(crate) const ARCHIVE: &str = "archive";
pub(crate) const LEASES: &str = "leases";
pub(crate) const ERASURES: &str = "erasures";
pub(crate) const ERASURE_COPIES: &str = "erasure-copies";

/// Identifies a repository and the only cluster that may write backups to it.
#[derive(Clone, PartialEq, Message)]
pub struct Marker {
    /// The cluster's id.
    #[prost(string, tag = "1")]
    pub cluster_id: String,
    /// A random number, which tells whether two nodes see the same repository.
    #[prost(fixed64, tag = "2")]
    pub id: u64,
}

/// A reference to an object.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct ObjectRef {
    /// The backup that uploaded the object.
    #[prost(uint64, tag = "1")]
    pub backup: u64,
    /// The SHA-256 hash of the content.
    #[prost(bytes = "vec", tag = "2")]
    pub hash: Vec<u8>,
    /// The size of the file.
    #[prost(uint64, tag = "3")]
    pub stored_bytes: u64,
}

/// A complete backup: the committed state of every Raft group at one instant, the *cut*.
#[derive(Clone, PartialEq, Message)]
pub struct Manifest {
    /// The backup's id.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The cluster version at the cut.
    #[prost(uint32, tag = "2")]
    pub cluster_version: u32,
    /// The HLC of the cut.
    #[prost(fixed64, tag = "3")]
    pub closed_hlc: u64,
    /// Every group that existed at the cut, in id order. The first is the meta group.
    #[prost(message, repeated, tag = "4")]
    pub groups: Vec<Group>,
    /// The [`LogBatch`] objects that lead from the snapshots to the cut, in order. They may have other entries too.
    #[prost(message, repeated, tag = "5")]
    pub log: Vec<ObjectRef>,
    /// The chain of the log archive that continues this backup, or 0 if there is none.
    #[prost(uint64, tag = "6")]
    pub chain: u64,
    /// The first piece of that chain that may have entries after the cut.
    #[prost(uint64, tag = "7")]
    pub first_piece: u64,
    /// The lowest shard id that was unallocated at the cut.
    #[prost(uint64, tag = "8")]
    pub next_shard: u64,
    /// The ids of the new shards of splits that were planned at the cut.
    #[prost(uint64, repeated, tag = "9")]
    pub planned_shards: Vec<u64>,
    /// The names of the games at the cut, without the system game.
    #[prost(string, repeated, tag = "10")]
    pub games: Vec<String>,
    /// The stored size of all objects that the backup needs.
    #[prost(uint64, tag = "11")]
    pub bytes: u64,
    /// The stored size of the objects that this backup uploaded.
    #[prost(uint64, tag = "12")]
    pub bytes_new: u64,
    /// The games that were unavailable, and have neither groups nor a name above.
    #[prost(string, repeated, tag = "13")]
    pub omitted_games: Vec<String>,
    /// The id of the key that encrypts all objects of the backup, or 0 if they are not encrypted.
    #[prost(fixed64, tag = "14")]
    pub key: u64,
    /// The first eight bytes of the hash of each part that the erasure journal has had.
    #[prost(fixed64, repeated, tag = "15")]
    pub journal_parts: Vec<u64>,
    /// An operator has started the backup. It does not expire, but the log archive that continues it does.
    #[prost(bool, tag = "16")]
    pub is_manual: bool,
}

/// A Raft group in a backup. No shard splits or joins it between its snapshot and the cut.
#[derive(Clone, PartialEq, Message)]
pub struct Group {
    /// The group's id, which is that of its primary shard.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The id of the group's game, or 0 for the meta group.
    #[prost(uint64, tag = "2")]
    pub game: u64,
    /// The applied index of the snapshot.
    #[prost(uint64, tag = "3")]
    pub applied: u64,
    /// The group's commit index at the cut.
    #[prost(uint64, tag = "4")]
    pub cut: u64,
    /// The node whose replica was read.
    #[prost(uint64, tag = "5")]
    pub node: u64,
    /// The [`Snapshot`] object.
    #[prost(message, required, tag = "6")]
    pub snapshot: ObjectRef,
}

/// The index of a group's snapshot.
#[derive(Clone, PartialEq, Message)]
pub struct Snapshot {
    /// The primary shard, and then the co-located shards. The meta group has one keyspace, with a default state.
    #[prost(message, repeated, tag = "1")]
    pub keyspaces: Vec<KeyspaceSnapshot>,
}

/// The data of one shard, or of the meta group.
#[derive(Clone, PartialEq, Message)]
pub struct KeyspaceSnapshot {
    /// A copy of the shard's state row.
    #[prost(message, required, tag = "1")]
    pub state: record::ShardState,
    /// The objects with the rows, in the order of their column families and keys.
    #[prost(message, repeated, tag = "2")]
    pub rows: Vec<ObjectRef>,
    /// The segments that have a file.
    #[prost(message, repeated, tag = "3")]
    pub segments: Vec<SegmentSnapshot>,
}

/// A segment file.
#[derive(Clone, PartialEq, Message)]
pub struct SegmentSnapshot {
    /// A copy of the segment's row.
    #[prost(message, required, tag = "1")]
    pub record: record::Segment,
    /// The objects with the file's bytes, in order.
    #[prost(message, repeated, tag = "2")]
    pub parts: Vec<ObjectRef>,
}

/// Consecutive committed entries of one group.
#[derive(Clone, PartialEq, Message)]
pub struct LogRun {
    /// The group's id.
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// The index of the first entry.
    #[prost(uint64, tag = "2")]
    pub first_index: u64,
    /// The entries, as [`galoo_consensus::entry`] encodes them. An entry without commands is empty.
    #[prost(bytes = "vec", repeated, tag = "3")]
    pub entries: Vec<Vec<u8>>,
}

/// Entries of several groups. A split precedes the entries of its new shard.
#[derive(Clone, PartialEq, Message)]
pub struct LogBatch {
    /// The entries, in log order for each group.
    #[prost(message, repeated, tag = "1")]
    pub runs: Vec<LogRun>,
}

/// A piece of the log archive.
#[derive(Clone, PartialEq, Message)]
pub struct Piece {
    /// The chain in the piece's name.
    #[prost(uint64, tag = "1")]
    pub chain: u64,
    /// The number in the piece's name.
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// The chain up to this piece has every entry that was committed before this HLC. It never decreases.
    #[prost(fixed64, tag = "3")]
    pub closed_hlc: u64,
    /// The entries.
    #[prost(message, required, tag = "4")]
    pub log: LogBatch,
    /// The last archived index of each group, at which the next piece continues.
    #[prost(btree_map = "uint64, uint64", tag = "5")]
    pub positions: BTreeMap<u64, u64>,
    /// Groups with this id or a higher one may be too new to be in `positions`.
    #[prost(uint64, tag = "6")]
    pub groups_from: u64,
    /// The games for which the chain is complete only up to an earlier HLC than `closed_hlc`, by game id.
    #[prost(btree_map = "uint64, fixed64", tag = "7")]
    pub lagging: BTreeMap<u64, u64>,
    /// The games whose logs are interrupted after this piece's entries.
    #[prost(message, repeated, tag = "8")]
    pub gaps: Vec<Gap>,
    /// The game of each group whose game may lag or have a gap.
    #[prost(btree_map = "uint64, uint64", tag = "9")]
    pub games: BTreeMap<u64, u64>,
    /// When the latest gap of a game ended, in Unix milliseconds. The game needs a backup that began later.
    #[prost(uint64, tag = "10")]
    pub last_gap_ms: u64,
}

/// Entries of one game that the log archive lacks.
#[derive(Clone, PartialEq, Message)]
pub struct Gap {
    /// The game's id.
    #[prost(uint64, tag = "1")]
    pub game: u64,
    /// The chain is complete for the game up to this HLC.
    #[prost(fixed64, tag = "2")]
    pub until_hlc: u64,
    /// The index after which each of the game's groups continues. Empty if the game was dropped.
    #[prost(btree_map = "uint64, uint64", tag = "3")]
    pub positions: BTreeMap<u64, u64>,
    /// The game's groups before the gap.
    #[prost(uint64, repeated, tag = "4")]
    pub abandoned: Vec<u64>,
    /// The time at which the archive found the gap.
    #[prost(fixed64, tag = "5")]
    pub found_hlc: u64,
}

/// A part of the erasure journal.
#[derive(Clone, PartialEq, Message)]
pub struct Journal {
    /// The erasures. One may be in several parts.
    #[prost(message, repeated, tag = "1")]
    pub erasures: Vec<Erasure>,
    /// How many erasures the cluster has discarded so far because it could not reach the repository.
    #[prost(uint64, tag = "2")]
    pub missed: u64,
}

impl ObjectRef {
    /// Returns the object's path within the repository.
    pub fn name(&self) -> String {
        format!("{OBJECTS}/{:020}/{}", self.backup, hex::encode(&self.hash))
    }
}

impl Snapshot {
    /// Returns all objects that the snapshot references.
    pub fn objects(&self) -> impl Iterator<Item = &ObjectRef> {
        self.keyspaces
            .iter()
            .flat_map(|keyspace| keyspace.segments.iter().flat_map(|segment| &segment.parts).chain(&keyspace.rows))
    }
}

pub(crate) fn manifest_name(backup: u64) -> String {
    format!("{BACKUPS}/{backup:020}")
}

pub(crate) fn piece_name(chain: u64, number: u64) -> String {
    format!("{ARCHIVE}/{chain:020}/{number:020}")
}

pub(crate) fn hash(content: &[u8]) -> Vec<u8> {
    digest(&SHA256, content).as_ref().to_vec()
}

/// Returns the file that holds `content`.
pub(crate) fn seal(content: &[u8]) -> std::io::Result<Vec<u8>> {
    if content.len() as u64 > FILE_BYTES_MAX / 2 {
        return Err(std::io::Error::other(format!("{} bytes exceed the size limit of a file", content.len())));
    }
    let compressed = zstd::bulk::compress(content, COMPRESSION_LEVEL)?;
    Ok([MAGIC.as_slice(), &[VERSION], &crc32fast::hash(&compressed).to_le_bytes(), &compressed].concat())
}

/// Returns the content of a file, or why it is invalid.
pub(crate) fn unseal(file: &[u8]) -> Result<Vec<u8>, String> {
    let header = file.strip_prefix(MAGIC).and_then(|rest| rest.split_first_chunk::<5>());
    let (&[version, crc @ ..], compressed) = header.ok_or("it is not a file of a Galoo backup")?;
    if version != VERSION {
        return Err(format!("it has format version {version}, but this binary supports only {VERSION}"));
    }
    if crc32fast::hash(compressed) != u32::from_le_bytes(crc) {
        return Err("its checksum does not match".to_owned());
    }
    let mut content = Vec::new();
    let decoder = zstd::stream::read::Decoder::with_buffer(compressed);
    let read = decoder.and_then(|decoder| decoder.take(FILE_BYTES_MAX).read_to_end(&mut content));
    match read.map_err(|error| format!("it cannot be decompressed: {error}"))? as u64 {
        FILE_BYTES_MAX => Err(format!("its content exceeds {FILE_BYTES_MAX} bytes")),
        _ => Ok(content),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_golden_bytes_and_any_change_is_detected() {
        let file = b"GLBK\x01\x70\x76\xf9\xb4\x28\xb5\x2f\xfd\x20\x03\x19\0\0abc";
        assert_eq!(seal(b"abc").unwrap(), file);
        assert_eq!(unseal(file).unwrap(), b"abc");
        for at in 0..file.len() {
            let mut flipped = file.to_vec();
            flipped[at] ^= 1;
            assert!(unseal(&flipped).is_err() && unseal(&file[..at]).is_err(), "byte {at}");
        }
    }

    #[test]
    fn messages_and_names_have_golden_bytes() {
        let object = ObjectRef { backup: 1, hash: vec![0xab], stored_bytes: 3 };
        assert_eq!(object.name(), "objects/00000000000000000001/ab");
        assert_eq!(manifest_name(1), "backups/00000000000000000001");
        assert_eq!(piece_name(1, 2), "archive/00000000000000000001/00000000000000000002");
        let manifest = Manifest {
            id: 1,
            cluster_version: 2,
            closed_hlc: 3,
            groups: vec![Group { id: 1, game: 2, applied: 3, cut: 4, node: 5, snapshot: object.clone() }],
            log: vec![object.clone()],
            chain: 6,
            first_piece: 7,
            next_shard: 8,
            planned_shards: vec![9],
            games: vec!["g".to_owned()],
            bytes: 11,
            bytes_new: 12,
            ..Manifest::default()
        };
        let segments = vec![SegmentSnapshot { record: Default::default(), parts: vec![object.clone()] }];
        let keyspaces = vec![KeyspaceSnapshot { state: Default::default(), rows: vec![object], segments }];
        let log = LogBatch { runs: vec![LogRun { group: 1, first_index: 2, entries: vec![vec![], vec![3]] }] };
        let piece = Piece {
            chain: 1,
            number: 2,
            closed_hlc: 3,
            log,
            positions: [(1, 5)].into(),
            groups_from: 6,
            ..Piece::default()
        };
        let gaps = vec![Gap { game: 1, until_hlc: 0, positions: [(2, 3)].into(), abandoned: vec![4], found_hlc: 0 }];
        let partial_piece =
            Piece { lagging: [(1, 2)].into(), gaps, games: [(2, 1)].into(), last_gap_ms: 5, ..Piece::default() };
        let partial_manifest =
            Manifest { omitted_games: vec!["g".to_owned()], key: 1, journal_parts: vec![2], ..Manifest::default() };
        let golden = [
            (partial_piece.encode_to_vec(), "22003a0b0801110200000000000000420b08011a04080210032201044a04080210015005"),
            (partial_manifest.encode_to_vec(), "6a01677101000000000000007a080200000000000000"),
            (Marker { cluster_id: "c".to_owned(), id: 2 }.encode_to_vec(), "0a0163110200000000000000"),
            (
                manifest.encode_to_vec(),
                "08011002190300000000000000221308011002180320042805320708011201ab18032a0708011201ab1803\
                 3006380740084a0109520167580b600c",
            ),
            (Snapshot { keyspaces }.encode_to_vec(), "0a180a00120708011201ab18031a0b0a00120708011201ab1803"),
            (piece.encode_to_vec(), "08011002190300000000000000220b0a09080110021a001a01032a04080110053006"),
            (Journal { erasures: vec![Erasure::default()], missed: 2 }.encode_to_vec(), "0a001002"),
        ];
        for (bytes, expected) in golden {
            assert_eq!(hex::encode(bytes), expected);
        }
    }
}
