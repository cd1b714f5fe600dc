//! Rolls a player back to a past time with a compensating change.
//!
//! An attempt compares the player's past and current cells in one view, and commits the differences and an event as one
//! transaction, on the condition that the row still has that view's version. Otherwise it starts again.
//! A row without cells has version 0 before and after an erasure, so its condition also covers the shard's erasures.
//!
//! Attempts differ in content, so they cannot share a transaction's idempotency key. The [`event`] stores the key
//! instead, and each attempt looks for it in its view. If another attempt commits after that view, the precondition
//! fails.

mod event;

use std::{sync::Arc, time::Duration};

use galoo_proto::{
    Hlc, Token,
    admin::{CellChange, RollbackPlayerRequest, RollbackPlayerResponse, player_history_response::Limit},
    command::{CommitTransaction, TransactionPart, outcome, rejection::Reason},
    data::TransactRequest,
    limits::{BATCH_BYTES_MAX, HISTORY_PAGE_BYTES_MAX, HISTORY_PAGE_CHANGES_MAX, MUTATIONS_MAX, TTL_MS_MAX},
    state,
    topic::INTERNAL_FAMILY_PREFIX,
    validate,
    value::{
        Invariant, Leaderboard, Mutation, Null, PlayerWrite, Precondition, Value, leaderboard::Mode, mutation::Change,
        precondition::Test, value,
    },
};
use galoo_storage::view::{RollbackPlan, View};
use prost::Message;
use tonic::Status;

use super::{
    RequestContext, Service, end_of_millisecond,
    history::selection,
    routing::{Scope, admin_client},
};
use crate::{Node, NodeError, blocking};

/// Maximum attempts of a rollback whose player keeps changing.
const ATTEMPTS_MAX: u64 = 16;
/// Maximum random delay before another attempt, in milliseconds.
const ATTEMPT_DELAY_MS_MAX: u64 = 20;
/// Maximum number of violations that a dry run describes.
const VIOLATIONS_MAX: usize = 100;
/// The advice for a rollback that would change a conserved sum.
const CONSERVED_HINT: &str = "a rollback changes only this player; pass --source-and-sink to let it change the sum";

impl Service {
    /// Restores a player's cells to a past time. Runs on a replica of the player's shard.
    pub async fn rollback_player(
        &self,
        context: RequestContext,
        request: RollbackPlayerRequest,
    ) -> Result<RollbackPlayerResponse, Status> {
        validate::rollback(&request).map_err(NodeError::from)?;
        let node = self.node()?;
        if let Some(peer) = Scope::Player(&request.game, &request.player_id).target(node, context).await? {
            return Ok(admin_client(&peer)?.rollback_player(peer.request(request)).await?.into_inner());
        }
        Ok(roll_back(node, request).await?)
    }
}

async fn roll_back(node: &Arc<Node>, request: RollbackPlayerRequest) -> Result<RollbackPlayerResponse, NodeError> {
    let to = end_of_millisecond(request.to_ms);
    if node.clock().is_future(to) {
        let to_ms = request.to_ms;
        let now_ms = node.clock().cluster_time_ms();
        let message = format!("cannot roll back to {to_ms} (Unix milliseconds): it is in the future; now is {now_ms}");
        return Err(NodeError::InvalidRequest(message));
    }
    for _ in 0..ATTEMPTS_MAX {
        let view = node.reads().view_as_of(&request.game, Token::of(&request.player_id), to.0).await?;
        let copy = request.clone();
        let erased = view.erased();
        let planned_view = view.clone();
        let planned = blocking(move || plan_attempt(&planned_view, &copy, to));
        let (mut response, transaction) = planned.await??;
        let Some(transaction) = transaction else { return Ok(response) };
        if request.dry_run {
            response.violations.extend(unique_violations(node, view, transaction).await?);
            response.violations.truncate(VIOLATIONS_MAX);
            return Ok(response);
        }
        let guard = erasure_guard(&transaction, erased);
        let rejection = match node.writes().transact_rollback(transaction, guard).await? {
            Ok(committed) => {
                response.version = committed.version;
                response.changes.iter_mut().for_each(|change| change.version = committed.version);
                return Ok(response);
            }
            Err(rejection) => rejection,
        };
        if rejection.reason() != Reason::PreconditionFailed {
            // A violated bound names its write, and a changed sum does not.
            let changes_sum = rejection.reason() == Reason::InvariantViolated && rejection.write.is_none();
            let hint = if changes_sum { format!("; {CONSERVED_HINT}") } else { String::new() };
            return Err(NodeError::InvalidState(format!("cannot roll back: {}{hint}", rejection.detail)));
        }
        tokio::time::sleep(Duration::from_millis(rand::random_range(0..=ATTEMPT_DELAY_MS_MAX))).await;
    }
    Err(NodeError::InvalidState(format!(
        "cannot roll back: during each of {ATTEMPTS_MAX} attempts, player {:?} changed or its shard erased a player; \
         stop the player's writes first",
        request.player_id
    )))
}

