//! The log of slow requests, which says where each one has spent its time.
//!
//! A protocol runs a request, or a whole connection, in the scope of a [`Trace`]. The code below it marks its waits with
//! [`Span`]s, which find the trace through a task-local, so no signature has to carry it. When a request ends slowly,
//! the spans since its start are summed by phase. Those of concurrent shards overlap, and count once.
//!
//! Short spans are not recorded, so a fast request takes no lock.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use tokio::task::futures::TaskLocalFuture;
use tracing::warn;

/// A shorter wait is not recorded.
const SPAN_MIN: Duration = Duration::from_millis(2);
/// The spans that a trace keeps. Older ones are forgotten.
const SPANS_MAX: usize = 256;
/// A span that starts this soon after another of its phase extends that one, as the attempts of a retry do.
const SPAN_GAP_MAX: Duration = Duration::from_millis(2);
/// The most lines per second. During an outage every request is slow.
const LINES_PER_SECOND_MAX: u32 = 10;
/// The logged requests that stay in memory. Older ones are forgotten.
const RECENT_MAX: usize = 1_000;
/// The length of a `traceparent` of version 0 (W3C Trace Context).
const TRACEPARENT_BYTES: usize = 55;
/// The calls that wait for other clients by design. Only their phases count against the threshold.
const WAITING_CALLS: [&str; 9] =
    ["Fetch", "JoinGroup", "SyncGroup", "blmove", "blpop", "brpop", "brpoplpush", "xread", "xreadgroup"];

/// The duration from which a request is logged, in milliseconds. 0 disables the log.
static THRESHOLD_MS: AtomicU64 = AtomicU64::new(0);
/// The start of the current second of the log, its lines, and the requests that it has omitted since the last line.
static LINES: Mutex<Option<(Instant, u32, u64)>> = Mutex::new(None);
/// The most recently logged requests, oldest first.
static RECENT: Mutex<VecDeque<SlowRequest>> = Mutex::new(VecDeque::new());

tokio::task_local! {
    static CURRENT: Option<Trace>;
}

/// The cause of a request's wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Memory, or the limit on uncommitted bytes.
    Admission,
    /// The election of a leader.
    Election,
    /// Another node.
    Forwarding,
    /// Other requests for the same players.
    Locks,
    /// The log writes of a quorum.
    Sync,
    /// The local replica's state machine.
    Apply,
}

/// A request in the log of slow requests, with its waits by [`Phase`].
#[derive(Clone, Debug)]
pub struct SlowRequest {
    /// The start in Unix milliseconds, by this node's clock.
    pub began_ms: u64,
    /// The protocol, such as `http`.
    pub protocol: &'static str,
    /// The protocol's name of the call.
    pub call: &'static str,
    /// The outcome, such as `ok`.
    pub outcome: &'static str,
    /// The duration of the whole request.
    pub total_ms: u64,
    /// The wait in [`Phase::Admission`].
    pub admission_ms: u64,
    /// The wait in [`Phase::Election`].
    pub election_ms: u64,
    /// The wait in [`Phase::Forwarding`].
    pub forwarding_ms: u64,
    /// The wait in [`Phase::Locks`].
    pub locks_ms: u64,
    /// The wait in [`Phase::Sync`].
    pub sync_ms: u64,
    /// The wait in [`Phase::Apply`].
    pub apply_ms: u64,
    /// The caller's W3C Trace Context header.
    pub traceparent: Option<Box<str>>,
}

/// Returns the latest requests that this process has logged as slow, oldest first.
pub fn slow_requests() -> Vec<SlowRequest> {
    RECENT.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
}

type Interval = (Phase, Instant, Instant);

/// The waits of one request, or of the requests of one connection.
#[derive(Clone, Default)]
pub struct Trace(Arc<Waits>);

#[derive(Default)]
struct Waits {
    traceparent: Option<Box<str>>,
    spans: Mutex<VecDeque<Interval>>,
}

