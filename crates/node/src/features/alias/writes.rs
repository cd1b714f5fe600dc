//! Creates [aliases](galoo_storage::alias) and moves their events, in transactions of many players.
//!
//! Each step reads the players' identity rows first. The shards check the same conditions again, so after a concurrent
//! change the transaction is rejected, and the step starts over. That also makes every step safe to repeat.

use std::{collections::HashSet, sync::Arc, time::Duration};

use galoo_cluster::transaction::Plan;
use galoo_proto::{
    ClusterVersion, Token,
    command::{Rejection, rejection::Reason},
    data::{AliasPair, AliasRequest, AliasResult, alias_result::Status},
    entity,
    limits::{ALIAS_PAIRS_MAX, BATCH_BYTES_MAX, BATCH_EVENTS_MAX},
    record::Identity,
    validate::{self, Invalid, is_placeholder},
    value::EntityKind,
};
use galoo_storage::{
    alias::plan::{self, AliasWrite, MoveBudget},
    deletion::plan::view_of,
    properties,
    rollup::summary::is_pseudo_player,
    view::View,
};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use crate::{
    ErrorKind, NodeError, Writes, blocking,
    node::{DEADLINE, RETRY_DELAY},
    reads::locks::still_locked,
    writes::append::all_kinds,
};

/// Maximum aliases in one transaction. Each takes two players.
const PAIRS_MAX: usize = 32;
/// How long a request may create aliases, and then move their events. The sum is below the client's timeout.
const CREATE_TIME_MAX: Duration = Duration::from_secs(15);
pub(crate) const MOVE_TIME_MAX: Duration = Duration::from_secs(10);

/// An alias whose events should move.
pub(crate) struct Backlog {
    alias: String,
    /// The sequence number up to which they should. It is set by the first read, so that a steady flow of new events
    /// does not prolong the work.
    through_seq: Option<u64>,
    /// Even a move of one event has failed.
    is_set_aside: bool,
}

impl Backlog {
    pub(crate) fn new(alias: String) -> Self {
        Self { alias, through_seq: None, is_set_aside: false }
    }
}

fn result(status: Status, player: &str, reason: String) -> AliasResult {
    AliasResult { status: status.into(), player_id: player.to_owned(), reason, pending: false }
}

/// Returns the result of a pair that needs no transaction. `player` is the resolved target, whose row is `target`.
fn decide(alias: &str, own: &Identity, player: &str, target: &Identity) -> Option<AliasResult> {
    // An erasure that failed halfway leaves an alias that its player does not list.
    let is_listed = target.aliases.iter().any(|listed| listed == alias);
    let reason = match own.alias_of.as_str() {
        _ if own.is_leaving => format!("the alias {alias:?} is being removed; if that was interrupted, repeat it"),
        existing if existing == player && is_listed => return Some(result(Status::Exists, player, String::new())),
        existing if existing != player && !existing.is_empty() => {
            format!("{alias:?} already is an alias of {existing:?}")
        }
        _ if alias == player => format!("{alias:?} cannot become an alias of itself or of one of its aliases"),
        _ if !own.aliases.is_empty() => format!("{alias:?} has aliases, so it cannot become one"),
        _ if is_pseudo_player(alias) || is_pseudo_player(player) => {
            "the ids anonymous-0 to anonymous-255 are reserved for events without a player".to_owned()
        }
        _ if is_placeholder(alias) || is_placeholder(player) => {
            format!(
                "{:?} stands for a missing id, which many people share",
                if is_placeholder(alias) { alias } else { player }
            )
        }
        _ => return None,
    };
    Some(result(Status::Refused, &own.alias_of, reason))
}

/// Returns the refusal of a pair in which an id is an entity.
fn refuse_entity(kinds: &[EntityKind], pair: &AliasPair) -> Option<AliasResult> {
    let (id, kind) = [&pair.from_id, &pair.to_id].into_iter().find_map(|id| Some((id, entity::kind_of(kinds, id)?)))?;
    Some(result(
        Status::Refused,
        "",
        format!("{id:?} is an entity of the kind {:?}; only players have aliases", kind.name),
    ))
}

/// Returns whether a move of other events might succeed where this one has failed.
fn is_caused_by_content(failure: &NodeError) -> bool {
    matches!(
        failure.kind(),
        ErrorKind::InvalidArgument
            | ErrorKind::FailedPrecondition
            | ErrorKind::OutOfRange
            | ErrorKind::DataLoss
            | ErrorKind::Internal
    )
}

