//! Aliases: ids whose events belong to another player.
//!
//! The shard of an alias deduplicates and stores its events as usual. A transaction then *moves* them: it stores a
//! *copy* of each under the player, and marks the *original*. Both stay stored, and a view shows one of them
//! ([`Attribution`]). Queries and Iceberg tables see the copies, so a player still belongs to one shard. Subscriptions
//! and sinks see the originals, so they receive each event once, however far they lag.
//!
//! There are no chains: an alias has no aliases, and a player with aliases cannot become one.
//!
//! A [correction](crate::deletion::plan) deletes both forms in one transaction. A replacement is a new event of the
//! alias, which moves again. Snapshots wait for that, so that the player does not lack the event in between.
//!
//! An alias is removed in three steps, each of which can be repeated. It *leaves*, which stops its moves. A correction
//! then deletes the copies and replaces the originals with new events. Only then do the two ids forget each other, so
//! erasures and deletions find both forms of an event for as long as they exist.
//!
//! | Row | Shard | Purpose |
//! |---|---|---|
//! | [`Identity`] | both | The player of an alias and how far its events have moved, or the aliases of a player |
//! | pending mark | alias | Lists the aliases that have events to move |
//! | `MovedBlock` | both | The sequence numbers of both forms, for scans ([`moved`]), and [tie keys](crate::ties) |
//! | `Link` | player | The originals of one move's copies, so that a deletion reaches both ([`twins`]) |
//! | `Move` | alias | A log of the moves, for [rollups](crate::rollup::maintain::aliases) and reads of the past |
//!
//! All of them are replicated state. The last three end with their events ([`expiry`]).

pub(crate) mod apply;
pub mod expiry;
pub(crate) mod moved;
pub mod plan;
pub mod twins;

use galoo_proto::{
    Hlc, Keyspace, Token,
    record::{Identity, Move},
};
use prost::Message;

use crate::{
    Error, Result,
    engine::{Direction, Family, Reader},
    key::{self, RowKind},
    shard::decoded,
    view::View,
};

/// The maximum number of moves that a rollup catches up with one by one.
const MOVES_READ_MAX: u64 = 65_536;

/// How long after a replacement a shard may still have updated events that are about to move.
const RETURN_MS_MAX: u64 = 60_000;

/// Which of a moved event's two forms a view shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attribution {
    /// The copy, in the shard of its player. This is the default.
    Merged,
    /// The original, in the shard of the alias.
    AsSent,
    /// The original, which a rollup counts under the player of its alias.
    Resolved,
    /// Both.
    Stored,
}

/// Returns the player in a key that has a tag, a token and a player, and the bytes after it.
fn player_of(key: &[u8]) -> Result<(String, &[u8])> {
    let mut rest = key.get(17..).unwrap_or_default();
    let player = key::take_text(&mut rest).ok_or_else(|| Error::row("alias key", "malformed"))?;
    Ok((player, rest))
}

/// Returns the players with `token` that have an identity row.
pub(crate) fn identities_with(reader: &dyn Reader, keyspace: Keyspace, token: Token) -> Result<Vec<String>> {
    let range = RowKind::Identity.at_token(keyspace, token);
    let mut rows = reader.rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
    let mut players = Vec::new();
    while let Some((key, _)) = rows.next()? {
        if let (player, [key::IDENTITY_ROW]) = player_of(key)? {
            players.push(player);
        }
    }
    Ok(players)
}

/// Reads the moves numbered `after + 1` to `through`. Returns `None` if they are too many, or one has expired.
pub(crate) fn read_moves(
    reader: &dyn Reader,
    keyspace: Keyspace,
    after: u64,
    through: u64,
) -> Result<Option<Vec<Move>>> {
    if through.saturating_sub(after) > MOVES_READ_MAX {
        return Ok(None);
    }
    let mut moves = Vec::new();
    if after < through {
        let [start, end] = [after, through].map(|number| key::move_entry(keyspace, number + 1));
        let mut rows = reader.rows(Family::Producers, &start..&end, Direction::Forward)?;
        while let Some((_, value)) = rows.next()? {
            moves.push(Move::decode(value).map_err(|error| Error::row("move", error))?);
        }
    }
    Ok((moves.len() as u64 == through.saturating_sub(after)).then_some(moves))
}

/// Like [`read_moves`], with the alias of each. The log has no ids, so that an erasure need not rewrite it.
pub(crate) fn read_moved_aliases(
    reader: &dyn Reader,
    keyspace: Keyspace,
    after: u64,
    through: u64,
) -> Result<Option<Vec<(String, Move)>>> {
    let Some(moves) = read_moves(reader, keyspace, after, through)? else { return Ok(None) };
    let mut named = Vec::with_capacity(moves.len());
    for entry in moves {
        match identities_with(reader, keyspace, Token(entry.token))?.as_mut_slice() {
            [alias] => named.push((std::mem::take(alias), entry)),
            // The alias was erased or left in a split, or it shares its token.
            _ => return Ok(None),
        }
    }
    Ok(Some(named))
}

impl View {
    /// Returns a player's identity row, which is empty unless the id is an alias or has aliases.
    pub fn identity(&self, player: &str) -> Result<Identity> {
        if !self.state().has_aliases {
            return Ok(Identity::default());
        }
        let row = self.reader().get(Family::Producers, &key::identity(self.keyspace(), player))?;
        Ok(decoded("identity", row)?.unwrap_or_default())
    }

    /// Passes each id of the shard that has an identity row to `visit`, with that row.
    pub(crate) fn visit_identities(&self, visit: &mut dyn FnMut(String, Identity)) -> Result<()> {
        let range = RowKind::Identity.all(self.keyspace());
        let mut rows = self.reader().rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
        while let Some((key, row)) = rows.next()? {
            if let (id, [key::IDENTITY_ROW]) = player_of(key)?
                && self.range().contains(Token::of(&id))
            {
                visit(id, Identity::decode(row).map_err(|error| Error::row("identity", error))?);
            }
        }
        Ok(())
    }

    /// Returns the aliases that one of the imports `sources` has created. Reads all identity rows.
    pub fn aliases_from(&self, sources: &[String]) -> Result<Vec<String>> {
        let mut aliases = Vec::new();
        self.visit_identities(&mut |alias, identity| {
            aliases.extend(sources.contains(&identity.source).then_some(alias))
        })?;
        Ok(aliases)
    }

    /// Returns whether the view may show a recently updated event under its alias, although it had moved before.
    pub fn may_have_returning_events(&self) -> bool {
        self.state().pending_aliases > 0
            && self.read_time().millis() < Hlc(self.state().replaced_hlc).millis() + RETURN_MS_MAX
    }

    /// Like [`Self::may_have_returning_events`], but reads the pending marks in order to be certain.
    pub fn has_returning_events(&self) -> Result<bool> {
        let range = RowKind::PendingAlias.all(self.keyspace());
        let mut rows = self.reader().rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
        while let Some((key, mut row)) = rows.next()? {
            if let Some(replaced_seq) = key::take_u64(&mut row)
                && self.identity(&player_of(key)?.0)?.moved_seq < replaced_seq
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns up to `limit` aliases that may have events to move, in token order.
    pub fn pending_aliases(&self, limit: usize) -> Result<Vec<String>> {
        let mut aliases = Vec::new();
        if self.state().pending_aliases == 0 {
            return Ok(aliases);
        }
        let range = RowKind::PendingAlias.all(self.keyspace());
        let mut rows = self.reader().rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
        while aliases.len() < limit
            && let Some((key, _)) = rows.next()?
        {
            aliases.push(player_of(key)?.0);
        }
        Ok(aliases)
    }
}
