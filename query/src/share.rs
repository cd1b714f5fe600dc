//! What queries have of the processors while the node is written to: long ones a share, brief ones precedence.
//!
//! A low priority does not protect writes: a kernel lets any thread end its time slice, and a virtual machine's disk needs processors too. So some
//! are left idle. What a client's tasks take of a processor is counted piece by piece: a poll of a future, a batch of a scan. That says how its next
//! piece runs, as in a multilevel feedback queue:
//!
//! | the client has used | its next piece |
//! |---|---|
//! | little of its allowance, as a dashboard does | [goes first](crate::precedence), as long as all queries together take less than [`Processors::brief`] |
//! | more | runs as writes do |
//! | all of it | rests until the share of all such clients has paid for the last one |
//!
//! Allowance and shares are token buckets, each kept as the time at which all is paid (the virtual scheduling of ITU-T I.371).

use std::{
    any::Any,
    future::poll_fn,
    net::SocketAddr,
    pin::{Pin, pin},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::ready,
    thread::{self, ThreadId},
    time::{Duration, Instant},
};

use datafusion::common::runtime::{JoinSetTracer, set_join_set_tracer};
use futures::future::BoxFuture;
use galoo_storage::{segment::Step, view::Asked};
use moka::sync::Cache;
use nix::time::{ClockId, clock_gettime};
use tokio::{
    runtime::Handle,
    time::{Sleep, sleep_until},
};

use crate::precedence;

/// A client may use one part in so many of a processor without waiting.
const ALLOWANCE_PARTS: u32 = 25;
/// It saves that up over so long: 100 ms of a processor.
const SAVED_MAX: Duration = Duration::from_millis(2_500);
/// Who has used more of that than so much of a processor does not go first.
const BRIEF_MAX: Duration = Duration::from_millis(40);
/// Nobody does once all have used what brief ones may in so long. They do again after as long at the latest, if they use less.
const BURST: Duration = Duration::from_millis(250);
/// Who has used up its allowance saves again after pauses of its own of so long, at the latest.
const PAUSE: Duration = Duration::from_millis(100);
/// Nobody rests longer for one piece; so late at most a statement hears that it is cancelled.
const REST_MAX: Duration = Duration::from_secs(1);
/// Between two looks at whether the node is written to.
const LOOK: Duration = Duration::from_millis(100);
/// Clients that are remembered; one that is not has its whole allowance.
const CLIENTS_MAX: u64 = 4_096;

tokio::task_local! {
    /// For whom a task works.
    static CLIENT: Client;
}

/// Numbers of processors, while the node is written to.
#[derive(Clone, Copy, Debug)]
pub struct Processors {
    /// Long queries have so many together; above 0.
    pub long: f64,
    /// Brief ones go first while all queries take fewer; 0: never.
    pub brief: f64,
}

/// What all queries of a node may take of its processors beside writes.
pub struct Share {
    /// Its blocking threads do counted work and nothing else, and so can wait for it as threads that go first.
    scans: Handle,
    ledger: Mutex<Ledger>,
    writes: Box<dyn Fn() -> u64 + Send + Sync>,
    allowances: Cache<Option<SocketAddr>, Arc<Mutex<Instant>>>,
}

impl Share {
    /// Shares out processors as long as the count of `writes` grows. Nobody else may block the threads of `scans`.
    pub fn new(processors: Processors, scans: Handle, writes: impl Fn() -> u64 + Send + Sync + 'static) -> Arc<Self> {
        // Once is enough for a process.
        let _was_set = set_join_set_tracer(&Inherit);
        let ledger = Mutex::new(Ledger::new(processors, Instant::now()));
        Arc::new(Self { scans, ledger, writes: Box::new(writes), allowances: Cache::new(CLIENTS_MAX) })
    }

    /// Does blocking work that statements may wait for, as a brief one of a new client. It asks between its pieces, and never rests.
    pub async fn run_awaited(self: &Arc<Self>, work: impl FnOnce(&Asked) + Send + 'static) {
        let client = Client { share: self.clone(), allowance: Arc::new(Mutex::new(Instant::now())) };
        let work = move || {
            let pieces = client.pieces();
            let asked: Asked = Arc::new(move || {
                pieces.count();
                Step::On
            });
            work(&asked);
        };
        let _stopping = self.scans.spawn_blocking(work).await;
    }

    /// Does work for the client at an address, or for the node itself. What DataFusion spawns of it is the same client's.
    pub fn run<F: Future>(
        self: &Arc<Self>,
        client: Option<SocketAddr>,
        work: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let allowance = self.allowances.get_with(client, || Arc::new(Mutex::new(Instant::now())));
        Client { share: self.clone(), allowance }.run(work)
    }
}

/// What was used of the processors.
struct Ledger {
    processors: Processors,
    /// When all pieces of long queries are paid for.
    paid_at: Instant,
    /// When all pieces of any are, out of what brief ones may take.
    all_paid_at: Instant,
    /// The last look, and the count of writes then.
    looked: Option<(Instant, u64)>,
    is_written_to: bool,
}

