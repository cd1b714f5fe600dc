//! One key in a [`Context`](super::Context): how its state derives from stored cells, and the mutations that store it.
//!
//! The cells of a public family decide what a string or hash contains, not the header, because gRPC and SQL clients
//! change them too. A public family that has cells but no live header is a hash.

use galoo_proto::{
    Hlc,
    limits::TTL_MS_MAX,
    overflow::{family_of, is_family},
    value::{Cell, Mutation, Null, mutation},
};
use xxhash_rust::xxh3::Xxh3;

use super::{
    Kind,
    headers::{COUNT_BYTES, OVERFLOW_HEADERS},
    layout::{self, HEADERS, Header, Location, VALUE},
    overflow::MARKER,
    overlay::{Change, Changes, Overlay, Source},
};
use crate::reply::Error;

/// An upper bound of the encoded size of a header's mutation, without the key, and of deleting both families.
const HEADER_BYTES: usize = 320;
/// An upper bound of the encoded size of deleting an overflow family, and of its size in the header.
const OVERFLOW_BYTES: usize = 96;

/// The most fields of a public hash that a fingerprint reads.
const WATCHED_FIELDS_MAX: usize = 128;

/// One of the families of a key.
#[derive(Clone, Copy)]
pub(super) enum Layer {
    /// The public or private family that stores a key of this type.
    Ordinary(Kind),
    Overflow,
}

pub(super) struct Entry {
    qualifier: String,
    /// The version of the stored header, or 0 if there is none.
    stored_version: u64,
    /// Whether the header is [in the overflow family](super::headers), or will be if it is not stored yet.
    pub is_header_in_overflow: bool,
    /// Whether the stored header belongs to a key that has expired or has lost its cells.
    pub is_stale: bool,
    /// `None` if the key does not exist.
    pub header: Option<Header>,
    /// Whether the key was a stream in the snapshot.
    pub was_stream: bool,
    pub public: Option<Overlay>,
    pub private: Overlay,
    /// `None` until the key is found to have an overflow family, or gets one.
    pub overflow: Option<Box<Overlay>>,
    /// The number of the last command that changed the key, or 0. Only changed keys are committed.
    pub changed_by: u64,
}

impl Entry {
    /// Reads a key. The deletion of an expired key is recorded, but committed only if a command then changes the key.
    pub fn load(source: &mut Source, database: u8, key: &[u8], now_ms: u64) -> Result<Self, Error> {
        let Location { player, header: qualifier, public } = Location::of(database, key)?;
        let (cell, is_header_in_overflow) = source.header(&player, &qualifier)?.unzip();
        let mut entry = Self {
            qualifier,
            stored_version: cell.as_ref().map_or(0, |cell| cell.version),
            is_header_in_overflow: is_header_in_overflow.unwrap_or(false),
            is_stale: false,
            was_stream: false,
            header: cell.as_ref().map(Header::of).transpose()?,
            public: public.map(|family| Overlay::new(player.clone(), family)),
            private: Overlay::new(player, layout::private_family(database, key)),
            overflow: None,
            changed_by: 0,
        };
        if let Some(header) = entry.header.clone().filter(|header| header.overflow_bytes.is_some()) {
            // Without the marker, a rollback has restored only the part of the key that has history.
            let is_complete = entry.layer(Layer::Overflow).get(source, MARKER)?.is_some();
            if !is_complete || header.is_expired(now_ms) {
                entry.layer(Layer::Overflow).changes = Changes::cleared();
                if entry.is_public(header.kind()) {
                    entry.header = Some(header.without_overflow());
                } else {
                    entry.header = None;
                    entry.private.changes = Changes::cleared();
                }
            }
        }
        if let Some(expired) = entry.header.take_if(|header| header.is_expired(now_ms)) {
            entry.expire(source, &expired)?;
        }
        if let Some(kind) = entry.header.as_ref().map(Header::kind)
            && entry.is_empty(source, kind)?
        {
            entry.header = None;
        }
        entry.was_stream = entry.header.as_ref().is_some_and(|header| header.kind() == Kind::Stream);
        entry.is_stale = cell.is_some() && entry.header.is_none();
        entry.adopt_public_cells(source)?;
        Ok(entry)
    }

    /// Deletes the cells of an expired key, except those that another client wrote after the expiry.
    fn expire(&mut self, source: &mut Source, header: &Header) -> Result<(), Error> {
        let (kind, header_version) = (header.kind(), self.stored_version);
        let is_old = |cell: &Cell| cell.version <= header_version || !header.is_expired(Hlc(cell.version).millis());
        let is_public = self.is_public(kind);
        let overlay = self.overlay(kind);
        let cells = if is_public { stored_cells(source, overlay, kind)? } else { Vec::new() };
        if !is_public || (kind == Kind::Hash && cells.iter().all(is_old)) {
            overlay.changes = Changes::cleared();
            return Ok(());
        }
        for cell in cells.into_iter().filter(is_old) {
            overlay.replace(&cell.qualifier, Some(Change { value: None, command: 0 }));
        }
        Ok(())
    }

    /// Makes an absent key a hash if its public family has cells.
    pub fn adopt_public_cells(&mut self, source: &mut Source) -> Result<(), Error> {
        if self.header.is_none() && self.public.is_some() && !self.is_empty(source, Kind::Hash)? {
            self.header = Some(Header::new(Kind::Hash));
        }
        Ok(())
    }

    pub fn is_public(&self, kind: Kind) -> bool {
        self.public.is_some() && matches!(kind, Kind::String | Kind::Hash)
    }

    /// Returns the family that stores the key if it has this type.
    pub fn overlay(&mut self, kind: Kind) -> &mut Overlay {
        match (&mut self.public, kind) {
            (Some(public), Kind::String | Kind::Hash) => public,
            _ => &mut self.private,
        }
    }

