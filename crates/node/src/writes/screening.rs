//! Applies a game's ingest policy to each kind of write.
//!
//! A write that the policy rejects may be the retry of one that an earlier policy accepted. So if it has a producer or
//! an idempotency key, its shards decide: they return the first outcome if they have one.
//!
//! The events of a mutation, a transaction or an `UPDATE` are atomic with another change, so they cannot wait in the
//! quarantine. They are rejected instead.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, PoisonError, RwLock},
};

use galoo_cluster::router::Game;
use galoo_proto::{
    GameId, Token,
    access::is_reserved,
    command::{MutatePlayer, Verdict, WithheldEvent, rejection::Reason},
    data::{AppendRequest, EventNotice, event_notice::Status},
    meta::{GameRecord, ViolationAction},
    validate::Invalid,
    value::{Event, PlayerWrite},
};
use tracing::warn;

use super::{
    append::{AppendOptions, PartResult, check_event, is_import},
    idempotency,
    quarantine::dead_letter,
    reroute::parts_of,
};
use crate::{
    EventChange, NodeError, Writes,
    ingest::{
        batch::{Arrival, RejectionScope, Screened, is_clock_wrong},
        policy::{Finding, Policy},
    },
};

/// The reason of an event that an earlier attempt withheld, if this one finds no violation.
const EARLIER_VIOLATION: &str = "the event violated the game's ingest policy when it was first sent";

/// The reason of a [late event](galoo_storage::erasure::late).
const LATE: &str = "the player was erased after the event's time";

/// The compiled policies, by game id.
#[derive(Default)]
pub(crate) struct Policies(RwLock<HashMap<u64, Arc<Policy>>>);

/// Removes the late events from a part's withheld ones, and returns their sorted positions. `sent` is as in [`annotate`].
fn take_late(part: &mut PartResult, sent: &[(u32, Token, Event)]) -> Vec<u32> {
    let dropped = part.withheld.extract_if(.., |withheld| withheld.verdict() == Verdict::Drop);
    let late: HashSet<(u64, u32)> = dropped.map(|withheld| (withheld.token, withheld.ordinal)).collect();
    let mut ordinals = HashMap::<Token, u32>::new();
    let mut positions = Vec::new();
    for (position, token, _) in sent.iter().filter(|(_, token, _)| !late.is_empty() && part.range.contains(*token)) {
        let ordinal = ordinals.entry(*token).or_default();
        positions.extend(late.contains(&(token.0, *ordinal)).then_some(*position));
        *ordinal += 1;
    }
    positions.sort_unstable();
    positions
}

/// Explains a part's result to its client. Returns the part's dead letters, and adds its new violations to `counted`.
///
/// `sent` has the events of the part's command in batch order, each with its position and its token.
fn annotate<'s>(
    part: &mut PartResult,
    sent: &[(u32, Token, Event)],
    screened: &'s Screened,
    policy: &Policy,
    counted: &mut Vec<&'s Finding>,
) -> Vec<Event> {
    let range = part.range;
    let own = sent.iter().filter(|(_, token, _)| range.contains(*token));
    let is_duplicate = match &mut part.result {
        Ok(Ok(appended)) => appended.duplicate,
        Ok(Err(rejection)) if rejection.reason() == Reason::EventRejected => {
            rejection.detail = screened.refusal(rejection.index as usize).unwrap_or_default();
            let found = own.filter_map(|(position, ..)| screened.findings.get(&(*position as usize)));
            counted.extend(found.map(|(finding, _)| finding).filter(|found| found.action == ViolationAction::Reject));
            return Vec::new();
        }
        _ => return Vec::new(),
    };

    let withheld: HashMap<(u64, u32), WithheldEvent> =
        part.withheld.iter().map(|withheld| ((withheld.token, withheld.ordinal), *withheld)).collect();
    let mut ordinals = HashMap::<Token, u32>::new();
    let mut letters = Vec::new();
    for (position, token, event) in own {
        let ordinal = ordinals.entry(*token).or_default();
        let first = withheld.get(&(token.0, *ordinal));
        *ordinal += 1;

        let found = screened.findings.get(&(*position as usize));
        let message = found.map_or(EARLIER_VIOLATION, |(_, message)| message.as_str());
        let (status, message) = match first {
            _ if screened.verdict(*position as usize) == Verdict::Drop => (Status::Dropped, "the player is blocked"),
            Some(first) if first.verdict() == Verdict::Quarantine => {
                let reason = found.map_or(EARLIER_VIOLATION, |(finding, _)| finding.reason.as_str());
                letters.push(dead_letter(policy, event, first, reason));
                (Status::Quarantined, message)
            }
            Some(_) => (Status::Rejected, message),
            None if found.is_some_and(|(finding, _)| finding.action == ViolationAction::Warn) => {
                (Status::Warned, message)
            }
            None => continue,
        };
        part.notices.push(EventNotice { index: *position, status: status.into(), message: message.to_owned() });
        if !is_duplicate {
            counted.extend(found.map(|(finding, _)| finding));
        }
    }
    letters
}