impl Ledger {
    fn new(processors: Processors, now: Instant) -> Self {
        Self { processors, paid_at: now, all_paid_at: now, looked: None, is_written_to: false }
    }

    /// Whether the next piece goes first, of a client whose `allowance` is whole again at some time.
    fn goes_first(&self, allowance: Instant, now: Instant) -> bool {
        let is_brief = allowance <= now + BRIEF_MAX * ALLOWANCE_PARTS;
        self.is_written_to && is_brief && self.processors.brief > 0.0 && self.all_paid_at <= now + BURST
    }

    /// Counts a piece that has just ended, of a client whose `allowance` is whole again at some time. Returns until when its task rests.
    fn count(&mut self, allowance: &mut Instant, took: Duration, writes: u64, now: Instant) -> Instant {
        if self.looked.is_none_or(|(at, _)| now >= at + LOOK) {
            let before = self.looked.replace((now, writes)).map_or(0, |(_, writes)| writes);
            self.is_written_to = writes != before;
        }
        if !self.is_written_to {
            return now;
        }
        if self.processors.brief > 0.0 {
            self.all_paid_at = (self.all_paid_at.max(now) + took.div_f64(self.processors.brief)).min(now + 2 * BURST);
        }
        *allowance = now.max(*allowance) + took * ALLOWANCE_PARTS;
        if *allowance <= now + SAVED_MAX {
            return now;
        }
        self.paid_at = (self.paid_at.max(now - took) + took.div_f64(self.processors.long)).min(now + REST_MAX);
        let until = self.paid_at.max(now);
        // To rest is no pause of its own.
        *allowance = (*allowance).min(now + SAVED_MAX + PAUSE) + (until - now);
        until
    }
}

/// Somebody who asks.
#[derive(Clone)]
pub(crate) struct Client {
    share: Arc<Share>,
    /// When it is whole again.
    allowance: Arc<Mutex<Instant>>,
}

impl Client {
    /// For whom this task works, if it is counted.
    pub(crate) fn current() -> Option<Self> {
        CLIENT.try_with(Self::clone).ok()
    }

    async fn run<F: Future>(self, work: F) -> F::Output {
        let mut work = pin!(CLIENT.scope(self.clone(), work));
        let mut rest: Option<Pin<Box<Sleep>>> = None;
        let pieces = poll_fn(|context| {
            if let Some(rest) = rest.as_mut().filter(|rest| rest.deadline() > Instant::now().into()) {
                ready!(rest.as_mut().poll(context));
            }
            let began = self.begin();
            let polled = work.as_mut().poll(context);
            let until = self.count_since(began);
            rest = (until > Instant::now()).then(|| Box::pin(sleep_until(until.into())));
            polled
        });
        pieces.await
    }

    /// The threads on which it scans.
    pub(crate) fn scans(&self) -> Handle {
        self.share.scans.clone()
    }

    /// Begins work on one of those.
    pub(crate) fn pieces(self) -> Pieces {
        Pieces { began: Mutex::new(self.begin()), thread: thread::current().id(), client: self }
    }

    /// Begins a piece on this thread; returns the thread's time.
    fn begin(&self) -> Duration {
        let allowance = *lock(&self.allowance);
        let ledger = lock(&self.share.ledger);
        let goes_first = ledger.goes_first(allowance, Instant::now());
        precedence::set_needed(ledger.is_written_to);
        // A thread that becomes ordinary may lose its processor at once.
        drop(ledger);
        precedence::go_first(goes_first);
        thread_time()
    }

    /// Counts a piece that began at some time of this thread's; returns until when to rest.
    fn count_since(&self, began: Duration) -> Instant {
        let (took, writes) = (thread_time().saturating_sub(began), (self.share.writes)());
        lock(&self.share.ledger).count(&mut lock(&self.allowance), took, writes, Instant::now())
    }
}

/// A client's work on one thread of scans.
pub(crate) struct Pieces {
    client: Client,
    /// A view that asks may be dropped on another one.
    thread: ThreadId,
    /// The thread's time when this piece began.
    began: Mutex<Duration>,
}

impl Pieces {
    /// Ends a piece and begins the next; returns until when to rest.
    pub(crate) fn count(&self) -> Instant {
        let mut began = lock(&self.began);
        let until = self.client.count_since(*began);
        *began = self.client.begin();
        until
    }

    /// The same, and rests.
    pub(crate) fn rest(&self) {
        thread::sleep(self.count().saturating_duration_since(Instant::now()));
    }
}

