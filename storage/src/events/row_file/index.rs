//! The references and the footer of a row file. [`super`] documents their layout.

use bytes::{Buf, BufMut};
use galoo_proto::{Hlc, Seq, Token, TokenRange};

use super::{Position, Visibility};

/// The format version. A file of any other version is deleted and rebuilt.
const VERSION: u32 = 1;
/// The number of references in a full page, which is a little less than 2 KiB.
pub(super) const PAGE_REFERENCES: usize = 48;
pub(super) const REFERENCE_BYTES: usize = 40;
pub(super) const FOOTER_BYTES: usize = 11 * 8 + REFERENCE_BYTES + 8;

/// An event's search key. Keys ascend within a file, unless players share a token.
pub(super) type Key = (Token, Position);

/// The location, the checksum and the first key of a block, a page or the top.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reference {
    pub(super) first: Key,
    pub(super) offset: u64,
    pub(super) length: u32,
    pub(super) crc: u32,
}

impl Reference {
    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        let (token, (time_ms, seq)) = self.first;
        [token.0, time_ms.cast_unsigned(), seq.0, self.offset].into_iter().for_each(|number| bytes.put_u64(number));
        bytes.put_u32(self.length);
        bytes.put_u32(self.crc);
    }

    fn decode(bytes: &[u8; REFERENCE_BYTES]) -> Self {
        let mut rest = bytes.as_slice();
        let first = (Token(rest.get_u64()), (rest.get_i64(), Seq(rest.get_u64())));
        Self { first, offset: rest.get_u64(), length: rest.get_u32(), crc: rest.get_u32() }
    }
}

/// A page or the top, in its encoded form.
#[derive(Debug, Default)]
pub(super) struct References(pub(super) Vec<u8>);

impl References {
    pub(super) fn get(&self, index: usize) -> Option<Reference> {
        self.0.as_chunks().0.get(index).map(Reference::decode)
    }

    /// Returns the index of the last reference whose first key is not above `key`.
    pub(super) fn find(&self, key: Key) -> Option<usize> {
        self.0.as_chunks().0.partition_point(|bytes| Reference::decode(bytes).first <= key).checked_sub(1)
    }
}

/// The description of a row file's contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Footer {
    pub(super) first_seq: u64,
    pub(super) last_seq: u64,
    pub(super) events: u64,
    pub(super) time_min_ms: i64,
    pub(super) time_max_ms: i64,
    /// The latest commit HLC of the events, by which files are evicted.
    pub(super) ingest_max: Hlc,
    pub(super) visibility: Visibility,
    /// Whether two players have the same token, so that keys do not ascend within that token.
    pub(super) has_shared_tokens: bool,
    pub(super) top: Reference,
}

impl Footer {
    pub(super) fn encode(&self) -> Vec<u8> {
        let Visibility { from_ms, tokens, erased } = self.visibility;
        let numbers = [
            self.first_seq,
            self.last_seq,
            self.events,
            self.time_min_ms.cast_unsigned(),
            self.time_max_ms.cast_unsigned(),
            self.ingest_max.0,
            from_ms.cast_unsigned(),
            tokens.start,
            tokens.end,
            erased.0,
            self.has_shared_tokens.into(),
        ];
        let mut bytes = Vec::with_capacity(FOOTER_BYTES);
        numbers.into_iter().for_each(|number| bytes.put_u64(number));
        self.top.encode(&mut bytes);
        bytes.put_u32(VERSION);
        bytes.put_u32(crc32fast::hash(&bytes));
        bytes
    }

    /// Returns `None` if the footer is corrupt or has another version.
    pub(super) fn decode(bytes: &[u8; FOOTER_BYTES]) -> Option<Self> {
        let (mut rest, crc) = bytes.split_last_chunk()?;
        (crc32fast::hash(rest) == u32::from_be_bytes(*crc) && rest.ends_with(&VERSION.to_be_bytes())).then_some(())?;
        Some(Self {
            first_seq: rest.get_u64(),
            last_seq: rest.get_u64(),
            events: rest.get_u64(),
            time_min_ms: rest.get_i64(),
            time_max_ms: rest.get_i64(),
            ingest_max: Hlc(rest.get_u64()),
            visibility: Visibility {
                from_ms: rest.get_i64(),
                tokens: TokenRange { start: rest.get_u64(), end: rest.get_u64() },
                erased: Hlc(rest.get_u64()),
            },
            has_shared_tokens: rest.get_u64() != 0,
            top: Reference::decode(rest.first_chunk()?),
        })
    }
}
