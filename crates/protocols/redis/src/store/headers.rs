//! Lets a row hold more keys than it has room for.
//!
//! The header of a key that is created while its row is half full goes to the overflow family of [`HEADERS`], and stays
//! there until the key is deleted. Its content overflows too, so such a key takes no room in the row.
//!
//! The ordinary cell `_galoo.redis.large:keys` counts these headers. Without it, no lookup tries the overflow family.
//! It also keeps the row from being empty, which would leave it without a version for a commit's precondition.

use std::sync::LazyLock;

use galoo_proto::{
    overflow::family_of,
    value::{Cell, Mutation, Null, Value, mutation::Change, value},
};

use super::{Context, layout::HEADERS, overlay::Source};
use crate::reply::Error;

pub(super) static OVERFLOW_HEADERS: LazyLock<String> = LazyLock::new(|| family_of(HEADERS));
const COUNT_FAMILY: &str = "_galoo.redis.large";
const COUNT_QUALIFIER: &str = "keys";
/// Maximum number of a row's overflow headers. The commands on all keys hold those of one row in memory.
const KEYS_MAX: i64 = 2_000_000;
const TOO_MANY: Error =
    Error::fixed("ERR the tag has reached the limit of 2,000,000 keys; delete keys or use another tag");
/// An upper bound of the encoded size of [`count_mutations`].
pub(super) const COUNT_BYTES: usize = 160;

impl Source {
    /// Returns the stored number of a row's overflow headers.
    fn overflow_keys(&mut self, player: &str) -> Result<i64, Error> {
        if let Some(count) = self.overflow_keys.get(player) {
            return Ok(*count);
        }
        let stored = self.cell(player, COUNT_FAMILY, COUNT_QUALIFIER)?.and_then(|cell| cell.value?.kind);
        let count = if let Some(value::Kind::Int(count)) = stored { count.max(0) } else { 0 };
        self.overflow_keys.insert(player.to_owned(), count);
        Ok(count)
    }

    /// Returns a key's stored header, and whether it is in the overflow family.
    pub(super) fn header(&mut self, player: &str, qualifier: &str) -> Result<Option<(Cell, bool)>, Error> {
        if let Some(cell) = self.cell(player, HEADERS, qualifier)? {
            return Ok(Some((cell, false)));
        }
        if self.overflow_keys(player)? == 0 {
            return Ok(None);
        }
        Ok(self.cell(player, &OVERFLOW_HEADERS, qualifier)?.map(|cell| (cell, true)))
    }
}

impl Context {
    /// Chooses the family for the header of a key that the current command has changed.
    pub(super) fn choose_header_family(&mut self, index: usize) -> Result<(), Error> {
        let entry = &self.entries[index];
        let player = &entry.private.player;
        if !entry.is_header_new() || !self.source.is_half_full(player)? {
            return Ok(());
        }
        if self.source.overflow_keys(player)? >= KEYS_MAX {
            return Err(TOO_MANY);
        }
        self.change(index, |entry| entry.is_header_in_overflow = true);
        Ok(())
    }
}

/// Returns the mutations that must precede those which add `added` overflow headers to a row with `stored` ones.
pub(super) fn count_mutations(stored: i64, added: i64) -> impl Iterator<Item = Mutation> {
    let mutation = |family: &str, qualifier: &str, change| Mutation {
        family: family.to_owned(),
        qualifier: qualifier.to_owned(),
        change: Some(change),
        ..Mutation::default()
    };
    // Headers may be left if another client has deleted the count.
    let reset = (stored == 0).then(|| mutation(&OVERFLOW_HEADERS, "", Change::DeleteFamily(Null::Null.into())));
    let count = match stored.saturating_add(added) {
        ..=0 => Change::Delete(Null::Null.into()),
        count => Change::Put(Value { kind: Some(value::Kind::Int(count)) }),
    };
    reset.into_iter().chain([mutation(COUNT_FAMILY, COUNT_QUALIFIER, count)])
}
