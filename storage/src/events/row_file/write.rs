//! Writes a row file from sorted events, one block at a time.

use std::{
    fs::{self, File},
    io::{BufWriter, Write},
    ops::RangeInclusive,
    path::{Path, PathBuf},
};

use galoo_proto::{Hlc, Seq, Token};

use super::{
    RowFile, Visibility,
    block::BlockWriter,
    index::{Footer, Key, PAGE_REFERENCES, REFERENCE_BYTES, Reference},
};
use crate::{Result, chunk::EventRow, segment::failed};

/// The size before compression at which a block ends, in bytes. Most of a block belongs to other players, so twice the
/// size would almost double the cost of a read to save 8% of space.
const BLOCK_BYTES: usize = 4 << 10;
const BUFFER_BYTES: usize = 256 << 10;
const NO_KEY: Key = (Token(0), (0, Seq(0)));

/// The file, and the number of bytes written to it.
struct Output {
    path: PathBuf,
    file: BufWriter<File>,
    offset: u64,
}

impl Output {
    /// Appends a part whose first key is `first`.
    fn write(&mut self, first: Key, bytes: &[u8]) -> Result<Reference> {
        self.file.write_all(bytes).map_err(|source| failed("write", &self.path, source))?;
        let length = u32::try_from(bytes.len()).expect("a part of a row file is far smaller than 4 GiB");
        let reference = Reference { first, offset: self.offset, length, crc: crc32fast::hash(bytes) };
        self.offset += u64::from(length);
        Ok(reference)
    }
}

/// Writes events in the order (token, player, event time, seq). Holds one block and the top in memory.
pub(crate) struct RowWriter {
    id: u64,
    output: Output,
    block: BlockWriter,
    block_first: Key,
    page: Vec<u8>,
    page_first: Key,
    top: Vec<u8>,
    /// The last event's key and player.
    last: Key,
    last_player: String,
    footer: Footer,
}

impl RowWriter {
    pub(super) fn create(id: u64, path: &Path, visibility: Visibility) -> Result<Self> {
        let dir = path.parent().unwrap_or(Path::new("."));
        fs::create_dir_all(dir).map_err(|source| failed("create", dir, source))?;
        let file = File::create_new(path).map_err(|source| failed("create", path, source))?;
        let footer = Footer {
            first_seq: 0,
            last_seq: 0,
            events: 0,
            time_min_ms: i64::MAX,
            time_max_ms: i64::MIN,
            ingest_max: Hlc(0),
            visibility,
            has_shared_tokens: false,
            top: Reference { first: NO_KEY, offset: 0, length: 0, crc: 0 },
        };
        Ok(Self {
            id,
            output: Output { path: path.to_owned(), file: BufWriter::with_capacity(BUFFER_BYTES, file), offset: 0 },
            block: BlockWriter::default(),
            block_first: NO_KEY,
            page: Vec::new(),
            page_first: NO_KEY,
            top: Vec::new(),
            last: NO_KEY,
            last_player: String::new(),
            footer,
        })
    }

    /// Adds the next event in sort order. `token` is its player's token.
    pub(crate) fn push(&mut self, token: Token, event: &EventRow<'_>) -> Result<()> {
        let position = (event.time_ms, event.seq);
        let footer = &mut self.footer;
        let (last_token, last_position) = self.last;
        let is_ordered = (last_token, self.last_player.as_str(), last_position) < (token, event.player, position);
        assert!(footer.events == 0 || is_ordered, "INV-S8: event {} follows {}", event.seq, last_position.1);
        if self.last_player != event.player {
            footer.has_shared_tokens |= footer.events > 0 && last_token == token;
            event.player.clone_into(&mut self.last_player);
        }
        self.last = (token, position);
        footer.events += 1;
        footer.time_min_ms = footer.time_min_ms.min(event.time_ms);
        footer.time_max_ms = footer.time_max_ms.max(event.time_ms);
        footer.ingest_max = footer.ingest_max.max(event.ingest);

        if self.block.len() == 0 {
            self.block_first = self.last;
        }
        self.block.push(event);
        if self.block.len() >= BLOCK_BYTES { self.end_block() } else { Ok(()) }
    }

    fn end_block(&mut self) -> Result<()> {
        if self.page.is_empty() {
            self.page_first = self.block_first;
        }
        self.output.write(self.block_first, self.block.finish())?.encode(&mut self.page);
        if self.page.len() == PAGE_REFERENCES * REFERENCE_BYTES { self.end_page() } else { Ok(()) }
    }

    fn end_page(&mut self) -> Result<()> {
        self.output.write(self.page_first, &self.page)?.encode(&mut self.top);
        self.page.clear();
        Ok(())
    }

    /// Completes the file, which covers `seqs`. Does not sync it.
    pub(crate) fn finish(mut self, seqs: RangeInclusive<u64>) -> Result<RowFile> {
        if self.block.len() > 0 {
            self.end_block()?;
        }
        if !self.page.is_empty() {
            self.end_page()?;
        }
        let top = self.output.write(NO_KEY, &self.top)?;
        let footer = Footer { first_seq: *seqs.start(), last_seq: *seqs.end(), top, ..self.footer };
        self.output.write(NO_KEY, &footer.encode())?;
        let Output { path, mut file, offset } = self.output;
        file.flush().map_err(|source| failed("write", &path, source))?;
        Ok(RowFile::new(self.id, path, offset, footer))
    }
}