impl Writes {
    /// Makes each pair's first id an alias of the second, and moves its events. Returns one result for each pair.
    ///
    /// # Errors
    /// Some of the aliases may have been created. The request can be repeated.
    pub async fn alias(self: &Arc<Self>, request: AliasRequest) -> Result<Vec<AliasResult>, NodeError> {
        let AliasRequest { game, aliases: pairs, source } = request;
        self.dispatcher.game(&game).await?;
        let kinds = self.local.meta().game(&game).map_or_else(Vec::new, |record| record.entity_kinds.clone());
        if pairs.is_empty() {
            return Err(NodeError::InvalidRequest("the request has no aliases".to_owned()));
        }
        if pairs.len() > ALIAS_PAIRS_MAX {
            let value = pairs.len() as u64;
            return Err(Invalid::TooLarge { field: "aliases", value, max: ALIAS_PAIRS_MAX as u64 }.into());
        }
        pairs.iter().flat_map(|pair| [&pair.from_id, &pair.to_id]).try_for_each(|id| validate::player_id(id))?;
        if !source.is_empty() {
            validate::producer_id(&source)?;
        }

        let mut results: Vec<Option<AliasResult>> = pairs.iter().map(|pair| refuse_entity(&kinds, pair)).collect();
        if !source.is_empty() {
            self.refuse_erased(&game, &pairs, &mut results).await?;
        }
        let deadline = Instant::now() + CREATE_TIME_MAX;
        while let Some(first) = results.iter().position(Option::is_none) {
            if Instant::now() >= deadline {
                let token = Token::of(&pairs[first].from_id);
                return Err(still_locked(self.dispatcher.game(&game).await?.shards.find(token).0));
            }
            self.create_next_aliases(&game, &pairs, &source, &mut results).await?;
        }
        let mut results: Vec<AliasResult> = results.into_iter().flatten().collect();

        // The aliases exist, so a failure from here on only leaves their events to the mover.
        let accepted = pairs.iter().zip(&results).filter(|(_, result)| result.status() != Status::Refused);
        let mut backlog: Vec<_> = accepted.map(|(pair, _)| Backlog::new(pair.from_id.clone())).collect();
        if let Ok(Err(failure)) = timeout(MOVE_TIME_MAX, self.move_events(&game, &mut backlog)).await {
            debug!(game, %failure, "moving the events of new aliases failed; retrying in the background");
        }
        let pending: HashSet<&str> = backlog.iter().map(|left| left.alias.as_str()).collect();
        for (pair, result) in pairs.iter().zip(&mut results) {
            result.pending = result.status() != Status::Refused && pending.contains(pair.from_id.as_str());
        }
        Ok(results)
    }

    /// Refuses the pairs of an import that name an erased id, because a file from before the erasure would restore it.
    async fn refuse_erased(
        &self,
        game: &str,
        pairs: &[AliasPair],
        results: &mut [Option<AliasResult>],
    ) -> Result<(), NodeError> {
        let ids: Vec<String> = pairs.iter().flat_map(|pair| [pair.from_id.clone(), pair.to_id.clone()]).collect();
        let tokens: Vec<Token> = ids.iter().map(|id| Token::of(id)).collect();
        let views = self.reads.resolved_views(game, &tokens).await?;
        let read = move || -> galoo_storage::Result<Vec<_>> {
            ids.iter().map(|id| view_of(&views, Token::of(id)).erased_at(id)).collect()
        };
        for (erasures, decided) in blocking(read).await??.chunks(2).zip(results) {
            if erasures.iter().any(Option::is_some) {
                let reason = "one of the ids has been erased; if the player has returned, run `galoo alias`";
                *decided = Some(result(Status::Refused, "", reason.to_owned()));
            }
        }
        Ok(())
    }

