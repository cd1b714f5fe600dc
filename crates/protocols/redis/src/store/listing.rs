//! `KEYS` inside a script.
//!
//! A snapshot has only a few rows, and an evaluation cannot wait. So the first call of `KEYS` with a pattern aborts the
//! evaluation, the caller lists the keys as for an ordinary `KEYS`, and the next evaluation finds the list here.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;

use super::Context;
use crate::{glob::Glob, reply::Error};

/// Maximum number of patterns in one evaluation. Each costs a scan of the game.
const PATTERNS_MAX: usize = 8;

/// A database and a pattern.
pub(crate) type Pattern = (u8, Bytes);
/// The keys that matched each pattern shortly before the snapshot.
pub(crate) type Listings = BTreeMap<Pattern, Arc<[Bytes]>>;

impl Context {
    /// Returns the keys that match a pattern, after the changes of the commands so far.
    pub fn matching_keys(&mut self, pattern: &Bytes) -> Result<BTreeSet<Bytes>, Error> {
        const TOO_MANY: Error = Error::fixed("ERR a script or transaction can call KEYS with at most 8 patterns");
        let wanted = (self.database, pattern.clone());
        let Some(listed) = self.listings.get(&wanted).cloned() else {
            // The client sees the error only if no listing is requested.
            self.missing_listing = (self.listings.len() < PATTERNS_MAX).then_some(wanted);
            self.abort(TOO_MANY);
            return Err(TOO_MANY);
        };
        let open: Vec<_> = self.indexes.iter().map(|(name, index)| (name.clone(), *index)).collect();
        let sizes = listed.iter().map(Bytes::len).chain(open.iter().map(|(name, _)| name.len()));
        self.spend(sizes.map(|len| size_of::<Bytes>() + len).sum())?;

        let mut keys: BTreeSet<Bytes> = listed.iter().cloned().collect();
        let mut glob = Glob::new(pattern);
        for (name, index) in open {
            let key = Bytes::from(name);
            if key[0] != self.database || !glob.matches(&key[1..])? {
                continue;
            }
            if self.kind_at(index)?.is_some() {
                keys.insert(key.slice(1..));
            } else {
                keys.remove(&key[1..]);
            }
        }
        Ok(keys)
    }

    /// Returns the pattern whose keys the next evaluation needs, if that is why this one was aborted.
    pub fn take_missing_listing(&mut self) -> Option<Pattern> {
        self.missing_listing.take()
    }
}
