//! Decides whether a player token permits a request. A request is permitted entirely or not at all.
//!
//! A response needs no filtering, because a permitted request depends only on cells that the client may read: a
//! writable family is readable, and nothing may refer to the row as a whole. The only exception is the refusal of an
//! alias, which [`PlayerToken::redact_aliases`] handles.
//!
//! A test in the gRPC crate fails when one of these requests gains a field, until that field has been considered here.

use galoo_proto::{
    access::is_reserved,
    command::BatchId,
    data::{
        AliasRequest, AliasResult, AppendRequest, GetManyRequest, GetRequest, MutateRequest, TransactRequest,
        WatchRequest, alias_result::Status,
    },
    value::{Event, Mutation, Precondition, mutation::Change},
};
use prost::Message;

use super::{PlayerToken, WatchPermit};
use crate::{
    Access, NodeError,
    access::{Principal, only_player},
    writes::append::truncate_for_message,
};

/// A request on a game's data that a player token can permit.
pub trait DataRequest: Message {
    /// Returns the name of the game.
    fn game(&self) -> &str;
    /// Returns the player of a request that counts against the limit of exactly one.
    fn only_player(&self) -> Option<&str>;
    /// Returns the number of operations for the rate limits: one for each event, and for each read or written player.
    fn operations(&self) -> usize;
    /// Fails with [`NodeError::PermissionDenied`] unless `token` permits the request.
    fn check_scope(&self, token: &PlayerToken) -> Result<(), NodeError>;
}

fn denied(action: &str) -> NodeError {
    NodeError::PermissionDenied(format!("this player token cannot {action}"))
}

fn forbid(is_forbidden: bool, action: &str) -> Result<(), NodeError> {
    if is_forbidden { Err(denied(action)) } else { Ok(()) }
}

/// Producer ids belong to the game, so a client could fence the backend's producer or read its results.
fn check_no_producer(producer: Option<&BatchId>) -> Result<(), NodeError> {
    forbid(producer.is_some(), "use a producer; use an idempotency key or event ids")
}

impl PlayerToken {
    fn check_game(&self, game: &str) -> Result<(), NodeError> {
        forbid(game != self.game, "be used in another game")
    }

    fn check_row(&self, player: &str) -> Result<(), NodeError> {
        forbid(player != self.player_id, "access the state of another player")
    }

    fn check_readable(&self, family: &str) -> Result<(), NodeError> {
        // The row's version and size depend on the other families too.
        forbid(family.is_empty(), "read the whole row or have a precondition on it; name a family")?;
        if self.read_families.iter().chain(&self.write_families).any(|readable| readable == family) {
            return Ok(());
        }
        Err(denied(&format!("read the family {:?}", truncate_for_message(family))))
    }

    fn check_mutation(&self, mutation: &Mutation) -> Result<(), NodeError> {
        forbid(matches!(mutation.change, Some(Change::DeleteRow(_))), "delete the whole row")?;
        if !self.write_families.contains(&mutation.family) {
            return Err(denied(&format!("write the family {:?}", truncate_for_message(&mutation.family))));
        }
        // An expiry could outlast the family's TTL, or change a conserved sum without a source or a sink.
        forbid(mutation.ttl_ms.is_some() || mutation.expires_at_ms.is_some(), "set an expiry; the family's TTL applies")
    }

    fn check_event(&self, event: &Event) -> Result<(), NodeError> {
        forbid(!self.ids().any(|id| id == event.player_id), "append the events of another player")?;
        forbid(is_reserved(event), "append an event of a type that is reserved for Galoo")
    }

    /// Fails unless the token permits appending all of `events` to `game`.
    pub fn check_append<'a>(&self, game: &str, events: impl IntoIterator<Item = &'a Event>) -> Result<(), NodeError> {
        self.check_game(game)?;
        events.into_iter().try_for_each(|event| self.check_event(event))
    }

    fn check_write(
        &self,
        player: &str,
        preconditions: &[Precondition],
        mutations: &[Mutation],
        events: &[Event],
    ) -> Result<(), NodeError> {
        self.check_row(player)?;
        // A failed precondition returns its cell.
        preconditions.iter().try_for_each(|condition| self.check_readable(&condition.family))?;
        let changes_ranking = |mutation: &Mutation| {
            mutation.skips_periodic_leaderboards || mutation.summand.is_some() || mutation.restored_from_ms.is_some()
        };
        forbid(mutations.iter().any(changes_ranking), "change how a write counts in leaderboards")?;
        // Its result would reveal the value of a cell that the token may only write.
        forbid(mutations.iter().any(Mutation::is_conditional), "use if_absent or unless_erased")?;
        mutations.iter().try_for_each(|mutation| self.check_mutation(mutation))?;
        events.iter().try_for_each(|event| self.check_event(event))
    }

    /// Checks the game and the cells of a read, but not its player.
    fn check_selection(&self, read: &GetRequest) -> Result<(), NodeError> {
        self.check_game(&read.game)?;
        self.check_readable(&read.family)?;
        forbid(read.with_row_version, "read the version of the whole row; use the versions of cells")?;
        // The history has the values that the backend has deleted, or has replaced beyond the family's versions.
        forbid(read.as_of != 0, "read past state")
    }

    fn check_watch(&self, watch: &WatchRequest) -> Result<(), NodeError> {
        self.check_game(&watch.game)?;
        // An empty list selects everything.
        forbid(watch.player_ids.is_empty(), "watch all players; name its player")?;
        forbid(watch.families.is_empty(), "watch all families; name them")?;
        watch.player_ids.iter().try_for_each(|player| self.check_row(player))?;
        watch.families.iter().try_for_each(|family| self.check_readable(family))
    }

    /// Removes the id of another player from the results of a permitted [`AliasRequest`].
    pub fn redact_aliases(results: &mut [AliasResult]) {
        for result in results {
            if result.status() == Status::Refused && !result.player_id.is_empty() {
                result.player_id.clear();
                result.reason = "the anonymous id already is an alias of another player".to_owned();
            }
        }
    }
}

