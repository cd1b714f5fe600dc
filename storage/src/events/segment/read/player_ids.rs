//! Decodes the player column one run of equal ids at a time.
//!
//! A segment stores each player's events together. Parquet's reader does not know that: for every row of a
//! `DELTA_BYTE_ARRAY` page, it rebuilds, copies and validates the id, which takes longer than any other fixed column.

use std::{collections::VecDeque, ops::Range, sync::Arc};

use arrow::array::{StringViewArray, StringViewBuilder, UInt32Array};
use bytes::Bytes;
use parquet::{
    arrow::arrow_reader::RowSelection,
    basic::Encoding,
    column::page::{Page, PageReader},
    data_type::Int32Type,
    encodings::{
        decoding::{Decoder, DeltaBitPackDecoder},
        rle::RleDecoder,
    },
    file::{metadata::ParquetMetaData, serialized_reader::SerializedPageReader},
};

use super::SegmentFile;
use crate::{
    Error, Result,
    scan::ReadStats,
    segment::{blocks::Blocks, names},
};

fn malformed() -> Error {
    Error::row("segment", "a page of player ids is malformed")
}

/// Consecutive rows with one id.
struct Run {
    /// The row after the last one, counted from the start of the file.
    end_row: usize,
    /// The id's position in the text of the page.
    id: Range<usize>,
}

/// A decoded page.
#[derive(Default)]
struct Runs {
    text: String,
    runs: VecDeque<Run>,
}

impl Runs {
    fn decode(page: &Page, first_row: usize, dictionary: &[Bytes]) -> Result<Self> {
        let bytes = page.buffer();
        let rows = page.num_values() as usize;
        let mut text: Vec<u8> = Vec::new();
        let mut runs: VecDeque<Run> = VecDeque::new();
        let mut end_row = first_row;
        let mut push = |id: &[u8], count: usize| {
            end_row += count;
            runs.push_back(Run { end_row, id: text.len()..text.len() + id.len() });
            text.extend_from_slice(id);
        };
        match page.encoding() {
            Encoding::PLAIN => plain_values(page)?.chunk_by(|a, b| a == b).for_each(|run| push(&run[0], run.len())),
            Encoding::RLE_DICTIONARY | Encoding::PLAIN_DICTIONARY => {
                let mut decoder = RleDecoder::new(*bytes.first().ok_or_else(malformed)?);
                decoder.set_data(bytes.slice(1..))?;
                let mut keys = vec![0_i32; rows];
                if decoder.get_batch(&mut keys)? != rows {
                    return Err(malformed());
                }
                for run in keys.chunk_by(|a, b| a == b) {
                    let id: &Bytes = dictionary.get(run[0] as usize).ok_or_else(malformed)?;
                    push(id, run.len());
                }
            }
            // Each value is a prefix of the previous one and a suffix. The page has the lengths of the prefixes, those
            // of the suffixes, and then the suffixes.
            Encoding::DELTA_BYTE_ARRAY => {
                let (prefixes, rest) = lengths(bytes, rows)?;
                let (suffixes, rest) = lengths(&rest, rows)?;
                let mut unread: &[u8] = &rest;
                let mut id: Vec<u8> = Vec::new();
                let mut row = 0;
                while row < rows {
                    let (suffix, after) = unread.split_at_checked(suffixes[row] as usize).ok_or_else(malformed)?;
                    unread = after;
                    id.truncate(prefixes[row] as usize);
                    id.extend_from_slice(suffix);
                    let later = prefixes[row + 1..].iter().zip(&suffixes[row + 1..]);
                    let repeats = later.take_while(|&(&prefix, &suffix)| prefix as usize == id.len() && suffix == 0);
                    let count = 1 + repeats.count();
                    push(&id, count);
                    row += count;
                }
            }
            other => return Err(Error::row("segment", format!("player ids have the encoding {other:?}"))),
        }
        Ok(Self { text: String::from_utf8(text).map_err(|_| malformed())?, runs })
    }
}

/// Decodes a page in which each value follows its length.
fn plain_values(page: &Page) -> Result<Vec<Bytes>> {
    let mut unread: &[u8] = page.buffer();
    let mut values = Vec::new();
    for _ in 0..page.num_values() {
        let (length, rest) = unread.split_first_chunk::<4>().ok_or_else(malformed)?;
        let (value, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize).ok_or_else(malformed)?;
        values.push(page.buffer().slice_ref(value));
        unread = rest;
    }
    Ok(values)
}