/// Returns `erased`, the shard's last erasure, if the transaction's own precondition cannot detect a later one. Other
/// rollbacks are unguarded, so that erasures of other players do not restart them.
fn erasure_guard(transaction: &TransactRequest, erased: Hlc) -> Option<Hlc> {
    let mut preconditions = transaction.writes.iter().flat_map(|write| &write.preconditions);
    preconditions.any(|precondition| precondition.test == Some(Test::Version(0))).then_some(erased)
}

/// Returns the response without a version, and the transaction if the rollback changes a cell.
fn plan_attempt(
    view: &View,
    request: &RollbackPlayerRequest,
    to: Hlc,
) -> Result<(RollbackPlayerResponse, Option<TransactRequest>), NodeError> {
    if let Some(first) = event::first_result(view, request)? {
        return Ok((first, None));
    }
    check_history(view, request, to)?;
    // The rest of such a collection has history, and restoring only that part would corrupt it.
    let includes_redis = request.family.is_empty() || request.family.starts_with(INTERNAL_FAMILY_PREFIX);
    if includes_redis && view.has_overflow(&request.player_id)? {
        return Err(NodeError::InvalidState(format!(
            "cannot roll back: player {:?} has a large Redis collection, which has no history; roll back one family \
             at a time, or delete that key first",
            request.player_id
        )));
    }
    let plan = view.plan_rollback(&request.player_id, &selection(&request.family, ""), to)?;
    let mut response = RollbackPlayerResponse { cells_changed: plan.changes.len() as u64, ..Default::default() };
    if plan.changes.is_empty() {
        return Ok((response, None));
    }
    let transaction = transaction(request, &plan, &view.leaderboard_definitions()?)?;
    if request.dry_run {
        response.violations = violations(&view.invariants()?.invariants, &plan.changes, request.source_and_sink);
    }
    let mut bytes = 0;
    let fits = |change: &CellChange| {
        let is_first = bytes == 0;
        bytes += change.encoded_len();
        is_first || bytes <= HISTORY_PAGE_BYTES_MAX
    };
    response.changes = plan.changes.into_iter().take(HISTORY_PAGE_CHANGES_MAX as usize).take_while(fits).collect();
    Ok((response, Some(transaction)))
}

/// Fails unless the player's state at `to` is known.
fn check_history(view: &View, request: &RollbackPlayerRequest, to: Hlc) -> Result<(), NodeError> {
    let (start, limit) = view.history_start(&request.player_id)?;
    if to >= start {
        return Ok(());
    }
    let start_ms = start.millis();
    let cause = match limit {
        Limit::Retention => format!(
            "the history is retained from {start_ms}; `galoo game alter --history-retention` keeps more in future"
        ),
        Limit::Erasure => format!("the player was erased at {start_ms}"),
        Limit::PossibleErasure => format!(
            "the player may have been erased since: its shard has erased a player, and has no state of this one from \
             before {start_ms}"
        ),
    };
    Err(NodeError::InvalidRequest(format!("cannot roll back to {} (Unix milliseconds): {cause}", request.to_ms)))
}

