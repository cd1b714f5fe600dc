//! The rate limits of API keys, users and games. Each node counts the operations that its own clients send.
//!
//! A limit allows a burst of one second. A request is admitted while any of the burst is left, even if it has more
//! operations than that, so a large batch delays later requests instead of failing forever.

use std::{collections::HashMap, sync::Mutex, time::Duration};

use galoo_auth::CertificateRole;
use galoo_proto::access::{Subject, subject::Kind};
use tokio::time::Instant;

use super::Principal;
use crate::{Access, NodeError, TokenBucket};

pub(super) const BURST: Duration = Duration::from_secs(1);
/// The number of buckets above which full ones are removed.
const BUCKETS_PRUNED_AT: usize = 1_024;

/// For each subject, the limit that was last applied and its bucket.
#[derive(Default)]
pub(super) struct Buckets(Mutex<HashMap<Subject, (u64, TokenBucket)>>);

impl Buckets {
    /// Takes `operations` from all of the buckets or from none. Each has a limit above 0 per second.
    fn take(&self, limits: Vec<(Subject, u64)>, operations: u64, now: Instant) -> Result<(), NodeError> {
        let mut buckets = self.0.lock().expect("rate limit lock poisoned");
        // A changed limit starts with a full bucket.
        let current = |buckets: &HashMap<Subject, (u64, TokenBucket)>, subject: &Subject, limit: u64| {
            let stored = buckets.get(subject).filter(|(applied, _)| *applied == limit);
            stored.map_or(TokenBucket::full(now), |(_, bucket)| *bucket)
        };

        let waits = limits.iter().filter_map(|(subject, limit)| {
            Some((current(&buckets, subject, *limit).deficit(now).checked_sub(BURST)?, subject, limit))
        });
        // A retry must pass every bucket, so the client gets the longest delay.
        if let Some((wait, subject, limit)) = waits.max_by_key(|(wait, ..)| *wait) {
            metrics::counter!("galoo_rate_limited_total").increment(1);
            let cause = format!("{subject} exceeds its limit of {limit} operations per second");
            return Err(NodeError::RateLimited { cause, retry_after: wait + Duration::from_millis(1) });
        }

        for (subject, limit) in limits {
            let cost = Duration::from_nanos(operations.saturating_mul(1_000_000_000) / limit);
            let mut bucket = current(&buckets, &subject, limit);
            bucket.take(cost, now);
            if buckets.insert(subject, (limit, bucket)).is_none() && buckets.len() > BUCKETS_PRUNED_AT {
                buckets.retain(|_, (_, bucket)| bucket.full_at() > now);
            }
        }
        Ok(())
    }
}

impl Access {
    /// Counts `operations` against the rate limits of the principal and of `game`. An event, a record, a player that is
    /// read or written, a Redis command and a SQL statement are one operation each.
    ///
    /// Requests that another node forwards have been counted there.
    pub fn limit_rate(&self, principal: &Principal, game: Option<&str>, operations: u64) -> Result<(), NodeError> {
        let own = match principal {
            Principal::Certificate(CertificateRole::Node) => return Ok(()),
            Principal::Trusted
            | Principal::Anonymous
            | Principal::Certificate(CertificateRole::Operator)
            | Principal::Player(_) => None,
            Principal::User { name, .. } => Some((Kind::User, &**name)),
            Principal::Key(id) => Some((Kind::Key, &**id)),
        };
        let limits: Vec<(Subject, u64)> = {
            let meta = self.local.meta_watch().borrow();
            let limit = |(kind, name)| {
                let limit = meta.access(kind, name)?.operations_per_second;
                (limit > 0).then(|| (Subject::new(kind, name), limit))
            };
            own.into_iter().chain(game.map(|game| (Kind::Game, game))).filter_map(limit).collect()
        };
        if limits.is_empty() { Ok(()) } else { self.buckets.take(limits, operations.max(1), Instant::now()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;

    #[test]
    fn a_rejected_request_costs_nothing_and_succeeds_after_its_delay() {
        let buckets = Buckets::default();
        let now = Instant::now();
        let key = Subject::new(Kind::Key, "k");
        let game = Subject::new(Kind::Game, "g");
        let both = || vec![(game.clone(), 20), (key.clone(), 10)];
        assert_eq!((0..100).filter(|_| buckets.take(both(), 1, now).is_ok()).count(), 10);
        assert_eq!((0..100).filter(|_| buckets.take(vec![(game.clone(), 20)], 1, now).is_ok()).count(), 10);

        let later = now + BURST;
        buckets.take(both(), 50, later).unwrap();
        let ErrorKind::ResourceExhausted { retry_after } = buckets.take(both(), 1, later).unwrap_err().kind() else {
            panic!("a rate limit has a retry delay");
        };
        assert_eq!(retry_after, Duration::from_millis(4_001));
        buckets.take(both(), 1, later + retry_after).unwrap();
    }
}