/// Decodes `count` delta-encoded integers, and also returns the bytes after them.
fn lengths(bytes: &Bytes, count: usize) -> Result<(Vec<i32>, Bytes)> {
    let mut decoder = DeltaBitPackDecoder::<Int32Type>::new();
    decoder.set_data(bytes.clone(), count)?;
    let mut values = vec![0_i32; count];
    if decoder.get(&mut values)? != count || decoder.get_offset() > bytes.len() {
        return Err(malformed());
    }
    Ok((values, bytes.slice(decoder.get_offset()..)))
}

/// A reader of the player ids of a selection of rows.
pub(super) struct PlayerIds {
    blocks: Arc<Blocks>,
    metadata: Arc<ParquetMetaData>,
    column: usize,
    /// The selected rows that have not been read.
    unread: VecDeque<Range<usize>>,
    next_group: usize,
    /// The remaining pages of the current row group.
    pages: Option<SerializedPageReader<Blocks>>,
    /// The first row of the next page.
    next_row: usize,
    dictionary: Vec<Bytes>,
    page: Runs,
}

impl PlayerIds {
    /// Returns `None` unless the file has a player column without definition levels.
    pub(super) fn open(file: &SegmentFile, selection: &RowSelection, reads: Option<&Arc<ReadStats>>) -> Option<Self> {
        let column = file.schema().index_of(names::PLAYER_ID).ok()?;
        let metadata = file.metadata.metadata().clone();
        if metadata.file_metadata().schema_descr().column(column).max_def_level() > 0 {
            return None;
        }
        let mut unread = VecDeque::new();
        let mut row = 0;
        for part in selection.iter() {
            if !part.skip && part.row_count > 0 {
                unread.push_back(row..row + part.row_count);
            }
            row += part.row_count;
        }
        Some(Self {
            blocks: Arc::new(file.blocks.counting(reads)),
            metadata,
            column,
            unread,
            next_group: 0,
            pages: None,
            next_row: 0,
            dictionary: Vec::new(),
            page: Runs::default(),
        })
    }

    /// Reads the next `count` selected rows. Returns an id for each run of them, and each row's index into those.
    pub(super) fn read(&mut self, count: usize) -> Result<(StringViewArray, UInt32Array)> {
        let mut ids = StringViewBuilder::new();
        let mut indexes: Vec<u32> = Vec::with_capacity(count);
        let mut next_index = 0;
        while indexes.len() < count {
            let rows = self.unread.front().cloned().ok_or_else(malformed)?;
            let Some(run) = self.page.runs.front() else {
                self.page = self.page_with(rows.start)?;
                continue;
            };
            if run.end_row <= rows.start {
                self.page.runs.pop_front();
                continue;
            }
            let taken = (run.end_row.min(rows.end) - rows.start).min(count - indexes.len());
            ids.append_value(self.page.text.get(run.id.clone()).ok_or_else(malformed)?);
            indexes.resize(indexes.len() + taken, next_index);
            next_index += 1;
            if taken == rows.len() {
                self.unread.pop_front();
            } else {
                self.unread[0].start += taken;
            }
        }
        Ok((ids.finish(), UInt32Array::from(indexes)))
    }

    /// Skips to the page that has `row`, and decodes it.
    fn page_with(&mut self, row: usize) -> Result<Runs> {
        loop {
            let Some(pages) = &mut self.pages else {
                self.enter_next_group(row)?;
                continue;
            };
            let Some(next) = pages.peek_next_page()? else {
                self.pages = None;
                continue;
            };
            if next.is_dict {
                self.dictionary = plain_values(&pages.get_next_page()?.ok_or_else(malformed)?)?;
                continue;
            }
            let first_row = self.next_row;
            self.next_row += next.num_rows.or(next.num_levels).ok_or_else(malformed)?;
            if row < self.next_row {
                return Runs::decode(&pages.get_next_page()?.ok_or_else(malformed)?, first_row, &self.dictionary);
            }
            pages.skip_next_page()?;
        }
    }

    /// Opens the pages of the next row group, or skips the group if it ends before `row`.
    fn enter_next_group(&mut self, row: usize) -> Result<()> {
        let index = self.next_group;
        self.next_group += 1;
        let group = self.metadata.row_groups().get(index).ok_or_else(malformed)?;
        let rows = usize::try_from(group.num_rows()).map_err(|_| malformed())?;
        if self.next_row + rows <= row {
            self.next_row += rows;
            return Ok(());
        }
        let offsets = self.metadata.offset_index().and_then(|groups| groups.get(index)?.get(self.column));
        let locations = offsets.map(|offsets| offsets.page_locations().clone());
        self.pages = Some(SerializedPageReader::new(self.blocks.clone(), group.column(self.column), rows, locations)?);
        Ok(())
    }
}