/// Builds the transaction of a plan. Two rows have at most 200,000 cells, so it never needs too many writes.
fn transaction(
    request: &RollbackPlayerRequest,
    plan: &RollbackPlan,
    boards: &[Leaderboard],
) -> Result<TransactRequest, NodeError> {
    let write = |changes: &[CellChange]| PlayerWrite {
        player_id: request.player_id.clone(),
        mutations: changes.iter().map(|change| mutation(change, plan.now)).collect(),
        ..Default::default()
    };
    let unchanged = Precondition { test: Some(Test::Version(plan.row_version)), ..Default::default() };
    let mut writes: Vec<PlayerWrite> = plan.changes.chunks(MUTATIONS_MAX).map(write).collect();
    let mut preconditions = vec![unchanged];
    let mutations = writes.iter_mut().flat_map(|write| &mut write.mutations);
    for (mutation, ((change, written), entries)) in
        mutations.zip(plan.changes.iter().zip(&plan.written).zip(&plan.entries))
    {
        if !boards.iter().any(|board| board.is_score_cell(&change.family, &change.qualifier)) {
            continue;
        }
        mutation.restored_entries.clone_from(entries);

        // The rest is for a leaderboard whose history starts too late to have a restored entry.
        mutation.restored_from_ms = written.map(|written| written.millis().cast_signed());
        if let Some(difference) = summed_difference(change, boards) {
            mutation.change = Some(Change::Increment(difference));
            // The expiry of the old value would not change the row's version.
            let family = change.family.clone();
            let qualifier = change.qualifier.clone();
            preconditions.push(Precondition { family, qualifier, test: change.old_value.clone().map(Test::Equals) });
        } else if let (Some(old), Some(new)) = (&change.old_value, &change.new_value) {
            mutation.summand = state::summand(old.kind.as_ref(), new.kind.as_ref());
        }
    }
    if let Some(first) = writes.first_mut() {
        first.preconditions = preconditions;
        first.events.push(event::of(request, plan));
    }
    let transaction = TransactRequest {
        game: request.game.clone(),
        writes,
        idempotency_key: String::new(),
        source: request.source_and_sink,
        sink: request.source_and_sink,
        ..Default::default()
    };
    let bytes = transaction.encoded_len();
    if bytes > BATCH_BYTES_MAX {
        return Err(NodeError::InvalidRequest(format!(
            "cannot roll back: restoring {} cells takes {bytes} bytes, and the limit of a transaction is \
             {BATCH_BYTES_MAX}; roll back one family at a time with --family",
            plan.changes.len()
        )));
    }
    Ok(transaction)
}

/// Returns the increment that restores an integer cell of a `sum` leaderboard. A put would add the restored value to
/// the score instead of undoing the later increments.
fn summed_difference(change: &CellChange, boards: &[Leaderboard]) -> Option<i64> {
    let sums =
        |board: &Leaderboard| board.mode() == Mode::Sum && board.is_score_cell(&change.family, &change.qualifier);
    let difference = integer(change.new_value.as_ref())?.checked_sub(integer(change.old_value.as_ref())?)?;
    // An increment would turn a float into an integer, so a float is put back with a summand.
    let is_integer = matches!(change.old_value, Some(Value { kind: Some(value::Kind::Int(_)) }));
    (is_integer && boards.iter().any(sums)).then_some(difference)
}

fn integer(value: Option<&Value>) -> Option<i64> {
    value?.as_integer()
}

fn mutation(change: &CellChange, now: Hlc) -> Mutation {
    let family = change.family.clone();
    let qualifier = change.qualifier.clone();
    let (edit, ttl_ms) = match (&change.new_value, change.expires_ms) {
        (None, _) => (Change::Delete(Null::Null.into()), None),
        // An explicit TTL of 0 overrides the family's TTL.
        (Some(value), 0) => (Change::Put(value.clone()), Some(0)),
        (Some(value), expires_ms) => {
            (Change::Put(value.clone()), Some(expires_ms.saturating_sub(now.millis()).clamp(1, TTL_MS_MAX)))
        }
    };
    Mutation { family, qualifier, change: Some(edit), ttl_ms, ..Default::default() }
}

/// Predicts the violations of unique indexes for a dry run. It finds none if an invariant rejects the rollback first.
async fn unique_violations(node: &Node, view: View, transaction: TransactRequest) -> Result<Vec<String>, NodeError> {
    let TransactRequest { game, writes, .. } = transaction;
    let player_id = writes[0].player_id.clone();
    let mutations = writes.into_iter().flat_map(|write| write.mutations).collect();
    let writes = vec![PlayerWrite { player_id, mutations, ..PlayerWrite::default() }];
    let part = Some(TransactionPart { writes, players: vec![0], ..TransactionPart::default() });
    let commit = CommitTransaction { part, ..CommitTransaction::default() };

    let preview = blocking(move || view.preview_commits(vec![commit])).await??.pop();
    let indexes = match preview.and_then(|outcome| outcome.result) {
        Some(outcome::Result::ClaimsNeeded(needed)) => node.reads().violated_indexes(&game, &needed.claims).await?,
        Some(outcome::Result::Rejected(rejection)) if rejection.reason() == Reason::UniqueViolated => {
            [rejection.invariant].into()
        }
        _ => return Ok(Vec::new()),
    };
    Ok(indexes.iter().map(|name| format!("unique index {name:?} already has a restored value")).collect())
}