    pub fn layer(&mut self, layer: Layer) -> &mut Overlay {
        match layer {
            Layer::Ordinary(kind) => self.overlay(kind),
            Layer::Overflow => {
                let private = &self.private;
                let new = || Box::new(Overlay::new(private.player.clone(), family_of(&private.family)));
                self.overflow.get_or_insert_with(new).as_mut()
            }
        }
    }

    pub fn is_empty(&mut self, source: &mut Source, kind: Kind) -> Result<bool, Error> {
        let header = self.header.as_ref().filter(|header| header.kind() == kind);
        let has_elements = header.is_some_and(|header| header.len > 0);
        Ok(if kind == Kind::String {
            let has_overflow = header.is_some_and(|header| header.overflow_bytes.is_some());
            self.overlay(kind).get(source, VALUE)?.is_none()
                && !(has_overflow && self.layer(Layer::Overflow).get(source, VALUE)?.is_some())
        } else {
            !has_elements && (!self.is_public(kind) || self.overlay(kind).is_empty(source)?)
        })
    }

    /// Returns whether the key exists, and its header has no family yet.
    pub fn is_header_new(&self) -> bool {
        self.header.is_some() && self.stored_version == 0 && !self.is_header_in_overflow
    }

    /// Returns the change in the number of the row's overflow headers.
    pub fn added_overflow_headers(&self) -> i64 {
        i64::from(self.is_header_in_overflow) * (i64::from(self.header.is_some()) - i64::from(self.stored_version != 0))
    }

    /// Returns a number that differs between two snapshots if the stored key changed, unless it is absent in both.
    pub fn fingerprint(&mut self, source: &mut Source) -> Result<u64, Error> {
        let Some(kind) = self.header.as_ref().map(Header::kind) else { return Ok(0) };
        let mut hash = Xxh3::new();
        hash.update(&[kind as u8, self.header.as_ref().is_some_and(|header| header.expires_ms.is_some()).into()]);
        hash.update(&self.stored_version.to_le_bytes());
        if !self.is_public(kind) {
            return Ok(hash.digest());
        }

        // Other clients do not change the header. For a large hash, any write to the row stands in for theirs.
        let public = self.overlay(kind);
        if kind == Kind::Hash
            && source.count(&public.player, &public.family, WATCHED_FIELDS_MAX + 1)? > WATCHED_FIELDS_MAX
        {
            hash.update(&source.last_write(&public.player)?.to_le_bytes());
        } else {
            for cell in stored_cells(source, public, kind)? {
                hash.update(&cell.version.to_le_bytes());
            }
        }
        Ok(hash.digest())
    }

    /// Returns an upper bound of the encoded size of [`Self::mutations`].
    pub fn write_bytes(&self) -> usize {
        let cells = self.private.changes.bytes + self.public.as_ref().map_or(0, |public| public.changes.bytes);
        let overflow = self.overflow.as_ref().map(|overflow| &overflow.changes);
        let overflow = overflow.filter(|changes| changes.is_cleared || !changes.cells.is_empty());
        let overflow = overflow.map_or(0, |changes| OVERFLOW_BYTES + changes.bytes);
        let count = if self.is_header_in_overflow { OVERFLOW_HEADERS.len() + COUNT_BYTES } else { 0 };
        if self.changed_by == 0 { 0 } else { HEADER_BYTES + self.qualifier.len() + cells + overflow + count }
    }

    /// Appends the mutations that store the key's changes.
    pub fn mutations(self, now_ms: u64, out: &mut Vec<Mutation>) {
        // The header decides when a key expires. The TTL only removes a string from SQL and from disk without a sweep.
        let string = self.header.as_ref().filter(|header| header.kind() == Kind::String);
        let ttl_ms = string.and_then(|header| header.expires_ms).map(|at| at.saturating_sub(now_ms).max(1));
        let ttl_ms = ttl_ms.filter(|ttl_ms| *ttl_ms <= TTL_MS_MAX);
        // An overflow cell has no TTL, so its key's header stays for the sweep.
        let has_overflow = self.header.as_ref().is_some_and(|header| header.overflow_bytes.is_some());
        let mut push = |family: &str, qualifier, change| {
            let may_expire = !(is_family(family) || (has_overflow && family == HEADERS));
            let ttl_ms = ttl_ms.filter(|_| may_expire && matches!(change, mutation::Change::Put(_)));
            let family = family.to_owned();
            out.push(Mutation { family, qualifier, change: Some(change), ttl_ms, ..Mutation::default() });
        };
        let put_or_delete =
            |value: Option<_>| value.map_or(mutation::Change::Delete(Null::Null.into()), mutation::Change::Put);
        let overflow = self.overflow.map(|overflow| *overflow);
        for Overlay { family, changes, .. } in self.public.into_iter().chain([self.private]).chain(overflow) {
            if changes.is_cleared {
                push(&family, String::new(), mutation::Change::DeleteFamily(Null::Null.into()));
            }
            for (qualifier, change) in changes.cells {
                push(&family, qualifier, put_or_delete(change.value.as_deref().map(layout::to_value)));
            }
        }
        let family = if self.is_header_in_overflow { OVERFLOW_HEADERS.as_str() } else { HEADERS };
        push(family, self.qualifier, put_or_delete(self.header.as_ref().map(Header::to_value)));
    }
}

/// Returns the stored cells of a string or a hash in a public family.
fn stored_cells(source: &mut Source, overlay: &Overlay, kind: Kind) -> Result<Vec<Cell>, Error> {
    if kind == Kind::String {
        return Ok(source.cell(&overlay.player, &overlay.family, VALUE)?.into_iter().collect());
    }
    source.cells(&overlay.player, &overlay.family, ("", ""), usize::MAX)
}