impl Access {
    /// Like [`Self::check_token_request`], for a watch. Its stream must own the permit.
    pub fn check_token_watch(
        &self,
        principal: &Principal,
        watch: &WatchRequest,
    ) -> Result<Option<WatchPermit>, NodeError> {
        let Some(token) = principal.player_token() else { return Ok(None) };
        token.check_watch(watch)?;
        self.limit_token(token, 1, watch.encoded_len())?;
        self.open_watch(token).map(Some)
    }
}

impl DataRequest for AppendRequest {
    fn game(&self) -> &str {
        &self.game
    }

    fn only_player(&self) -> Option<&str> {
        only_player(self.events.iter().map(|event| event.player_id.as_str()))
    }

    fn operations(&self) -> usize {
        self.events.len()
    }

    fn check_scope(&self, token: &PlayerToken) -> Result<(), NodeError> {
        check_no_producer(self.producer.as_ref())?;
        token.check_append(&self.game, &self.events)
    }
}

impl DataRequest for MutateRequest {
    fn game(&self) -> &str {
        &self.game
    }

    fn only_player(&self) -> Option<&str> {
        Some(self.player_id.as_str())
    }

    fn operations(&self) -> usize {
        1 + self.events.len()
    }

    fn check_scope(&self, token: &PlayerToken) -> Result<(), NodeError> {
        token.check_game(&self.game)?;
        check_no_producer(self.producer.as_ref())?;
        token.check_write(&self.player_id, &self.preconditions, &self.mutations, &self.events)
    }
}

impl DataRequest for TransactRequest {
    fn game(&self) -> &str {
        &self.game
    }

    fn only_player(&self) -> Option<&str> {
        only_player(self.writes.iter().map(|write| write.player_id.as_str()))
    }

    fn operations(&self) -> usize {
        self.writes.iter().map(|write| 1 + write.events.len()).sum()
    }

    fn check_scope(&self, token: &PlayerToken) -> Result<(), NodeError> {
        token.check_game(&self.game)?;
        let is_marked = self.source || self.sink || !self.sources.is_empty() || !self.sinks.is_empty();
        forbid(is_marked, "mark a write as a source or a sink")?;
        forbid(self.is_maintenance, "change how a write counts in leaderboards")?;
        for write in &self.writes {
            token.check_write(&write.player_id, &write.preconditions, &write.mutations, &write.events)?;
        }
        Ok(())
    }
}

impl DataRequest for GetRequest {
    fn game(&self) -> &str {
        &self.game
    }

    fn only_player(&self) -> Option<&str> {
        Some(self.player_id.as_str())
    }

    fn operations(&self) -> usize {
        1
    }

    fn check_scope(&self, token: &PlayerToken) -> Result<(), NodeError> {
        token.check_row(&self.player_id)?;
        token.check_selection(self)
    }
}

impl DataRequest for GetManyRequest {
    fn game(&self) -> &str {
        self.of_each.as_ref().map_or("", |of_each| of_each.game.as_str())
    }

    fn only_player(&self) -> Option<&str> {
        only_player(self.player_ids.iter().map(String::as_str))
    }

    fn operations(&self) -> usize {
        self.player_ids.len()
    }

    fn check_scope(&self, token: &PlayerToken) -> Result<(), NodeError> {
        self.player_ids.iter().try_for_each(|player| token.check_row(player))?;
        token.check_selection(self.of_each.as_ref().unwrap_or(&GetRequest::default()))
    }
}

impl DataRequest for AliasRequest {
    fn game(&self) -> &str {
        &self.game
    }

    fn only_player(&self) -> Option<&str> {
        None
    }

    fn operations(&self) -> usize {
        self.aliases.len()
    }

    fn check_scope(&self, token: &PlayerToken) -> Result<(), NodeError> {
        token.check_game(&self.game)?;
        forbid(!self.source.is_empty(), "name an import as the source of an alias")?;
        let is_permitted = !token.anonymous_id.is_empty()
            && self.aliases.iter().all(|pair| pair.from_id == token.anonymous_id && pair.to_id == token.player_id);
        forbid(!is_permitted, "merge any id other than the anonymous id that it was issued with, into its player")
    }
}

#[cfg(test)]
mod tests;
