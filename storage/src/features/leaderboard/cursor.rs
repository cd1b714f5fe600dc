//! The cursor with which a client pages through a period.
//!
//! ```text
//! cursor   hexadecimal text of: leaderboard u64, period u64, the sort key of the page's last entry
//! ```
//!
//! It names no shard and no rank, so it stays valid across splits and after the removal of entries.

use galoo_proto::value::Leaderboard;

use super::entry::SortKey;
use crate::{Error, Result, key::take_u64};

/// A position in one period of a leaderboard.
pub(super) struct Cursor {
    pub(super) period: u64,
    /// The next page has the keys above this one.
    pub(super) after: Vec<u8>,
}

impl Cursor {
    pub(super) fn encode(&self, definition: &Leaderboard) -> String {
        hex::encode([&definition.id.to_be_bytes()[..], &self.period.to_be_bytes()[..], &self.after[..]].concat())
    }

    /// Decodes a cursor. Fails with [`Error::Cursor`] unless it belongs to this leaderboard.
    pub(super) fn decode(text: &str, definition: &Leaderboard) -> Result<Self> {
        let bytes = hex::decode(text).map_err(|_| Error::Cursor)?;
        let mut rest = bytes.as_slice();
        let id = take_u64(&mut rest).ok_or(Error::Cursor)?;
        let period = take_u64(&mut rest).ok_or(Error::Cursor)?;
        if id != definition.id || SortKey::parse(rest, definition).is_err() {
            return Err(Error::Cursor);
        }
        Ok(Self { period, after: rest.to_vec() })
    }
}
