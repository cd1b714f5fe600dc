//! Reads a row file: one player's events in either direction, or all events in file order.

use std::{
    fs::File,
    io,
    ops::{Range, RangeInclusive},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use galoo_proto::{Seq, Token};

use super::{
    Position, RowFile,
    block::Block,
    index::{FOOTER_BYTES, Footer, Key, PAGE_REFERENCES, Reference, References},
};
use crate::{Error, Result, chunk::EventRow, engine::Direction, scan::Effort, segment::failed};

const FIRST: Position = (i64::MIN, Seq(0));
const LAST: Position = (i64::MAX, Seq(u64::MAX));

/// Returns the size and the footer of the row file at `path`, or `None` if it has no valid footer.
pub(super) fn read_footer(path: &Path) -> Option<(u64, Footer)> {
    let file = File::open(path).ok()?;
    let length = file.metadata().ok()?.len();
    let mut bytes = [0; FOOTER_BYTES];
    file.read_exact_at(&mut bytes, length.checked_sub(FOOTER_BYTES as u64)?).ok()?;
    Some((length, Footer::decode(&bytes)?))
}

/// A row file's descriptor and the top of its index. Pages and blocks are cached only by the operating system.
#[derive(Debug)]
pub(crate) struct OpenFile {
    path: PathBuf,
    file: File,
    top: References,
    has_shared_tokens: bool,
}

impl OpenFile {
    pub(super) fn open(RowFile { path, footer, .. }: &RowFile) -> Result<Self> {
        let file = File::open(path).map_err(|source| failed("open", path, source))?;
        let has_shared_tokens = footer.has_shared_tokens;
        let mut open = Self { path: path.clone(), file, top: References::default(), has_shared_tokens };
        open.top = References(open.read(&footer.top, &Effort::unlimited())?);
        Ok(open)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.top.0.len()
    }

    /// Returns a verified part of the file.
    fn read(&self, reference: &Reference, effort: &Effort) -> Result<Vec<u8>> {
        let mut bytes = vec![0; reference.length as usize];
        if effort.may_block() {
            self.file.read_exact_at(&mut bytes, reference.offset).map_err(|source| match source.kind() {
                io::ErrorKind::UnexpectedEof => self.corrupt(reference.offset, "the file is truncated"),
                _ => failed("read", &self.path, source),
            })?;
        } else if !read_cached(&self.file, &mut bytes, reference.offset) {
            return Err(Error::Cancelled);
        }
        if crc32fast::hash(&bytes) != reference.crc {
            return Err(self.corrupt(reference.offset, "checksum mismatch"));
        }
        Ok(bytes)
    }

    fn corrupt(&self, offset: u64, reason: &str) -> Error {
        Error::CorruptFile { subject: "row file", path: self.path.clone(), offset, reason: reason.to_owned() }
    }
}

/// Fills `bytes` from the operating system's page cache. Returns false if that would wait for the disk, or if the file
/// system cannot rule that out.
#[cfg(target_os = "linux")]
fn read_cached(file: &File, bytes: &mut [u8], offset: u64) -> bool {
    let length = bytes.len();
    let buffers = &mut [io::IoSliceMut::new(bytes)];
    rustix::io::preadv2(file, buffers, offset, rustix::io::ReadWriteFlags::NOWAIT) == Ok(length)
}

#[cfg(not(target_os = "linux"))]
fn read_cached(_: &File, _: &mut [u8], _: u64) -> bool {
    false
}

/// Reads the blocks of a file by their number. Holds one page and one block.
struct Blocks {
    file: Arc<OpenFile>,
    page: Option<(usize, References)>,
    block: Block,
    /// The offset of `block`.
    offset: u64,
}

impl Blocks {
    fn new(file: Arc<OpenFile>) -> Self {
        Self { file, page: None, block: Block::default(), offset: 0 }
    }

    /// Returns a page, or `None` after the last one.
    fn page(&mut self, number: usize, effort: &Effort) -> Result<Option<&References>> {
        if self.page.as_ref().is_none_or(|(loaded, _)| *loaded != number) {
            let Some(reference) = self.file.top.get(number) else { return Ok(None) };
            self.page = Some((number, References(self.file.read(&reference, effort)?)));
        }
        Ok(self.page.as_ref().map(|(_, page)| page))
    }

    /// Returns the reference to a block, or `None` after the last one.
    fn reference(&mut self, number: usize, effort: &Effort) -> Result<Option<Reference>> {
        Ok(self.page(number / PAGE_REFERENCES, effort)?.and_then(|page| page.get(number % PAGE_REFERENCES)))
    }

    /// Returns the number of the last block whose first key is not above `key`.
    fn find(&mut self, key: Key, effort: &Effort) -> Result<Option<usize>> {
        let Some(number) = self.file.top.find(key) else { return Ok(None) };
        let index = self.page(number, effort)?.and_then(|page| page.find(key));
        Ok(index.map(|index| number * PAGE_REFERENCES + index))
    }

    /// Decodes the events of `player` in a block, or all of them for `None`.
    fn load(&mut self, reference: &Reference, player: Option<&str>, effort: &Effort) -> Result<()> {
        let encoded = self.file.read(reference, effort)?;
        effort.spend(Block::decompressed_bytes(&encoded).unwrap_or(0))?;
        self.offset = reference.offset;
        self.block.decode(&encoded, player).ok_or_else(|| self.file.corrupt(self.offset, "malformed block"))
    }

    fn event(&self, index: usize) -> Result<EventRow<'_>> {
        self.block.event(index).ok_or_else(|| self.file.corrupt(self.offset, "malformed event"))
    }
}