impl Drop for Pieces {
    fn drop(&mut self) {
        if thread::current().id() == self.thread {
            self.client.count_since(*lock(&self.began));
            precedence::before_waiting();
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// How long this thread has had a processor.
fn thread_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::ZERO, Duration::from)
}

/// Makes a task that DataFusion spawns work for the same client as the one that spawns it.
struct Inherit;

type Done = Box<dyn Any + Send>;

impl JoinSetTracer for Inherit {
    fn trace_future(&self, work: BoxFuture<'static, Done>) -> BoxFuture<'static, Done> {
        match Client::current() {
            Some(client) => Box::pin(client.run(work)),
            None => work,
        }
    }

    /// Scans count their batches themselves.
    fn trace_block(&self, work: Box<dyn FnOnce() -> Done + Send>) -> Box<dyn FnOnce() -> Done + Send> {
        work
    }
}

#[cfg(test)]
mod tests {
    use datafusion::common::runtime::SpawnedTask;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const PROCESSORS: Processors = Processors { long: 0.5, brief: 0.8 };

    /// Clients that each work and pause for so many milliseconds in turn, for a hundred seconds, with a share of half a processor. Returns of each
    /// the seconds that it worked, and whether it ever rested.
    fn worked(clients: &[(u32, u32)], is_written_to: bool) -> Vec<(u64, bool)> {
        let start = Instant::now();
        let mut ledger = Ledger::new(PROCESSORS, start);
        let mut all: Vec<_> =
            clients.iter().map(|(work, _)| (start + MS * *work, start, Duration::ZERO, false)).collect();
        for pieces in 1.. {
            let next = all.iter_mut().zip(clients).min_by_key(|(one, _)| one.0);
            let ((now, allowance, worked, rested), (work, pause)) = next.unwrap();
            if *now > start + MS * 100_000 {
                break;
            }
            let until = ledger.count(allowance, MS * *work, if is_written_to { pieces } else { 0 }, *now);
            assert!(until <= *now + REST_MAX);
            (*worked, *rested) = (*worked + MS * *work, *rested || until > *now);
            *now = until + MS * (pause + work);
        }
        all.into_iter().map(|(.., worked, rested)| (worked.as_secs(), rested)).collect()
    }

    #[test]
    fn long_queries_divide_the_share_and_a_dashboard_never_waits() {
        let (flood, dashboard) = ((1, 0), (15, 485));
        assert_eq!(worked(&[flood], true), [(50, true)]);
        assert_eq!(worked(&[flood, flood, dashboard], true), [(25, true), (25, true), (3, false)]);
        assert_eq!(worked(&[flood; 50], true), [(1, true); 50], "however many they are");
        assert_eq!(worked(&[flood, flood], false), [(100, false); 2]);
        assert_eq!(worked(&[(9_000, 0)], true), [(90, true)], "a rest has its bound");
    }

    #[test]
    fn who_asks_little_after_a_long_query_soon_waits_no_more() {
        let start = Instant::now();
        let (mut ledger, mut allowance) = (Ledger::new(PROCESSORS, start), start);
        let mut until = ledger.count(&mut allowance, MS * 500, 1, start + MS * 500);
        let rested = [2, 3, 4, 5, 6, 7].map(|writes| {
            let now = until + MS * 55;
            until = ledger.count(&mut allowance, MS, writes, now);
            until > now
        });
        assert_eq!(rested, [true, true, true, false, false, false]);
    }

    /// The hundredths of their pieces that go first, of so many clients that each work for some milliseconds of every `period_ms`, for a minute.
    fn went_first(processors: Processors, clients: u32, work_ms: u32, period_ms: u32, is_written_to: bool) -> u32 {
        let start = Instant::now();
        let (mut ledger, mut allowances) = (Ledger::new(processors, start), vec![start; clients as usize]);
        let pieces = 60_000 / period_ms * clients;
        let first = (1..=pieces).filter(|piece| {
            let (now, allowance) =
                (start + MS * period_ms * *piece / clients, &mut allowances[(piece % clients) as usize]);
            let goes_first = ledger.goes_first(*allowance, now);
            ledger.count(allowance, MS * work_ms, if is_written_to { (*piece).into() } else { 0 }, now);
            goes_first
        });
        (first.count() as u32 * 100 + pieces / 2) / pieces
    }

    #[test]
    fn brief_queries_go_first_while_all_leave_writes_enough() {
        assert_eq!(went_first(PROCESSORS, 50, 7, 500, true), 100, "dashboards");
        assert_eq!(went_first(PROCESSORS, 1, 1, 2, true), 0, "a scan");
        assert_eq!(went_first(PROCESSORS, 200, 7, 500, true), 0, "too many dashboards");
        assert_eq!(went_first(PROCESSORS, 50, 7, 500, false), 0, "before nobody");
        assert_eq!(went_first(Processors { brief: 0.0, ..PROCESSORS }, 50, 7, 500, true), 0, "switched off");
    }

    #[tokio::test]
    async fn what_a_query_spawns_is_counted_for_its_client() {
        let spawned = || async { SpawnedTask::spawn(async { Client::current() }).await.unwrap() };
        let share = Share::new(PROCESSORS, Handle::current(), || 0);
        let of = async |port| share.run(Some(([127, 0, 0, 1], port).into()), spawned()).await.unwrap().allowance;
        assert!(Arc::ptr_eq(&of(1).await, &of(1).await) && !Arc::ptr_eq(&of(1).await, &of(2).await));
        assert!(spawned().await.is_none());
    }
}
