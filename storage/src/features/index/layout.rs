//! The rows of indexes. [`crate::key`] defines the notation, and [`super::values`] the encoding of `values`.
//!
//! ```text
//! meta        0x12                                                           -> IndexStates
//! producers   0x30 index u64, values, player text, qualifier text, token u64 -> expires u64           (entry)
//!             0x31 index u64, token u64, player text, qualifier text         -> expires u64, values   (origin)
//!             0x32 index u64, token of the claim u64, values                 -> version u64, owner    (claim)
//!             0x33 index u64, token u64, player text, values                 -> is unclaimed u8       (pending claim)
//! ```
//!
//! The qualifier is empty unless the index has an entry per cell. An *origin* leads from a row to its entry, even after
//! its cells have expired. Entries end with their token, so that a split can assign them without decoding their values.

use std::ops::Range;

use galoo_proto::{
    Hlc, Keyspace, Token,
    index::{Claim, Location},
};

use super::claims::row_id;
use crate::{
    Error, Result,
    key::{RowKind, prefix_range, push_text, take_text, take_u64},
};

/// The tag of the states in the meta column family.
pub(crate) const STATES: u8 = 0x12;
/// The length of the keyspace, the tag and the index id.
pub(crate) const PREFIX_BYTES: usize = 17;

/// The key of a shard's `IndexStates`.
pub(crate) fn states_key(keyspace: Keyspace) -> Vec<u8> {
    [keyspace.0.to_be_bytes().as_slice(), &[STATES]].concat()
}

/// The content of an origin row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) expires: Hlc,
    pub(crate) values: Vec<u8>,
}

impl Origin {
    pub(crate) fn encode(&self) -> Vec<u8> {
        [self.expires.0.to_be_bytes().as_slice(), &self.values].concat()
    }

    pub(crate) fn decode(row: &[u8]) -> Result<Self> {
        Ok(Self { expires: expiry_of(row)?, values: row[8..].to_vec() })
    }
}

/// Returns the expiry time in an entry or an origin row.
pub(crate) fn expiry_of(mut row: &[u8]) -> Result<Hlc> {
    take_u64(&mut row).map(Hlc).ok_or_else(|| Error::row("index entry", "too short"))
}

/// The content of a claim row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ownership {
    /// The HLC of the transaction that made the claim.
    pub version: Hlc,
    /// The player who may hold the value.
    pub owner: String,
}

impl Ownership {
    pub(crate) fn encode(&self) -> Vec<u8> {
        [self.version.0.to_be_bytes().as_slice(), self.owner.as_bytes()].concat()
    }

    pub(crate) fn decode(mut row: &[u8]) -> Result<Self> {
        let version = take_u64(&mut row).ok_or_else(|| Error::row("claim", "too short"))?;
        let owner = std::str::from_utf8(row).map_err(|error| Error::row("claim", error))?;
        Ok(Self { version: Hlc(version), owner: owner.to_owned() })
    }
}

/// Builds the keys of one index in one shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keys {
    pub(crate) keyspace: Keyspace,
    pub(crate) id: u64,
}

impl Keys {
    /// Returns the common prefix of the rows of a kind, followed by `suffix`.
    pub(crate) fn key(self, kind: RowKind, suffix: &[u8]) -> Vec<u8> {
        let mut key = Vec::with_capacity(PREFIX_BYTES + suffix.len() + 48);
        key.extend_from_slice(&self.keyspace.0.to_be_bytes());
        key.push(kind.into());
        key.extend_from_slice(&self.id.to_be_bytes());
        key.extend_from_slice(suffix);
        key
    }

    /// The range of all rows of a kind.
    pub(crate) fn all(self, kind: RowKind) -> Range<Vec<u8>> {
        prefix_range(self.key(kind, &[]))
    }

    /// Returns the prefix of a player's origins or pending claims.
    pub(crate) fn of_player(self, kind: RowKind, player: &str) -> Vec<u8> {
        let mut key = self.key(kind, &Token::of(player).0.to_be_bytes());
        push_text(&mut key, player.as_bytes());
        key
    }

    /// Returns the prefix of a player's entries with `values`.
    pub(crate) fn holdings(self, values: &[u8], player: &str) -> Vec<u8> {
        let mut key = self.key(RowKind::IndexEntry, values);
        push_text(&mut key, player.as_bytes());
        key
    }

    pub(crate) fn entry(self, values: &[u8], player: &str, qualifier: &str) -> Vec<u8> {
        let mut key = self.holdings(values, player);
        push_text(&mut key, qualifier.as_bytes());
        key.extend_from_slice(&Token::of(player).0.to_be_bytes());
        key
    }

    pub(crate) fn origin(self, player: &str, qualifier: &str) -> Vec<u8> {
        let mut key = self.of_player(RowKind::IndexOrigin, player);
        push_text(&mut key, qualifier.as_bytes());
        key
    }

    pub(crate) fn claim(self, values: &[u8]) -> Vec<u8> {
        let mut key = self.key(RowKind::Claim, &Token::of(&row_id(self.id, values)).0.to_be_bytes());
        key.extend_from_slice(values);
        key
    }

    pub(crate) fn pending(self, player: &str, values: &[u8]) -> Vec<u8> {
        let mut key = self.of_player(RowKind::PendingClaim, player);
        key.extend_from_slice(values);
        key
    }
}

/// Decodes a player and a qualifier from the start of `rest`.
pub(crate) fn take_location(mut rest: &[u8]) -> Result<Location> {
    let location = take_text(&mut rest).and_then(|player| Some((player, take_text(&mut rest)?)));
    let (player_id, qualifier) = location.ok_or_else(|| Error::row("index key", "malformed"))?;
    Ok(Location { player_id, qualifier })
}

/// Decodes the key of an origin row.
pub(crate) fn parse_origin(key: &[u8]) -> Result<Location> {
    take_location(key.get(PREFIX_BYTES + 8..).unwrap_or_default())
}

/// Decodes the key of a pending claim of the index `id` as a claim for its player.
pub(crate) fn parse_pending(id: u64, key: &[u8]) -> Result<Claim> {
    let mut rest = key.get(PREFIX_BYTES + 8..).unwrap_or_default();
    let owner = take_text(&mut rest).ok_or_else(|| Error::row("pending claim", "malformed"))?;
    Ok(Claim { index: id, values: rest.to_vec(), owner, ..Claim::default() })
}
