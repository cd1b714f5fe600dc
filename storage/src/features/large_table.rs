//! The rows of large SQL tables.
//!
//! A table is a list of *parts*, and each statement that adds rows writes a new part. The list, and a bitmap of each
//! part's deleted rows, are in the table's record in the meta group, whose replacement commits a change. A shard
//! therefore knows neither tables nor their names, only parts with random ids.
//!
//! A part consists of *blocks*, which are engine rows. Each block has rows of one *bucket*, a 256th of the token ring. A
//! row's token is that of its player, or the first of its bucket if the table has no player column. A shard stores
//! exactly the rows with its tokens, so an erasure concerns one bucket of one shard, and a split divides the blocks of
//! one bucket (`apply`). Nothing else changes a block.

pub(crate) mod apply;
mod column;
pub(crate) mod read;

pub use self::read::has_player_ids;

use arrow::{
    array::{ArrayRef, AsArray, Int64Array, RecordBatch, RecordBatchOptions, UInt32Array},
    compute::take_record_batch,
    datatypes::SchemaRef,
};
use galoo_proto::{
    Token,
    large_table::{BUCKET_BITS, Block},
};
use prost::Message;
use roaring::RoaringBitmap;

use crate::{Error, Result};

/// Maximum number of rows in a block.
const BLOCK_ROWS_MAX: usize = 8_192;
/// The encoded size above which a block of several rows is divided.
const BLOCK_BYTES_TARGET: usize = 512 << 10;
/// The distance between the buckets of consecutive blocks of a table without a player column. It is odd, so all buckets
/// are used, and large, so a few blocks already reach several shards.
const BUCKET_STRIDE: u64 = 159 << 56;

/// A set of row numbers of one part.
#[derive(Clone, Debug, Default)]
pub struct RowSet(RoaringBitmap);

impl RowSet {
    /// Decodes the result of [`Self::encode`]. No bytes are an empty set.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        RoaringBitmap::deserialize_from(bytes).map(Self).map_err(|error| Error::row("deleted table rows", error))
    }

    /// Encodes the set as a Roaring bitmap in the portable format.
    pub fn encode(mut self) -> Vec<u8> {
        self.0.optimize();
        let mut bytes = Vec::with_capacity(self.0.serialized_size());
        self.0.serialize_into(&mut bytes).expect("writing to a vector cannot fail");
        bytes
    }

    /// Adds a row, and returns whether it was absent.
    pub fn insert(&mut self, number: u32) -> bool {
        self.0.insert(number)
    }

    /// Returns the number of rows.
    pub fn count(&self) -> u32 {
        u32::try_from(self.0.len()).unwrap_or(u32::MAX)
    }
}

/// Returns the part's index in its table and the row's number, given a row id from [`decode_block`].
pub fn split_row_id(id: i64) -> (usize, u32) {
    ((id >> 32) as usize, id as u32)
}