    /// Decides the first pairs that have no result, as far as one transaction can.
    async fn create_next_aliases(
        self: &Arc<Self>,
        game: &str,
        pairs: &[AliasPair],
        source: &str,
        results: &mut [Option<AliasResult>],
    ) -> Result<(), NodeError> {
        let open: Vec<usize> = (0..pairs.len()).filter(|index| results[*index].is_none()).take(PAIRS_MAX).collect();
        let own = self.identities(game, open.iter().map(|index| pairs[*index].from_id.clone()).collect()).await?;
        let named = self.identities(game, open.iter().map(|index| pairs[*index].to_id.clone()).collect()).await?;
        let resolve = |(index, named): (&usize, Identity)| {
            if named.alias_of.is_empty() { pairs[*index].to_id.clone() } else { named.alias_of }
        };
        let players: Vec<String> = open.iter().zip(named).map(resolve).collect();
        let targets = self.identities(game, players.clone()).await?;

        // A pair waits if it shares an id with an earlier one that has not been decided, so the pairs apply in order.
        let mut undecided: HashSet<&str> = HashSet::new();
        // The pair of each write.
        let mut created = Vec::new();
        let mut writes = Vec::new();
        for (position, index) in open.iter().copied().enumerate() {
            let ids = [pairs[index].from_id.as_str(), &pairs[index].to_id, &players[position]];
            let [alias, _, player] = ids;
            if !ids.iter().any(|id| undecided.contains(id)) {
                results[index] = decide(alias, &own[position], player, &targets[position]);
                if results[index].is_some() {
                    continue;
                }
                let is_unlimited = targets[position].aliases.len() >= plan::OLD_ALIASES_MAX;
                if is_unlimited {
                    self.local.require_version(ClusterVersion::V5, "a further alias of this player")?;
                }
                let is_new = own[position].alias_of.is_empty();
                for mut write in plan::create(alias, player).into_iter().skip(usize::from(!is_new)) {
                    write.1.source = source.to_owned();
                    write.1.is_unlimited = is_unlimited;
                    created.push((index, alias, player));
                    writes.push(write);
                }
            }
            undecided.extend(ids);
        }
        if created.is_empty() {
            return Ok(());
        }

        match self.transact_aliases(game, writes).await? {
            Ok(()) => {
                created.dedup();
                metrics::counter!("galoo_aliases_created_total").increment(created.len() as u64);
                for (index, _, player) in created {
                    results[index] = Some(result(Status::Created, player, String::new()));
                }
            }
            Err(Rejection { write: Some(write), reason, .. }) if reason == Reason::CellConflict as i32 => {
                let (index, alias, _) = created[write as usize];
                let reason =
                    format!("{alias:?} has state, which an alias would orphan; move or delete its cells first");
                results[index] = Some(result(Status::Refused, "", reason));
            }
            Err(_) => sleep(RETRY_DELAY).await,
        }
        Ok(())
    }

    /// Moves the events of aliases, and removes each from `backlog` when it is done.
    ///
    /// A move that fails because of its content is repeated at half the size. An alias of which not even one event can
    /// move is set aside, so that it does not block the others. It stays in `backlog`, and its error is the result.
    pub(crate) async fn move_events(self: &Arc<Self>, game: &str, backlog: &mut Vec<Backlog>) -> Result<(), NodeError> {
        let mut result = Ok(());
        let mut halvings = 0;
        while backlog.first().is_some_and(|next| !next.is_set_aside) {
            let events_max = BATCH_EVENTS_MAX >> halvings;
            let aliases_before = backlog.len();
            match self.move_next(game, backlog, (PAIRS_MAX >> halvings).max(1), events_max).await {
                Ok(()) if backlog.len() < aliases_before => halvings = 0,
                Ok(()) => {}
                Err(failure) if !is_caused_by_content(&failure) => return Err(failure),
                Err(_) if events_max > 1 => halvings += 1,
                Err(failure) => {
                    // The move had only the first alias, which is removed only if there is nothing to move.
                    backlog[0].is_set_aside = true;
                    backlog.rotate_left(1);
                    halvings = 0;
                    result = Err(failure);
                }
            }
        }
        result
    }