impl Writes {
    /// Returns a game's compiled policy. A game without one costs a single comparison.
    pub(super) fn policy_of(&self, record: &GameRecord) -> Option<Arc<Policy>> {
        let declared = record.ingest_policy.as_ref()?;
        let cached = self.policies.0.read().unwrap_or_else(PoisonError::into_inner).get(&record.id).cloned();
        if let Some(policy) = cached.filter(|policy| policy.revision >= declared.revision) {
            return Some(policy);
        }

        let policy = Arc::new(Policy::compile(&record.name, declared));
        let meta = self.local.meta();
        let mut policies = self.policies.0.write().unwrap_or_else(PoisonError::into_inner);
        policies.retain(|game, _| meta.game_with_id(GameId(*game)).is_some());
        policies.insert(record.id, policy.clone());
        Some(policy)
    }

    /// Like [`Self::policy_of`], with every change that was acknowledged before the call.
    pub(super) async fn latest_policy(&self, game: &str) -> Result<Option<Arc<Policy>>, NodeError> {
        let (meta, _) = self.catalog.read_latest_meta(game).await?;
        Ok(meta.game(game).and_then(|record| self.policy_of(record)))
    }

    /// Gives a batch's events their times and applies the game's policy. Returns `None` if the shards need no
    /// instructions.
    pub(super) fn screen_append(
        self: &Arc<Self>,
        game: &Game,
        request: &mut AppendRequest,
        options: &AppendOptions,
    ) -> Result<Option<Screened>, Invalid> {
        let policy = if options.is_exempt { None } else { self.policy_of(&game.record) };
        let now_ms = || self.clock.cluster_time_ms().cast_signed();
        let sent_at_ms = options.sent_at_ms.filter(|sent_at_ms| is_clock_wrong(*sent_at_ms, now_ms()));
        if policy.is_none() && sent_at_ms.is_none() {
            if let Some(time_ms) = options.default_time_ms {
                idempotency::stamp_events(&mut request.events, time_ms);
            }
            return Ok(None);
        }

        let is_imported = request.producer.as_ref().is_some_and(is_import);
        let scope = match (options.rejects_singly, is_imported) {
            (true, _) => RejectionScope::Event,
            (false, true) => RejectionScope::Part,
            (false, false) => RejectionScope::Batch,
        };
        let address = options.address.filter(|_| policy.as_ref().is_some_and(|policy| policy.adds_location()));
        let arrival = Arrival {
            received_ms: now_ms(),
            sent_at_ms,
            default_time_ms: options.default_time_ms,
            location: address.map(|address| self.local.config().geoip.locate(address)).unwrap_or_default(),
            scope,
            has_producer: request.producer.is_some(),
            is_untyped: request.producer.as_ref().is_some_and(|producer| producer.is_untyped),
        };
        Screened::new(policy, &mut request.events, &arrival).map(Some)
    }

    /// Completes the `parts` of a command: adds their notices, stores their dead letters and counts their violations.
    /// A part whose dead letters are not stored gets an unknown outcome, so that its client retries.
    pub(super) async fn finish_screening(
        self: &Arc<Self>,
        screened: Option<&Screened>,
        command: &[u8],
        parts: &mut [PartResult],
    ) {
        let mut sent = Vec::new();
        for part in parts_of(command) {
            let events = part.places.into_iter().zip(part.events);
            sent.extend(events.map(|(position, event)| (position, Token::of(&event.player_id), event)));
        }
        // The shard decides these by itself, so they need no policy.
        let late: Vec<Vec<u32>> = parts.iter_mut().map(|part| take_late(part, &sent)).collect();
        self.apply_verdicts(screened, &sent, parts).await;
        for (part, late) in parts.iter_mut().zip(late).filter(|(_, late)| !late.is_empty()) {
            let notice = |index| EventNotice { index, status: Status::Dropped.into(), message: LATE.to_owned() };
            part.notices.retain(|notice| late.binary_search(&notice.index).is_err());
            part.notices.extend(late.into_iter().map(notice));
            part.notices.sort_by_key(|notice| notice.index);
        }
    }

    /// Reports the verdicts of the game's policy, and stores the quarantined events.
    async fn apply_verdicts(
        self: &Arc<Self>,
        screened: Option<&Screened>,
        sent: &[(u32, Token, Event)],
        parts: &mut [PartResult],
    ) {
        let Some((screened, policy)) = screened.zip(screened.and_then(|screened| screened.policy.as_deref())) else {
            // Another node took the first attempt, with a policy that has not reached this one yet.
            for part in parts.iter_mut().filter(|part| !part.withheld.is_empty()) {
                part.result = Err(NodeError::OutcomeUnknown { shard: part.shard });
            }
            return;
        };

        let mut counted = Vec::new();
        let mut letters = Vec::new();
        for part in parts.iter_mut() {
            letters.extend(annotate(part, sent, screened, policy, &mut counted));
        }
        self.count_violations(policy, &counted);

        if !letters.is_empty()
            && let Err(error) = self.clone().store_dead_letters(letters).await
        {
            warn!(game = %policy.game, %error, "cannot store quarantined events; their client must retry");
            for part in parts.iter_mut().filter(|part| !part.withheld.is_empty()) {
                part.result = Err(NodeError::OutcomeUnknown { shard: part.shard });
            }
        }
    }

