//! Counts the violations of ingest policies, for Prometheus and for SQL.
//!
//! The counts of all nodes add up in one row of the system game per game, with a cell for each event type, property,
//! rule and action. A node adds its counts every second, so a failure loses at most a few seconds of them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use galoo_proto::{
    Hlc, Token,
    data::MutateRequest,
    limits::MUTATIONS_MAX,
    topic::SYSTEM_GAME,
    value::{Cell, Mutation, mutation::Change, value::Kind},
};
use galoo_storage::key::Selection;
use tracing::warn;

use crate::{
    NodeError, SYSTEM_EVENTS_RETENTION_MS, Writes, blocking,
    ingest::{
        action_name,
        policy::{Finding, Policy},
    },
};

const FAMILY: &str = "_galoo.violations";
const FLUSH_DELAY: Duration = Duration::from_secs(1);

/// The counts that are not in the system game yet.
#[derive(Default)]
pub(crate) struct PendingCounts {
    /// By row and qualifier.
    counts: Mutex<BTreeMap<String, BTreeMap<String, i64>>>,
    /// Locked during a flush, so that a read can wait for the counts in flight.
    flushing: tokio::sync::Mutex<()>,
}

/// How often a game's events have violated one rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViolationCount {
    /// The event type after renaming.
    pub event_type: String,
    /// Empty for a rule about the type or the time.
    pub property: String,
    /// The kind of check, such as `range`.
    pub rule: String,
    /// The action that the policy took on the events.
    pub action: String,
    /// The number of events.
    pub events: u64,
    /// When the count last grew, in Unix milliseconds.
    pub last_seen_ms: u64,
}

fn row(policy: &Policy) -> String {
    format!("violations/{}", policy.key)
}

/// Names may contain any character, so the property has a length instead of a separator.
fn qualifier(rule: &str, action: &str, property: &str, event_type: &str) -> String {
    format!("{rule} {action} {} {property}{event_type}", property.len())
}

fn parse(cell: Cell) -> Option<ViolationCount> {
    let Some(Kind::Int(events)) = cell.value?.kind else { return None };
    let mut fields = cell.qualifier.splitn(4, ' ');
    let rule = fields.next()?.to_owned();
    let action = fields.next()?.to_owned();
    let property_bytes = fields.next()?.parse().ok()?;
    let (property, event_type) = fields.next()?.split_at_checked(property_bytes)?;
    Some(ViolationCount {
        event_type: event_type.to_owned(),
        property: property.to_owned(),
        rule,
        action,
        events: events.unsigned_abs(),
        last_seen_ms: Hlc(cell.version).millis(),
    })
}

impl Writes {
    /// Counts the violations of some events.
    pub(super) fn count_violations(self: &Arc<Self>, policy: &Policy, findings: &[&Finding]) {
        let mut totals = BTreeMap::<_, u32>::new();
        for finding in findings {
            for (rule, property) in &finding.violations {
                let key = (finding.event_type.as_str(), property.as_str(), rule.name(), action_name(finding.action));
                *totals.entry(key).or_default() += 1;
            }
        }
        if totals.is_empty() {
            return;
        }

        let mut pending = self.violations.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let needs_flush = pending.is_empty();
        let cells = pending.entry(row(policy)).or_default();
        for ((event_type, property, rule, action), count) in totals {
            let label = if policy.declares(event_type) { event_type } else { "(undeclared)" };
            let labels = [
                ("game", policy.game.clone()),
                ("event_type", label.to_owned()),
                ("rule", rule.to_owned()),
                ("action", action.to_owned()),
            ];
            metrics::counter!("galoo_ingest_violations_total", &labels).increment(count.into());
            let cell = qualifier(rule, action, property, policy.counted_name(event_type));
            *cells.entry(cell).or_default() += i64::from(count);
        }
        drop(pending);

        if needs_flush {
            let writes = self.clone();
            self.local.runtime().spawn(async move {
                tokio::time::sleep(FLUSH_DELAY).await;
                if let Err(error) = writes.flush_violations().await {
                    warn!(%error, "cannot store the counts of ingest violations");
                }
            });
        }
    }

    async fn flush_violations(self: &Arc<Self>) -> Result<(), NodeError> {
        let _flushing = self.violations.flushing.lock().await;
        let rows = std::mem::take(&mut *self.violations.counts.lock().unwrap_or_else(PoisonError::into_inner));
        for (row, cells) in rows {
            self.catalog.ensure_system_game().await?;
            let increment = |(qualifier, count): (String, i64)| Mutation {
                family: FAMILY.to_owned(),
                qualifier,
                change: Some(Change::Increment(count)),
                ttl_ms: Some(SYSTEM_EVENTS_RETENTION_MS),
                ..Mutation::default()
            };
            let increments: Vec<Mutation> = cells.into_iter().map(increment).collect();
            for mutations in increments.chunks(MUTATIONS_MAX) {
                let request = MutateRequest {
                    game: SYSTEM_GAME.to_owned(),
                    player_id: row.clone(),
                    mutations: mutations.to_vec(),
                    ..MutateRequest::default()
                };
                self.mutate(request).await?.map_err(|rejection| NodeError::InvalidState(rejection.detail))?;
            }
        }
        Ok(())
    }

    /// Returns the violations that all nodes have counted for a game. A count expires 14 days after it last grew.
    pub async fn violation_counts(self: &Arc<Self>, game: &str) -> Result<Vec<ViolationCount>, NodeError> {
        let Some(policy) = self.latest_policy(game).await? else { return Ok(Vec::new()) };
        self.flush_violations().await?;
        let row = row(&policy);
        let Some(view) = self.system_view(Token::of(&row)).await? else { return Ok(Vec::new()) };
        let read = move || view.cells(&row, &Selection::Family(FAMILY).into());
        let cells = blocking(read).await??;
        let unreadable = || NodeError::Internal("a count of violations has an unsupported format".to_owned());
        cells.into_iter().map(|cell| parse(cell).ok_or_else(unreadable)).collect()
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::value::Value;

    use super::*;

    #[test]
    fn the_stored_form_is_stable() {
        let qualifier = qualifier("range", "warn", "a é", "b 1");
        assert_eq!(qualifier, "range warn 4 a éb 1");
        let value = Some(Value { kind: Some(Kind::Int(3)) });
        let count = parse(Cell { qualifier, value, ..Cell::default() }).unwrap();
        assert_eq!((&*count.property, &*count.event_type, &*count.rule, count.events), ("a é", "b 1", "range", 3));
    }
}