    /// Runs one move for the first aliases of `backlog`, after removing those of them that are done.
    async fn move_next(
        self: &Arc<Self>,
        game: &str,
        backlog: &mut Vec<Backlog>,
        aliases_max: usize,
        events_max: usize,
    ) -> Result<(), NodeError> {
        let first = backlog.iter().take(aliases_max).take_while(|next| !next.is_set_aside);
        let aliases: Vec<String> = first.map(|next| next.alias.clone()).collect();
        let (views, own) = self.read_identities(game, aliases.clone()).await?;
        let player_of = |(alias, own): (&String, &Identity)| {
            if own.alias_of.is_empty() { alias.clone() } else { own.alias_of.clone() }
        };
        let (target_views, targets) =
            self.read_identities(game, aliases.iter().zip(&own).map(player_of).collect()).await?;

        // A player who does not list the alias has been erased, and the erasure of the alias follows.
        let mut rows = own.iter().zip(&targets);
        let mut used = HashSet::new();
        let mut due = Vec::new();
        backlog.retain_mut(|next| {
            let Some((own, target)) = rows.next() else { return true };
            let through_seq = *next.through_seq.get_or_insert(own.stored_seq);
            let is_due = own.moved_seq < through_seq && !own.is_leaving && target.aliases.contains(&next.alias);
            if is_due && used.insert(own.alias_of.clone()) {
                due.push((next.alias.clone(), Token::of(&own.alias_of)));
            }
            is_due
        });

        let read = move || -> galoo_storage::Result<Vec<AliasWrite>> {
            let mut budget = MoveBudget { events: events_max, bytes: BATCH_BYTES_MAX / 2 };
            let mut writes = Vec::new();
            for (alias, player) in &due {
                let view = view_of(&views, Token::of(alias));
                writes.extend(plan::next_move(view, view_of(&target_views, *player), alias, &mut budget)?);
            }
            Ok(writes)
        };
        let writes = blocking(read).await??;
        if writes.is_empty() {
            return Ok(());
        }
        let events = writes.iter().map(|(write, _)| write.events.len() as u64).sum();
        match self.transact_aliases(game, writes).await? {
            Ok(()) => metrics::counter!("galoo_events_moved_total").increment(events),
            // A concurrent change has made the plan outdated.
            Err(rejection) if rejection.reason() == Reason::PreconditionFailed => sleep(RETRY_DELAY).await,
            Err(rejection) => return Err(NodeError::InvalidState(rejection.detail)),
        }
        Ok(())
    }

    /// Commits the writes of distinct players, or returns the rejection.
    pub(crate) async fn transact_aliases(
        self: &Arc<Self>,
        game: &str,
        writes: Vec<AliasWrite>,
    ) -> Result<Result<(), Rejection>, NodeError> {
        // The events were validated when they were first stored, possibly under other limits.
        let events = writes.iter().flat_map(|(write, _)| &write.events);
        let kinds = events.map(|event| properties::check_profiles(&event.properties)).collect::<Result<Vec<_>, _>>();
        let kinds = kinds.map_err(|error| NodeError::Internal(format!("a stored event is invalid: {error}")))?;
        let properties = all_kinds(kinds.iter().flatten())?;
        drop(kinds);

        let game = self.dispatcher.game(game).await?;
        let completed = self.run_plan(game, Plan::of_aliases(writes, properties), 0, Instant::now() + DEADLINE).await?;
        Ok(completed.map(drop))
    }

    /// Reads the identity rows of players, on any node.
    pub(crate) async fn identities(&self, game: &str, players: Vec<String>) -> Result<Vec<Identity>, NodeError> {
        Ok(self.read_identities(game, players).await?.1)
    }

    /// Like [`Self::identities`], with the views of the players' shards.
    pub(super) async fn read_identities(
        &self,
        game: &str,
        players: Vec<String>,
    ) -> Result<(Vec<View>, Vec<Identity>), NodeError> {
        let tokens: Vec<Token> = players.iter().map(|player| Token::of(player)).collect();
        let views = self.reads.resolved_views(game, &tokens).await?;
        let read = move || -> galoo_storage::Result<_> {
            let rows = players.iter().map(|player| view_of(&views, Token::of(player)).identity(player));
            let rows = rows.collect::<galoo_storage::Result<Vec<_>>>()?;
            Ok((views, rows))
        };
        Ok(blocking(read).await??)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_that_would_chain_or_compete_are_refused() {
        let alias_of = |player: &str| Identity { alias_of: player.to_owned(), ..Identity::default() };
        let with = |count: usize| Identity { aliases: vec!["x".to_owned(); count], ..Identity::default() };
        let status = |alias, own: &Identity, player, target: &Identity| {
            decide(alias, own, player, target).map(|result| (result.status(), result.player_id))
        };
        let refused = Some((Status::Refused, String::new()));
        assert_eq!(status("d", &with(0), "ann", &with(100)), None);
        assert_eq!(status("x", &alias_of("ann"), "ann", &with(100)), Some((Status::Exists, "ann".to_owned())));
        assert_eq!(status("d", &alias_of("ann"), "ann", &with(0)), None, "the player must list it again");
        assert_eq!(status("d", &alias_of("bob"), "ann", &with(0)), Some((Status::Refused, "bob".to_owned())));
        assert_eq!(status("d", &with(0), "d", &with(0)), refused);
        assert_eq!(status("d", &with(1), "ann", &with(0)), refused);
        assert_eq!(status("anonymous-7", &with(0), "ann", &with(0)), refused);
    }
}