/// Encodes rows as blocks of `part`, and numbers them from `first` on. The numbers must stay below 2^32.
///
/// The column at `player_column` must have the type `Utf8`.
pub fn encode_blocks(part: u64, first: u32, rows: &RecordBatch, player_column: Option<usize>) -> Result<Vec<Block>> {
    let all: Vec<u32> = (0..).take(rows.num_rows()).collect();
    // The first token of a bucket, and the indexes of some of its rows.
    let mut groups: Vec<(u64, Vec<u32>)> = Vec::new();
    if let Some(column) = player_column {
        let players = rows.column(column).as_string::<i32>();
        let mut buckets = vec![Vec::new(); 256];
        for (index, player) in all.into_iter().zip(players) {
            buckets[(Token::of(player.unwrap_or_default()).0 >> 56) as usize].push(index);
        }
        for (bucket, indexes) in (0u64..).zip(buckets) {
            groups.extend(indexes.chunks(BLOCK_ROWS_MAX).map(|chunk| (bucket << 56, chunk.to_vec())));
        }
    } else {
        let mut position = part.wrapping_add(u64::from(first).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        for chunk in all.chunks(BLOCK_ROWS_MAX) {
            position = position.wrapping_add(BUCKET_STRIDE);
            groups.push((position & BUCKET_BITS, chunk.to_vec()));
        }
    }

    let mut blocks = Vec::new();
    while let Some((bucket, indexes)) = groups.pop() {
        let taken = take_record_batch(rows, &UInt32Array::from(indexes.clone())).map_err(Error::Columns)?;
        let block = Block {
            position: bucket | u64::from(first + indexes[0]),
            numbers: indexes.iter().flat_map(|index| (first + index).to_le_bytes()).collect(),
            columns: taken.columns().iter().map(|array| column::encode(array.as_ref())).collect::<Result<_>>()?,
            player_column: player_column.map(|column| column as u32),
        };
        let pieces = block.encoded_len().div_ceil(BLOCK_BYTES_TARGET);
        if pieces > 1 && indexes.len() > 1 {
            groups.extend(indexes.chunks(indexes.len().div_ceil(pieces)).map(|chunk| (bucket, chunk.to_vec())));
        } else {
            blocks.push(block);
        }
    }
    Ok(blocks)
}

/// Decodes the rows of a block that are not `deleted`.
///
/// `columns` are the indexes of the fields of `schema` in the block. The index after the block's last column stands for
/// the row id, an `Int64` that combines `part_index` with the row's number.
pub fn decode_block(
    block: &Block,
    schema: &SchemaRef,
    columns: &[usize],
    part_index: usize,
    deleted: &RowSet,
) -> Result<RecordBatch> {
    let is_live: Vec<bool> = column::integers(&block.numbers).map(|number| !deleted.0.contains(number)).collect();
    let rows = is_live.iter().filter(|is_live| **is_live).count();
    let mut arrays: Vec<ArrayRef> = Vec::with_capacity(columns.len());
    for (field, index) in schema.fields().iter().zip(columns) {
        arrays.push(match block.columns.get(*index) {
            Some(stored) if rows == is_live.len() => column::decode(stored, field.data_type())?,
            Some(stored) => column::decode(&column::filter(stored, &is_live), field.data_type())?,
            None if *index == block.columns.len() => {
                let numbers = column::integers(&block.numbers).zip(&is_live).filter(|(_, is_live)| **is_live);
                let ids = numbers.map(|(number, _)| ((part_index as i64) << 32) | i64::from(number));
                std::sync::Arc::new(Int64Array::from_iter_values(ids))
            }
            None => return Err(Error::row("table block", format!("it has no column {index}"))),
        });
    }
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(schema.clone(), arrays, &options).map_err(Error::Columns)
}

/// Returns the player of each row, or nothing if the table has no player column. A null is the empty id.
pub(crate) fn players(block: &Block) -> impl Iterator<Item = &str> {
    let column = block.player_column.and_then(|index| block.columns.get(index as usize));
    column.into_iter().flat_map(column::values).map(|id| std::str::from_utf8(id).unwrap_or_default())
}

/// The rows of a block that pass a test.
pub(crate) enum Retained {
    All,
    Part(Block),
    Nothing,
}

/// Tests each row of a block by its token and its player.
pub(crate) fn retain(block: &Block, passes: impl Fn(Token, &str) -> bool) -> Retained {
    if block.player_column.is_none() {
        return if passes(Token(block.position & BUCKET_BITS), "") { Retained::All } else { Retained::Nothing };
    }
    let mask: Vec<bool> = players(block).map(|player| passes(Token::of(player), player)).collect();
    if !mask.contains(&false) {
        return Retained::All;
    }
    if !mask.contains(&true) {
        return Retained::Nothing;
    }
    let numbers = column::integers(&block.numbers).zip(&mask).filter(|(_, passes)| **passes);
    Retained::Part(Block {
        position: block.position,
        numbers: numbers.flat_map(|(number, _)| number.to_le_bytes()).collect(),
        columns: block.columns.iter().map(|stored| column::filter(stored, &mask)).collect(),
        player_column: block.player_column,
    })
}