/// A cursor over one player's events in a range of positions. It reads a block only when [`Self::load`] is called.
pub(crate) struct PlayerCursor<'p> {
    blocks: Blocks,
    player: &'p str,
    positions: RangeInclusive<Position>,
    /// The search keys that bound the blocks to read.
    keys: RangeInclusive<Key>,
    direction: Direction,
    /// The next block that may have events.
    next: Option<(usize, Reference)>,
    /// The indexes of the current block's unread events.
    left: Range<usize>,
}

impl<'p> PlayerCursor<'p> {
    pub(crate) fn open(
        file: Arc<OpenFile>,
        (token, player): (Token, &'p str),
        positions: RangeInclusive<Position>,
        direction: Direction,
        effort: &Effort,
    ) -> Result<Self> {
        // If players share a token, the index locates only the token.
        let (first, last) = if file.has_shared_tokens { (FIRST, LAST) } else { positions.clone().into_inner() };
        let keys = (token, first)..=(token, last);
        let mut blocks = Blocks::new(file);
        let number = match direction {
            Direction::Forward => Some(blocks.find(*keys.start(), effort)?.unwrap_or(0)),
            Direction::Backward => blocks.find(*keys.end(), effort)?,
        };
        let mut cursor = Self { blocks, player, positions, keys, direction, next: None, left: 0..0 };
        cursor.seek(number, effort)?;
        Ok(cursor)
    }

    fn seek(&mut self, number: Option<usize>, effort: &Effort) -> Result<()> {
        let reference = number.map(|number| self.blocks.reference(number, effort)).transpose()?.flatten();
        self.next = number.zip(reference.filter(|reference| reference.first <= *self.keys.end()));
        Ok(())
    }

    /// Returns whether [`Self::load`] may find more events.
    pub(crate) fn has_unread_blocks(&self) -> bool {
        self.next.is_some()
    }

    /// Replaces the unread events with those of the next block, and returns the number of bytes read.
    pub(crate) fn load(&mut self, effort: &Effort) -> Result<usize> {
        self.left = 0..0;
        let Some((number, reference)) = self.next else { return Ok(0) };
        self.blocks.load(&reference, Some(self.player), effort)?;
        let block = &self.blocks.block;
        let start = block.partition_point(|position| position < *self.positions.start());
        self.left = start..block.partition_point(|position| position <= *self.positions.end()).max(start);
        let next = match self.direction {
            Direction::Forward => Some(number + 1),
            Direction::Backward => number.checked_sub(1).filter(|_| reference.first > *self.keys.start()),
        };
        self.seek(next, effort)?;
        Ok(reference.length as usize)
    }

    /// Returns the position of the current block's next event.
    pub(crate) fn peek(&self) -> Option<Position> {
        Self::step(&mut self.left.clone(), self.direction).map(|index| self.blocks.block.position(index))
    }

    /// Removes and returns the current block's next event.
    pub(crate) fn pop(&mut self) -> Result<Option<EventRow<'_>>> {
        Self::step(&mut self.left, self.direction).map(|index| self.blocks.event(index)).transpose()
    }

    fn step(left: &mut Range<usize>, direction: Direction) -> Option<usize> {
        if direction == Direction::Forward { left.next() } else { left.next_back() }
    }
}

/// A cursor over all events of a file, in file order.
pub(crate) struct FileScan {
    blocks: Blocks,
    next_block: usize,
    /// The current event's index in its block, and its token.
    index: usize,
    token: Token,
}

impl FileScan {
    /// Opens a cursor at the first event. Returns `None` if the file has no events.
    pub(crate) fn open(file: &RowFile) -> Result<Option<Self>> {
        let blocks = Blocks::new(Arc::new(OpenFile::open(file)?));
        let mut scan = Self { blocks, next_block: 0, index: 0, token: Token(0) };
        Ok(scan.advance()?.then_some(scan))
    }

    /// Moves to the next event. Returns false at the end.
    pub(crate) fn advance(&mut self) -> Result<bool> {
        self.index += 1;
        while self.index >= self.blocks.block.len() {
            let effort = &Effort::unlimited();
            let Some(reference) = self.blocks.reference(self.next_block, effort)? else { return Ok(false) };
            self.blocks.load(&reference, None, effort)?;
            self.next_block += 1;
            self.index = 0;
        }
        let block = &self.blocks.block;
        if self.index == 0 || block.player(self.index) != block.player(self.index - 1) {
            self.token = Token::of(self.event()?.player);
        }
        Ok(true)
    }

    /// Returns the current event's token.
    pub(crate) fn token(&self) -> Token {
        self.token
    }

    /// Returns whether the current event sorts before that of `other`.
    pub(crate) fn precedes(&self, other: &Self) -> bool {
        // Most comparisons end at the token, which is at hand.
        self.token < other.token || self.token == other.token && self.order() < other.order()
    }

    fn order(&self) -> (&[u8], Position) {
        (self.blocks.block.player(self.index), self.blocks.block.position(self.index))
    }

    pub(crate) fn event(&self) -> Result<EventRow<'_>> {
        self.blocks.event(self.index)
    }
}
