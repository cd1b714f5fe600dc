//! The blocks of a row file: encodes sorted events, and decodes all of them or those of one player.
//!
//! ```text
//! block   decompressed length u32 (little-endian) | LZ4 of (base | group*)
//! base    event time | seq | ingest HLC of the block's first event
//! group   player length | player | length of the events | event*
//! event   event time | seq | ingest HLC | type length | properties length | type | properties (JSON)
//! ```
//!
//! Integers are LEB128. An event's time, seq and HLC are zigzag-encoded differences from the previous event of its
//! group, or from the base. A read can therefore skip other players' groups without decoding them.

use std::ops::Range;

use galoo_proto::{Hlc, Seq};
use prost::encoding::{decode_varint, encode_varint};

use super::Position;
use crate::chunk::EventRow;

/// An event's time, sequence number and ingest HLC.
type Numbers = [u64; 3];

fn numbers(event: &EventRow<'_>) -> Numbers {
    [event.time_ms.cast_unsigned(), event.seq.0, event.ingest.0]
}

/// Collects the events of one block.
#[derive(Default)]
pub(crate) struct BlockWriter {
    /// The base and the complete groups.
    bytes: Vec<u8>,
    base: Numbers,
    /// The player, the encoded events and the last event of the current group.
    player: String,
    group: Vec<u8>,
    previous: Numbers,
    compressed: Vec<u8>,
}

impl BlockWriter {
    /// Returns the approximate size before compression, in bytes. It is 0 only if the block has no events.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() + self.group.len()
    }

    pub(crate) fn push(&mut self, event: &EventRow<'_>) {
        let numbers = numbers(event);
        if self.bytes.is_empty() {
            self.base = numbers;
            numbers.into_iter().for_each(|number| encode_varint(number, &mut self.bytes));
        }
        if self.group.is_empty() || self.player != event.player {
            self.end_group();
            event.player.clone_into(&mut self.player);
            self.previous = self.base;
        }

        for (number, previous) in numbers.into_iter().zip(self.previous) {
            let difference = number.wrapping_sub(previous).cast_signed();
            encode_varint(((difference << 1) ^ (difference >> 63)).cast_unsigned(), &mut self.group);
        }
        self.previous = numbers;
        encode_varint(event.event_type.len() as u64, &mut self.group);
        encode_varint(event.properties.len() as u64, &mut self.group);
        self.group.extend_from_slice(event.event_type.as_bytes());
        self.group.extend_from_slice(event.properties.as_bytes());
    }

    fn end_group(&mut self) {
        if !self.group.is_empty() {
            encode_varint(self.player.len() as u64, &mut self.bytes);
            self.bytes.extend_from_slice(self.player.as_bytes());
            encode_varint(self.group.len() as u64, &mut self.bytes);
            self.bytes.append(&mut self.group);
        }
    }

    /// Returns the encoded block, and starts an empty one.
    pub(crate) fn finish(&mut self) -> &[u8] {
        self.end_group();
        let length = u32::try_from(self.bytes.len()).expect("a block ends with its first large event");
        let bytes_max = 4 + lz4_flex::block::get_maximum_output_size(self.bytes.len());
        self.compressed.resize(self.compressed.len().max(bytes_max), 0);
        self.compressed[..4].copy_from_slice(&length.to_le_bytes());
        let compressed = lz4_flex::block::compress_into(&self.bytes, &mut self.compressed[4..]);
        self.bytes.clear();
        &self.compressed[..4 + compressed.expect("the buffer has the maximum size")]
    }
}

/// A decoded event. Its ranges locate its strings in the block.
struct Entry {
    numbers: Numbers,
    player: Range<usize>,
    /// The type, followed by the properties.
    texts: Range<usize>,
    type_bytes: usize,
}

/// A decompressed block. Its buffers are reused for the next one.
#[derive(Default)]
pub(crate) struct Block {
    bytes: Vec<u8>,
    entries: Vec<Entry>,
}

impl Block {
    /// Returns the decompressed size of an encoded block.
    pub(super) fn decompressed_bytes(encoded: &[u8]) -> Option<usize> {
        usize::try_from(u32::from_le_bytes(*encoded.first_chunk()?)).ok()
    }

    /// Decodes the events of `player`, or all of them for `None`. Returns `None` if the block is malformed.
    pub(crate) fn decode(&mut self, encoded: &[u8], player: Option<&str>) -> Option<()> {
        self.entries.clear();
        let length = Self::decompressed_bytes(encoded)?;
        self.bytes.resize(length, 0);
        (lz4_flex::block::decompress_into(&encoded[4..], &mut self.bytes).ok()? == length).then_some(())?;

        let mut rest = self.bytes.as_slice();
        let base = [number(&mut rest)?, number(&mut rest)?, number(&mut rest)?];
        while !rest.is_empty() {
            let name_bytes = size(&mut rest)?;
            let name_start = length - rest.len();
            let name = rest.split_off(..name_bytes)?;
            let group_bytes = size(&mut rest)?;
            let mut group = rest.split_off(..group_bytes)?;
            if player.is_some_and(|player| player.as_bytes() != name) {
                continue;
            }

            let group_end = length - rest.len();
            let mut numbers = base;
            while !group.is_empty() {
                for previous in &mut numbers {
                    let zigzag = number(&mut group)?;
                    *previous = previous.wrapping_add((zigzag >> 1) ^ (zigzag & 1).wrapping_neg());
                }
                let type_bytes = size(&mut group)?;
                let texts_bytes = type_bytes.checked_add(size(&mut group)?)?;
                let start = group_end - group.len();
                group.split_off(..texts_bytes)?;
                let player = name_start..name_start + name_bytes;
                self.entries.push(Entry { numbers, player, texts: start..start + texts_bytes, type_bytes });
            }
        }
        Some(())
    }

    /// Returns the number of decoded events.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the number of leading events whose position `is_before` accepts. They must be of one player.
    pub(super) fn partition_point(&self, is_before: impl Fn(Position) -> bool) -> usize {
        self.entries.partition_point(|entry| is_before(entry.position()))
    }

    pub(super) fn position(&self, index: usize) -> Position {
        self.entries[index].position()
    }

    pub(super) fn player(&self, index: usize) -> &[u8] {
        &self.bytes[self.entries[index].player.clone()]
    }

    /// Returns a decoded event, or `None` if its strings are malformed.
    pub(crate) fn event(&self, index: usize) -> Option<EventRow<'_>> {
        let entry = &self.entries[index];
        let player = str::from_utf8(self.player(index)).ok()?;
        let texts = str::from_utf8(&self.bytes[entry.texts.clone()]).ok()?;
        let (event_type, properties) = texts.split_at_checked(entry.type_bytes)?;
        let (time_ms, seq) = entry.position();
        Some(EventRow { player, time_ms, seq, ingest: Hlc(entry.numbers[2]), event_type, properties })
    }
}

impl Entry {
    fn position(&self) -> Position {
        (self.numbers[0].cast_signed(), Seq(self.numbers[1]))
    }
}

fn number(rest: &mut &[u8]) -> Option<u64> {
    decode_varint(rest).ok()
}

fn size(rest: &mut &[u8]) -> Option<usize> {
    usize::try_from(number(rest)?).ok()
}
