//! The claims of unique indexes.
//!
//! A *claim* names the only player who may hold a value. It is stored in the shard that owns the token of its
//! [`row_id`], and takes part in transactions under that id like a player, so it is locked and resolved like one.
//!
//! - **Acquiring a value.** A shard refuses a write that gives a player a new unique value, unless the same transaction
//!   makes that player the claim's owner. The refusal lists the claims, and the coordinator retries with them.
//! - **Taking over.** A claim can outlive its value, because deleting or expiring a cell involves only the owner's
//!   shard. If the claim has another owner, the coordinator retries with that player as a *yielding* participant, whose
//!   shard rejects the transaction if the player would still hold the value afterwards.
//! - **Pending claims.** A shard notes each value that a player has given up, and each that the backfill has indexed
//!   without a claim. Its leader runs the transactions that delete or create those claims ([`super::maintenance`]).
//!
//! So once an index is ready, a player who holds a value owns its claim (INV-X1). A lookup reads the claim, and then
//! checks that the owner still holds the value.

use std::fmt::Write;

use galoo_proto::{
    Hlc, Token,
    index::{Duplicate, Index, Location},
};

pub use super::layout::Ownership;
use super::{
    layout::{self, Keys},
    query::Selection,
};
use crate::{
    Result,
    engine::{Direction, Family},
    key::{RowKind, prefix_range},
    view::View,
};

/// The most duplicates that the status of an index lists.
const DUPLICATES_MAX: usize = 10;

/// Returns the id under which the claim of `values` in the index `id` takes part in transactions.
pub fn row_id(id: u64, values: &[u8]) -> String {
    let mut row_id = format!("\0claim/{id}/");
    for byte in values {
        write!(row_id, "{byte:02x}").expect("writing to a string succeeds");
    }
    row_id
}

/// Returns the token of the shard that stores a claim.
pub fn token(id: u64, values: &[u8]) -> Token {
    Token::of(&row_id(id, values))
}

/// Reads a claim. `view` must own its [`token`].
pub fn ownership(view: &View, id: u64, values: &[u8]) -> Result<Option<Ownership>> {
    let row = view.reader().get(Family::Producers, &Keys { keyspace: view.keyspace(), id }.claim(values))?;
    row.as_deref().map(Ownership::decode).transpose()
}

/// Returns the entry with which `player` holds `values`, if there is one. `view` must own the player.
pub fn holding(view: &View, index: &Index, player: &str, values: &[u8]) -> Result<Option<Location>> {
    let keys = Keys { keyspace: view.keyspace(), id: index.id };
    let is_live = |row: &[u8]| layout::expiry_of(row).map(|expires: Hlc| expires > view.read_time());
    if !index.is_per_cell() {
        let row = view.reader().get(Family::Producers, &keys.entry(values, player, ""))?;
        let is_held = row.as_deref().map(is_live).transpose()?.unwrap_or(false);
        return Ok(is_held.then(|| Location { player_id: player.to_owned(), qualifier: String::new() }));
    }

    let range = prefix_range(keys.holdings(values, player));
    let mut rows = view.reader().rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
    while let Some((key, row)) = rows.next()? {
        if is_live(row)? {
            return layout::take_location(&key[layout::PREFIX_BYTES + values.len()..]).map(Some);
        }
    }
    Ok(None)
}

/// Returns examples of the equal values that keep a unique index from becoming ready. `views` are all shards.
pub fn duplicates(views: &[View], index: &Index) -> Result<Vec<Duplicate>> {
    // Claims are made in key order, so those that cannot be made collect at the start of a shard's pending claims.
    let mut suspects = Vec::new();
    for view in views {
        let range = Keys { keyspace: view.keyspace(), id: index.id }.all(RowKind::PendingClaim);
        let mut rows = view.reader().rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
        let wanted = suspects.len() + DUPLICATES_MAX;
        while suspects.len() < wanted.min(10 * DUPLICATES_MAX)
            && let Some((key, _)) = rows.next()?
        {
            suspects.push(layout::parse_pending(index.id, key)?.values);
        }
    }
    suspects.sort_unstable();
    suspects.dedup();

    let mut found = Vec::new();
    for values in suspects {
        let entries = Selection::of_values(index, values).locations(views, 2)?;
        if entries.len() == 2 && found.len() < DUPLICATES_MAX {
            found.push(Duplicate { entries });
        }
    }
    Ok(found)
}