/// Predicts the violations of invariants for a dry run. For a real rollback, the shard decides.
fn violations(rules: &[Invariant], changes: &[CellChange], source_and_sink: bool) -> Vec<String> {
    let violation = |rule: &Invariant, change: &CellChange| {
        if rule.family != change.family || !(rule.qualifier.is_empty() || rule.qualifier == change.qualifier) {
            return None;
        }
        let new = integer(change.new_value.as_ref());
        let growth = i128::from(new.unwrap_or(0)) - i128::from(integer(change.old_value.as_ref()).unwrap_or(0));
        let effect = match (new, rule.floor, rule.ceiling) {
            (None, ..) if change.new_value.is_some() => "would not be an integer".to_owned(),
            (Some(new), Some(floor), _) if new < floor => format!("would be {new}, below the floor {floor}"),
            (Some(new), _, Some(ceiling)) if new > ceiling => format!("would be {new}, above the ceiling {ceiling}"),
            _ if rule.conserved && growth != 0 && !source_and_sink => {
                format!("is conserved, but its sum would change by {growth:+}; {CONSERVED_HINT}")
            }
            _ => return None,
        };
        Some(format!("invariant {:?}: {}:{} {effect}", rule.name, change.family, change.qualifier))
    };
    let mut found = Vec::new();
    for rule in rules {
        let remaining = VIOLATIONS_MAX - found.len();
        found.extend(changes.iter().filter_map(|change| violation(rule, change)).take(remaining));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(qualifier: &str, kind: value::Kind) -> CellChange {
        let new_value = Some(Value { kind: Some(kind) });
        CellChange { family: "s".into(), qualifier: qualifier.into(), new_value, ..Default::default() }
    }

    fn planned(changes: Vec<CellChange>) -> Result<TransactRequest, NodeError> {
        let written = vec![None; changes.len()];
        let entries = vec![Vec::new(); changes.len()];
        let plan = RollbackPlan { written, entries, changes, row_version: 7, now: Hlc::from_millis(1_000) };
        transaction(&RollbackPlayerRequest { player_id: "ann".into(), ..Default::default() }, &plan, &[])
    }

    #[test]
    fn a_large_rollback_is_one_transaction_or_is_refused() {
        let many = (0..20_001).map(|cell| put(&cell.to_string(), value::Kind::Int(1))).collect();
        let writes = planned(many).expect("fits").writes;
        assert_eq!((writes.len(), writes[20].mutations.len()), (21, 1));
        assert_eq!(writes[0].preconditions[0].test, Some(Test::Version(7)));
        assert_eq!(validate::event(&writes[0].events[0]), Ok(()));
        let large = (0..5).map(|cell| put(&cell.to_string(), value::Kind::Bytes(vec![0; 1 << 20]))).collect();
        assert!(planned(large).expect_err("is too large").to_string().contains("--family"));
    }

    #[test]
    fn only_the_rollback_of_an_empty_row_is_guarded_against_erasures() {
        let guard = |row_version| {
            let plan = RollbackPlan {
                changes: vec![put("x", value::Kind::Int(1))],
                written: vec![None],
                entries: vec![Vec::new()],
                row_version,
                now: Hlc(9),
            };
            erasure_guard(&transaction(&RollbackPlayerRequest::default(), &plan, &[]).expect("fits"), Hlc(5))
        };
        assert_eq!([0, 7].map(guard), [Some(Hlc(5)), None]);
    }

    #[test]
    fn a_restored_value_gets_the_rest_of_its_lifetime() {
        let ttl_ms = |expires_ms| {
            mutation(&CellChange { expires_ms, ..put("x", value::Kind::Int(1)) }, Hlc::from_millis(1_000)).ttl_ms
        };
        assert_eq!([0, 1_000, 1_500].map(ttl_ms), [Some(0), Some(1), Some(500)]);
    }

    #[test]
    fn a_dry_run_predicts_each_kind_of_violation() {
        let name = "r".to_owned();
        let family = "s".to_owned();
        let rules =
            [Invariant { name, family, floor: Some(0), ceiling: Some(9), conserved: true, ..Default::default() }];
        for (kind, source_and_sink, expected) in [
            (value::Kind::Int(-1), true, Some("below the floor 0")),
            (value::Kind::Int(10), true, Some("above the ceiling 9")),
            (value::Kind::Bool(true), true, Some("not be an integer")),
            (value::Kind::Int(5), false, Some("would change by +5")),
            (value::Kind::Int(5), true, None),
            (value::Kind::Int(0), false, None),
        ] {
            let found = violations(&rules, &[put("x", kind)], source_and_sink);
            assert_eq!(found.len(), usize::from(expected.is_some()), "{found:?}");
            assert!(expected.is_none_or(|text| found[0].contains(text)), "{found:?}");
        }
    }
}