    /// Applies the rules and the checks to events that are atomic with another change, and counts their violations.
    /// Returns the messages of the warnings, or else that of the first rejection.
    fn screen_atomic(
        self: &Arc<Self>,
        policy: &Policy,
        events: Vec<&mut Event>,
        received_ms: Option<i64>,
    ) -> Result<Result<Vec<String>, String>, Invalid> {
        let mut warnings = Vec::new();
        let mut findings = Vec::new();
        for event in events.into_iter().filter(|event| !is_reserved(event)) {
            if let Some(changed) = policy.rewrite(event, &Vec::new())? {
                *event = changed;
            }
            let Some(finding) = policy.check(event, received_ms) else { continue };
            check_event(event)?;
            let message = finding.message(event);
            if finding.action != ViolationAction::Warn {
                self.count_violations(policy, &[&Finding { action: ViolationAction::Reject, ..finding }]);
                return Ok(Err(format!("{message}; nothing was changed")));
            }
            warnings.push(message);
            findings.push(finding);
        }
        self.count_violations(policy, &findings.iter().collect::<Vec<_>>());
        Ok(Ok(warnings))
    }

    /// Applies the game's policy to the events of a mutation that does not have its batch id yet.
    pub(super) fn screen_mutation(
        self: &Arc<Self>,
        game: &Game,
        mutate: &mut MutatePlayer,
        has_producer: bool,
    ) -> Result<(), Invalid> {
        if mutate.events.is_empty() {
            return Ok(());
        }
        let Some(policy) = self.policy_of(&game.record) else { return Ok(()) };
        mutate.events.retain(|event| is_reserved(event) || !policy.blocks(event));
        let received_ms = Some(self.clock.cluster_time_ms().cast_signed());
        match self.screen_atomic(&policy, mutate.events.iter_mut().collect(), received_ms)? {
            Ok(_) => {}
            Err(message) if has_producer => {
                // The events after the rejected one have not passed the rules, so they must not reach the log.
                mutate.events.clear();
                mutate.refusal = message;
            }
            Err(message) => return Err(Invalid::Rejected(message)),
        }
        Ok(())
    }

    /// Applies the game's policy to the events of a transaction. Returns the message of a refusal.
    pub(super) fn screen_transaction(
        self: &Arc<Self>,
        game: &Game,
        writes: &mut [PlayerWrite],
    ) -> Result<Option<String>, Invalid> {
        let Some(policy) = self.policy_of(&game.record) else { return Ok(None) };
        for write in writes.iter_mut() {
            write.events.retain(|event| is_reserved(event) || !policy.blocks(event));
        }
        let events = writes.iter_mut().flat_map(|write| write.events.iter_mut()).collect();
        let checked = self.screen_atomic(&policy, events, Some(self.clock.cluster_time_ms().cast_signed()))?;
        Ok(checked.err())
    }

    /// Applies the game's rules and schemas to the replacements of an `UPDATE`, and returns the warnings. Their players
    /// and times do not change, so they are not checked again.
    pub async fn screen_replacements(
        self: &Arc<Self>,
        game: &str,
        changes: &mut [EventChange],
    ) -> Result<Vec<String>, NodeError> {
        let game = self.dispatcher.game(game).await?;
        let Some(policy) = self.policy_of(&game.record) else { return Ok(Vec::new()) };
        let events = changes.iter_mut().filter_map(|change| change.replacement.as_deref_mut()).collect();
        Ok(self.screen_atomic(&policy, events, None)?.map_err(Invalid::Rejected)?)
    }

    /// Fails if the game's policy rejects one of `events`, for a caller that appends them in several batches.
    pub async fn check_accepted(self: &Arc<Self>, game: &str, events: &[Event]) -> Result<(), NodeError> {
        let game = self.dispatcher.game(game).await?;
        let Some(policy) = self.policy_of(&game.record) else { return Ok(()) };
        let received_ms = Some(self.clock.cluster_time_ms().cast_signed());
        for event in events.iter().filter(|event| !is_reserved(event) && !policy.blocks(event)) {
            let changed = policy.rewrite(event, &Vec::new())?;
            let changed = policy.with_declared_kinds(changed.as_ref().unwrap_or(event)).or(changed);
            let finding = policy.check(changed.as_ref().unwrap_or(event), received_ms);
            if let Some(finding) = finding.filter(|finding| finding.action == ViolationAction::Reject) {
                self.count_violations(&policy, &[&finding]);
                return Err(Invalid::Rejected(format!("{}; nothing was stored", finding.message(event))).into());
            }
        }
        Ok(())
    }
}
