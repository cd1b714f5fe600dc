//! Decodes and encodes the blocks and cursors of [`galoo_storage::snapshot`].
//!
//! A repository does not store those blocks, because their boundaries and cursors shift whenever a row is added.

use galoo_proto::record;
use galoo_storage::engine::Family;
use prost::Message;

const VERSION: u8 = 1;
const ROWS: u8 = 1;
const FILE: u8 = 2;
const AT_FILE: u8 = 1;
const AT_ROWS: u8 = 2;
const AT_COLOCATED: u8 = 3;

fn push_text(bytes: &mut Vec<u8>, text: &[u8]) {
    bytes.extend_from_slice(&u32::try_from(text.len()).unwrap_or(u32::MAX).to_le_bytes());
    bytes.extend_from_slice(text);
}

fn take_text<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    let (text, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *bytes = rest;
    Some(text)
}

fn cursor(keyspace: u16, position: &[u8]) -> Vec<u8> {
    match keyspace {
        0 => position.to_vec(),
        _ => [&[AT_COLOCATED][..], &keyspace.to_le_bytes(), position].concat(),
    }
}

/// Returns the cursor of the first row of the snapshot's keyspace with this index.
pub(crate) fn rows_cursor(keyspace: u16) -> Vec<u8> {
    cursor(keyspace, &[AT_ROWS, Family::ALL[0].number()])
}

/// Returns the cursor of an offset in a segment file.
pub(crate) fn file_cursor(keyspace: u16, segment: u64, offset: u64) -> Vec<u8> {
    cursor(keyspace, &[&[AT_FILE][..], &segment.to_le_bytes(), &offset.to_le_bytes()].concat())
}

fn encode(kind: u8, cursor: &[u8], next: &[u8], body: &[&[u8]]) -> Vec<u8> {
    let mut block = vec![VERSION, kind];
    push_text(&mut block, cursor);
    push_text(&mut block, next);
    body.iter().for_each(|part| block.extend_from_slice(part));
    block.extend_from_slice(&crc32fast::hash(&block).to_le_bytes());
    block
}

/// Encodes a block of rows.
pub(crate) fn rows_block(cursor: &[u8], next: &[u8], rows: &[u8]) -> Vec<u8> {
    encode(ROWS, cursor, next, &[rows])
}

/// Encodes a block with the bytes of a segment file from `offset` on.
pub(crate) fn file_block(cursor: &[u8], next: &[u8], record: &record::Segment, offset: u64, bytes: &[u8]) -> Vec<u8> {
    let mut head = Vec::new();
    push_text(&mut head, &if offset == 0 { record.encode_to_vec() } else { Vec::new() });
    encode(FILE, cursor, next, &[&head, &offset.to_le_bytes(), bytes])
}

/// A decoded block.
pub(crate) struct Block<'a> {
    /// The cursor of the next block, or empty after the last one.
    pub(crate) next: &'a [u8],
    pub(crate) body: &'a [u8],
}

impl<'a> Block<'a> {
    /// Returns `None` if the block is corrupt or has another version.
    pub(crate) fn decode(block: &'a [u8]) -> Option<Self> {
        let (checked, crc) = block.split_last_chunk::<4>()?;
        let ([version, _kind], mut body) = checked.split_first_chunk::<2>()?;
        let (_cursor, next) = (take_text(&mut body)?, take_text(&mut body)?);
        (*version == VERSION && crc32fast::hash(checked) == u32::from_le_bytes(*crc)).then_some(Self { next, body })
    }

    /// Returns the file's bytes in a block of a segment file.
    pub(crate) fn file_bytes(mut self) -> Option<&'a [u8]> {
        take_text(&mut self.body)?;
        self.body.get(size_of::<u64>()..)
    }
}

/// Returns the index of a cursor's keyspace.
pub(crate) fn keyspace_of(cursor: &[u8]) -> u16 {
    match *cursor {
        [AT_COLOCATED, low, high, ..] => u16::from_le_bytes([low, high]),
        _ => 0,
    }
}

/// A row of a snapshot.
pub(crate) struct Row<'a> {
    pub(crate) family: u8,
    /// The key without the keyspace.
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
}

/// Removes the first row from `rows`. Returns `None` if it is truncated.
pub(crate) fn take_row<'a>(rows: &mut &'a [u8]) -> Option<Row<'a>> {
    let family = *rows.split_off_first()?;
    Some(Row { family, key: take_text(rows)?, value: take_text(rows)? })
}