/// Sets the duration from which the process logs requests. Zero disables the log.
pub fn log_requests_from(threshold: Duration) {
    THRESHOLD_MS.store(threshold.as_millis().try_into().unwrap_or(u64::MAX), Ordering::Relaxed);
}

impl Trace {
    /// Starts the trace of a request with this `traceparent` header. A malformed one is ignored.
    pub fn of_caller(traceparent: Option<&[u8]>) -> Self {
        let is_valid = |text: &&[u8]| {
            let is_at = |(at, byte): (usize, &u8)| {
                if matches!(at, 2 | 35 | 52) { *byte == b'-' } else { byte.is_ascii_hexdigit() }
            };
            text.len() == TRACEPARENT_BYTES && text.iter().enumerate().all(is_at)
        };
        let traceparent = traceparent.filter(is_valid).map(|text| String::from_utf8_lossy(text).into());
        Self(Arc::new(Waits { traceparent, spans: Mutex::default() }))
    }

    /// Returns the trace of the running request, if there is one.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Clone::clone).ok().flatten()
    }

    /// Runs a future in this trace's scope.
    pub fn scope<F: Future>(self, future: F) -> TaskLocalFuture<Option<Self>, F> {
        CURRENT.scope(Some(self), future)
    }

    /// Runs a function in this trace's scope.
    pub fn enter<T>(self, run: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(Some(self), run)
    }

    /// Makes a future that will be spawned a part of the running request.
    pub fn inherit<F: Future>(future: F) -> TaskLocalFuture<Option<Self>, F> {
        CURRENT.scope(Self::current(), future)
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Interval>> {
        self.0.spans.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a wait.
    pub fn record(&self, phase: Phase, began: Instant, ended: Instant) {
        if ended.saturating_duration_since(began) < SPAN_MIN {
            return;
        }
        let mut spans = self.lock();
        let touches =
            |(other, from, to): &&mut Interval| *other == phase && *from <= began && began <= *to + SPAN_GAP_MAX;
        if let Some((_, _, to)) = spans.iter_mut().rev().find(touches) {
            *to = ended.max(*to);
            return;
        }
        if spans.len() == SPANS_MAX {
            spans.pop_front();
        }
        spans.push_back((phase, began, ended));
    }

    /// Records the waits of work that was done for several requests at once.
    pub fn include(&self, shared: &Self) {
        let spans = shared.lock().clone();
        spans.into_iter().for_each(|(phase, began, ended)| self.record(phase, began, ended));
    }

    /// Returns the time after `since` in which a wait of one of `phases` was in progress, in milliseconds.
    fn waited_ms(&self, since: Instant, phases: impl Fn(Phase) -> bool) -> u128 {
        let mut intervals: Vec<Interval> = self.lock().iter().filter(|(phase, ..)| phases(*phase)).copied().collect();
        intervals.sort_unstable_by_key(|(_, began, _)| *began);
        let mut counted_to = since;
        let mut total = Duration::ZERO;
        for (_, began, ended) in intervals {
            total += ended.saturating_duration_since(began.max(counted_to));
            counted_to = counted_to.max(ended);
        }
        total.as_millis()
    }
}

/// A wait of the running request, which ends when this is dropped. A cancelled wait therefore counts too.
pub struct Span {
    phase: Phase,
    began: Instant,
}

impl Span {
    /// Starts a wait.
    pub fn begin(phase: Phase) -> Self {
        Self { phase, began: Instant::now() }
    }

    /// Ends the wait at `at`, where one of another phase has begun.
    pub(crate) fn continue_as(&mut self, phase: Phase, at: Instant) {
        self.end(at);
        (self.phase, self.began) = (phase, at);
    }

    fn end(&self, at: Instant) {
        if at.saturating_duration_since(self.began) >= SPAN_MIN
            && let Some(trace) = Trace::current()
        {
            trace.record(self.phase, self.began, at);
        }
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        self.end(Instant::now());
    }
}

/// Logs the running request if `elapsed`, its duration, has reached the threshold.
pub(crate) fn log_if_slow(protocol: &'static str, call: &'static str, outcome: &'static str, elapsed: Duration) {
    let threshold_ms = u128::from(THRESHOLD_MS.load(Ordering::Relaxed));
    if threshold_ms == 0 || elapsed.as_millis() < threshold_ms {
        return;
    }
    let trace = Trace::current().unwrap_or_default();
    let Some(began) = Instant::now().checked_sub(elapsed) else { return };
    if WAITING_CALLS.contains(&call) && trace.waited_ms(began, |_| true) < threshold_ms {
        return;
    }
    metrics::counter!("galoo_slow_requests_total").increment(1);
    let Some(omitted) = take_line() else { return };

    let ms = |phase| u64::try_from(trace.waited_ms(began, |other| other == phase)).unwrap_or(u64::MAX);
    let total_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
    let request = SlowRequest {
        began_ms: crate::unix_ms().saturating_sub(total_ms),
        protocol,
        call,
        outcome,
        total_ms,
        admission_ms: ms(Phase::Admission),
        election_ms: ms(Phase::Election),
        forwarding_ms: ms(Phase::Forwarding),
        locks_ms: ms(Phase::Locks),
        sync_ms: ms(Phase::Sync),
        apply_ms: ms(Phase::Apply),
        traceparent: trace.0.traceparent.clone(),
    };
    warn!(
        protocol,
        call,
        outcome,
        total_ms,
        admission_ms = request.admission_ms,
        election_ms = request.election_ms,
        forwarding_ms = request.forwarding_ms,
        locks_ms = request.locks_ms,
        sync_ms = request.sync_ms,
        apply_ms = request.apply_ms,
        traceparent = request.traceparent.as_deref(),
        omitted = (omitted > 0).then_some(omitted),
        "slow request"
    );

    let mut recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
    if recent.len() == RECENT_MAX {
        recent.pop_front();
    }
    recent.push_back(request);
}

/// Takes one of this second's lines, and returns the number of requests omitted before it.
fn take_line() -> Option<u64> {
    let mut state = LINES.lock().unwrap_or_else(PoisonError::into_inner);
    let (since, lines, omitted) = state.get_or_insert((Instant::now(), 0, 0));
    if since.elapsed() >= Duration::from_secs(1) {
        (*since, *lines) = (Instant::now(), 0);
    }
    if *lines == LINES_PER_SECOND_MAX {
        *omitted += 1;
        return None;
    }
    *lines += 1;
    Some(std::mem::take(omitted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_waits_count_once_and_only_since_the_start_of_the_request() {
        let (trace, start) = (Trace::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        for (phase, began, ended) in
            [(Phase::Sync, 0, 50), (Phase::Sync, 120, 200), (Phase::Sync, 100, 150), (Phase::Apply, 200, 230)]
        {
            trace.record(phase, at(began), at(ended));
        }
        let waited_ms = |since, phase| trace.waited_ms(at(since), |other| other == phase);
        assert_eq!(
            [waited_ms(0, Phase::Sync), waited_ms(40, Phase::Sync), waited_ms(60, Phase::Sync)],
            [150, 110, 100]
        );
        assert_eq!([waited_ms(0, Phase::Apply), waited_ms(0, Phase::Locks)], [30, 0]);
    }

    #[test]
    fn only_a_well_formed_traceparent_reaches_the_log() {
        let is_valid = |text: &str| Trace::of_caller(Some(text.as_bytes())).0.traceparent.is_some();
        let valid = format!("00-{}-{}-01", "a".repeat(32), "1".repeat(16));
        assert!(is_valid(&valid));
        assert!(
            !is_valid(&valid[1..])
                && !is_valid(&valid.replace('a', " "))
                && !is_valid(&valid.replace('-', "0"))
                && !is_valid("")
        );
    }
}
