//! Snapshot transfer: exports a keyspace as a sequence of blocks, and imports them into an empty keyspace on another
//! node.
//!
//! An [`Export`] holds an engine snapshot and keeps the segment files open, so later changes to the keyspace do not
//! affect it. It builds blocks on demand, so a failed transfer resumes from its next cursor and an idle export does no
//! work. An [`Import`] accepts blocks only in order. Files precede rows, so a file and its directory are durable before
//! the record that references them is written. Nothing references the new keyspace until the caller does, after
//! [`Import::finish`].
//!
//! The shards of one Raft group are transferred together. The primary shard comes first, and its rows list the
//! co-located shards. Each co-located shard's files and rows follow, and are imported into the next consecutive
//! keyspace.
//!
//! ```text
//! block    version u8 = 1 | kind u8 | cursor text | next text | body | CRC-32 u32 of all preceding bytes
//! text     length u32 | bytes
//! kind 1   body: (family u8 | key text, without the keyspace | value text) ...
//! kind 2   body: Segment record text (empty except at offset 0) | offset u64 | bytes of the file
//! cursor   empty: the start of the transfer, or its end when used as `next`
//!          0x01 | segment u64 | offset u64                a file, from this offset
//!          0x02 | family u8 | key, without the keyspace   the family's rows from this key, then later families
//!          0x03 | index u16 | cursor                      a cursor in a co-located shard; the first has index 1
//! ```
//!
//! Integers are little-endian. File contents are also verified against the block CRCs in the segment's record, which is
//! transferred as an ordinary row too.

mod import;

use std::sync::Arc;

use bytes::Bytes;
use galoo_proto::{Keyspace, ShardId, record};
use prost::Message;

pub use self::import::Import;
use crate::{
    Error, Result,
    engine::{Direction, Family, Reader},
    key,
    segment::{SegmentBytes, SegmentFiles, has_file},
    shard,
    view::read_segments,
};

const VERSION: u8 = 1;
const ROWS: u8 = 1;
const FILE: u8 = 2;

const AT_FILE: u8 = 1;
const AT_ROWS: u8 = 2;
const AT_COLOCATED: u8 = 3;

/// The size in bytes at which a block of rows ends. A block exceeds it by at most one row.
pub const BLOCK_BYTES_TARGET: usize = 1 << 20;
/// The number of file bytes per block. It must be a multiple of the segment CRC block size.
const PIECE_BYTES: usize = 1 << 20;

fn corrupt(reason: impl ToString) -> Error {
    Error::row("snapshot block", reason)
}

fn push_text(bytes: &mut Vec<u8>, text: &[u8]) {
    bytes.extend_from_slice(&u32::try_from(text.len()).unwrap_or(u32::MAX).to_le_bytes());
    bytes.extend_from_slice(text);
}

fn take<'a>(bytes: &mut &'a [u8], length: usize) -> Result<&'a [u8]> {
    let (head, tail) = bytes.split_at_checked(length).ok_or_else(|| corrupt("truncated field"))?;
    *bytes = tail;
    Ok(head)
}

fn take_text<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8]> {
    let length = take(bytes, 4)?.try_into().map(u32::from_le_bytes).unwrap_or_default();
    take(bytes, length as usize)
}

fn take_u64(bytes: &mut &[u8]) -> Result<u64> {
    Ok(take(bytes, 8)?.try_into().map(u64::from_le_bytes).unwrap_or_default())
}

/// A decoded cursor.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Cursor {
    /// The shard's index in the group. The primary shard has index 0.
    keyspace_index: u16,
    at: CursorPosition,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum CursorPosition {
    File { segment: u64, offset: u64 },
    Rows { family: Family, key: Vec<u8> },
}

impl Cursor {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        if self.keyspace_index > 0 {
            bytes.push(AT_COLOCATED);
            bytes.extend_from_slice(&self.keyspace_index.to_le_bytes());
        }
        self.at.encode(&mut bytes);
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (keyspace_index, at) = match bytes.split_first()? {
            (&AT_COLOCATED, rest) => {
                let (keyspace_index, at) = rest.split_first_chunk::<2>()?;
                (u16::from_le_bytes(*keyspace_index), at)
            }
            _ => (0, bytes),
        };
        Some(Self { keyspace_index, at: CursorPosition::decode(at)? })
    }
}

impl CursorPosition {
    fn encode(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::File { segment, offset } => {
                bytes.push(AT_FILE);
                bytes.extend_from_slice(&segment.to_le_bytes());
                bytes.extend_from_slice(&offset.to_le_bytes());
            }
            Self::Rows { family, key } => {
                bytes.extend_from_slice(&[AT_ROWS, family.number()]);
                bytes.extend_from_slice(key);
            }
        }
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        match *bytes.split_off_first()? {
            AT_FILE => {
                let segment = take_u64(&mut bytes).ok()?;
                let offset = take_u64(&mut bytes).ok()?;
                bytes.is_empty().then_some(Self::File { segment, offset })
            }
            AT_ROWS => {
                let family = Family::numbered(*bytes.split_off_first()?)?;
                Some(Self::Rows { family, key: bytes.to_vec() })
            }
            _ => None,
        }
    }
}

fn after(family: Family) -> Option<Family> {
    let position = Family::ALL.iter().position(|other| *other == family)?;
    Family::ALL.get(position + 1).copied()
}

/// A snapshot of one or more keyspaces, which a receiver fetches block by block.
pub struct Export {
    reader: Arc<dyn Reader>,
    /// The keyspaces in transfer order.
    keyspaces: Vec<ExportedKeyspace>,
    block_bytes: usize,
}

/// An exported keyspace and its open segment files.
struct ExportedKeyspace {
    keyspace: Keyspace,
    files: Vec<(record::Segment, SegmentBytes)>,
}

impl ExportedKeyspace {
    fn start(&self) -> CursorPosition {
        match self.files.first() {
            Some((record, _)) => CursorPosition::File { segment: record.id, offset: 0 },
            None => CursorPosition::Rows { family: Family::ALL[0], key: Vec::new() },
        }
    }
}

impl Export {
    /// Exports a keyspace that has no segment files. `reader` must be a snapshot that never expires.
    pub fn of_rows(reader: Arc<dyn Reader>, keyspace: Keyspace) -> Self {
        Self {
            reader,
            keyspaces: vec![ExportedKeyspace { keyspace, files: Vec::new() }],
            block_bytes: BLOCK_BYTES_TARGET,
        }
    }

    /// Exports all shards of a Raft group with their segments. `first` is the primary shard's keyspace. Opens every
    /// segment file, but reads none.
    pub fn of_shards(reader: Arc<dyn Reader>, first: Keyspace, files: &SegmentFiles) -> Result<Self> {
        let colocated_shards = shard::read_colocated(reader.as_ref(), first)?;
        let mut keyspaces = Vec::with_capacity(1 + colocated_shards.len());
        for keyspace in
            std::iter::once(first).chain(colocated_shards.iter().map(|colocated_shard| colocated_shard.keyspace))
        {
            let records = read_segments(reader.as_ref(), keyspace)?;
            let shard = ShardId(shard::read_state(reader.as_ref(), keyspace)?.unwrap_or_default().shard);
            let open = |record: record::Segment| files.open_bytes(shard, keyspace, &record).map(|file| (record, file));
            let files = records.into_iter().filter(has_file).map(open).collect::<Result<_>>()?;
            keyspaces.push(ExportedKeyspace { keyspace, files });
        }
        Ok(Self { reader, keyspaces, block_bytes: BLOCK_BYTES_TARGET })
    }

    /// Overrides the target size of row blocks, in bytes.
    pub fn with_block_bytes(self, block_bytes: usize) -> Self {
        Self { block_bytes, ..self }
    }

    /// Returns the block at `cursor`, which is empty for the first block and then comes from [`Import::cursor`].
    ///
    /// # Errors
    /// [`Error::Cursor`] if the cursor is invalid, or any error from reading the engine or a segment file.
    pub fn block(&self, cursor: &[u8]) -> Result<Bytes> {
        let start = |keyspace_index: u16| {
            Some(Cursor { keyspace_index, at: self.keyspaces.get(usize::from(keyspace_index))?.start() })
        };
        let Cursor { keyspace_index, at } =
            if cursor.is_empty() { start(0) } else { Cursor::decode(cursor) }.ok_or(Error::Cursor)?;
        let exported = self.keyspaces.get(usize::from(keyspace_index)).ok_or(Error::Cursor)?;
        let (kind, next, body) = match &at {
            CursorPosition::File { segment, offset } => Self::piece(exported, *segment, *offset)?,
            CursorPosition::Rows { family, key } => self.rows(exported.keyspace, *family, key)?,
        };
        let next = next.map(|at| Cursor { keyspace_index, at }).or_else(|| start(keyspace_index + 1));
        let mut block = vec![VERSION, kind];
        push_text(&mut block, cursor);
        push_text(&mut block, &next.map(|next| next.encode()).unwrap_or_default());
        block.extend_from_slice(&body);
        let crc = crc32fast::hash(&block);
        block.extend_from_slice(&crc.to_le_bytes());
        Ok(block.into())
    }

    fn piece(exported: &ExportedKeyspace, segment: u64, offset: u64) -> Result<(u8, Option<CursorPosition>, Vec<u8>)> {
        let position = exported.files.iter().position(|(record, _)| record.id == segment).ok_or(Error::Cursor)?;
        let (record, file) = &exported.files[position];
        let left = record.file_bytes.checked_sub(offset).ok_or(Error::Cursor)?;
        let length = PIECE_BYTES.min(usize::try_from(left).unwrap_or(PIECE_BYTES));
        let bytes = file.bytes(offset, length)?;
        let mut body = Vec::with_capacity(length + 64);
        push_text(&mut body, &if offset == 0 { record.encode_to_vec() } else { Vec::new() });
        body.extend_from_slice(&offset.to_le_bytes());
        body.extend_from_slice(&bytes);
        let end = offset + length as u64;
        let next = if end < record.file_bytes {
            CursorPosition::File { segment, offset: end }
        } else if let Some((record, _)) = exported.files.get(position + 1) {
            CursorPosition::File { segment: record.id, offset: 0 }
        } else {
            CursorPosition::Rows { family: Family::ALL[0], key: Vec::new() }
        };
        Ok((FILE, Some(next), body))
    }

    fn rows(&self, keyspace: Keyspace, first: Family, from: &[u8]) -> Result<(u8, Option<CursorPosition>, Vec<u8>)> {
        let range = key::keyspace_range(keyspace);
        let prefix = range.start.len();
        let mut start = range.start.clone();
        start.extend_from_slice(from);
        let mut body = Vec::new();
        let mut families = Some(first);
        while let Some(family) = families {
            let mut rows = self.reader.rows(family, &start..&range.end, Direction::Forward)?;
            while let Some((key, value)) = rows.next()? {
                if body.len() >= self.block_bytes {
                    return Ok((ROWS, Some(CursorPosition::Rows { family, key: key[prefix..].to_vec() }), body));
                }
                body.push(family.number());
                push_text(&mut body, &key[prefix..]);
                push_text(&mut body, value);
            }
            families = after(family);
            start = range.start.clone();
        }
        Ok((ROWS, None, body))
    }
}
