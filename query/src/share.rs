//! Limits the CPU time of long queries while the node reports that writes are slow.
//!
//! A low thread priority does not protect writes: the kernel lets any thread finish its time slice, and a virtual disk
//! needs CPU time too. Queries therefore sleep. Their CPU time is charged piece by piece (one poll of a future, one batch
//! of a scan), first to the client's own allowance, which covers a dashboard, and then to the limit that all clients share.
//! A client that has exhausted its allowance sleeps until the shared limit has paid for its last piece.
//!
//! The allowances and the shared limit are token buckets. Each is stored as the time at which its debt is repaid (the
//! virtual scheduling algorithm of ITU-T I.371).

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
use galoo_storage::{scan::Step, view::CancelCheck};
use moka::sync::Cache;
use nix::time::{ClockId, clock_gettime};
use tokio::time::{Sleep, sleep_until};

/// A client may use one part in so many of a processor without waiting.
const ALLOWANCE_PARTS: u32 = 25;
/// It saves that up over so long: 100 ms of a processor.
const SAVED_MAX: Duration = Duration::from_millis(2_500);
/// Who has used up its allowance saves again after pauses of its own of so long, at the latest.
const PAUSE: Duration = Duration::from_millis(100);
/// Nobody rests longer for one piece; so late at most a statement hears that it is cancelled.
const REST_MAX: Duration = Duration::from_secs(1);
/// Clients that are remembered; one that is not has its whole allowance.
const CLIENTS_MAX: u64 = 4_096;

tokio::task_local! {
    /// For whom a task works.
    static CLIENT: Client;
}

/// The CPU accounting of all queries of a node.
pub struct Share {
    cpus: f64,
    limit_percent: Box<dyn Fn() -> u32 + Send + Sync>,
    ledger: Mutex<Ledger>,
    allowances: Cache<Option<SocketAddr>, Arc<Mutex<Instant>>>,
}

impl Share {
    /// `limit_percent` returns the percentage of all CPUs that long queries may currently use; 100 means no limit.
    pub fn new(limit_percent: impl Fn() -> u32 + Send + Sync + 'static) -> Arc<Self> {
        // Once is enough for a process.
        let _was_set = set_join_set_tracer(&Inherit);
        Arc::new(Self {
            cpus: thread::available_parallelism().map_or(1, usize::from) as f64,
            limit_percent: Box::new(limit_percent),
            ledger: Mutex::new(Ledger { paid_at: Instant::now() }),
            allowances: Cache::new(CLIENTS_MAX),
        })
    }

    /// Returns the current limit as a number of CPUs, or `None` if there is no limit.
    fn limit_cpus(&self) -> Option<f64> {
        let percent = (self.limit_percent)();
        (percent < 100).then(|| self.cpus * f64::from(percent.max(1)) / 100.0)
    }

    /// Does blocking work that statements may wait for, as a brief one of a new client. It asks between its pieces, and never rests.
    pub async fn run_awaited(self: &Arc<Self>, work: impl FnOnce(&CancelCheck) + Send + 'static) {
        let client = Client { share: self.clone(), allowance: Arc::new(Mutex::new(Instant::now())) };
        let work = move || {
            let pieces = client.pieces();
            let asked: CancelCheck = Arc::new(move || {
                pieces.count();
                Step::Continue
            });
            work(&asked);
        };
        let _stopping = tokio::task::spawn_blocking(work).await;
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

/// The token bucket that all clients share.
struct Ledger {
    /// When all charged pieces of long queries are paid for.
    paid_at: Instant,
}

impl Ledger {
    /// Charges a piece that took `took` of CPU time, under a limit of `cpus`. Returns until when its task sleeps.
    fn count(&mut self, allowance: &mut Instant, took: Duration, cpus: f64, now: Instant) -> Instant {
        *allowance = now.max(*allowance) + took * ALLOWANCE_PARTS;
        if *allowance <= now + SAVED_MAX {
            return now;
        }
        self.paid_at = (self.paid_at.max(now - took) + took.div_f64(cpus)).min(now + REST_MAX);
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
            let began = thread_time();
            let polled = work.as_mut().poll(context);
            let until = self.count_since(began);
            rest = (until > Instant::now()).then(|| Box::pin(sleep_until(until.into())));
            polled
        });
        pieces.await
    }

    /// Begins blocking work on this thread.
    pub(crate) fn pieces(self) -> Pieces {
        Pieces { began: Mutex::new(thread_time()), thread: thread::current().id(), client: self }
    }

    /// Counts a piece that began at some time of this thread's; returns until when to rest.
    fn count_since(&self, began: Duration) -> Instant {
        let Some(cpus) = self.share.limit_cpus() else { return Instant::now() };
        let took = thread_time().saturating_sub(began);
        lock(&self.share.ledger).count(&mut lock(&self.allowance), took, cpus, Instant::now())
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
        *began = thread_time();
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
    const CPUS: f64 = 0.5;

    /// Clients that each work and pause for so many milliseconds in turn, for a hundred seconds, with a share of half a processor. Returns of each
    /// the seconds that it worked, and whether it ever rested.
    fn worked(clients: &[(u32, u32)]) -> Vec<(u64, bool)> {
        let start = Instant::now();
        let mut ledger = Ledger { paid_at: start };
        let mut all: Vec<_> =
            clients.iter().map(|(work, _)| (start + MS * *work, start, Duration::ZERO, false)).collect();
        loop {
            let next = all.iter_mut().zip(clients).min_by_key(|(one, _)| one.0);
            let ((now, allowance, worked, rested), (work, pause)) = next.unwrap();
            if *now > start + MS * 100_000 {
                break;
            }
            let until = ledger.count(allowance, MS * *work, CPUS, *now);
            assert!(until <= *now + REST_MAX);
            (*worked, *rested) = (*worked + MS * *work, *rested || until > *now);
            *now = until + MS * (pause + work);
        }
        all.into_iter().map(|(.., worked, rested)| (worked.as_secs(), rested)).collect()
    }

    #[test]
    fn long_queries_divide_the_share_and_a_dashboard_never_waits() {
        let (flood, dashboard) = ((1, 0), (15, 485));
        assert_eq!(worked(&[flood]), [(50, true)]);
        assert_eq!(worked(&[flood, flood, dashboard]), [(25, true), (25, true), (3, false)]);
        assert_eq!(worked(&[flood; 50]), [(1, true); 50], "however many they are");
        assert_eq!(worked(&[(9_000, 0)]), [(90, true)], "a rest has its bound");
    }

    #[test]
    fn who_asks_little_after_a_long_query_soon_waits_no_more() {
        let start = Instant::now();
        let (mut ledger, mut allowance) = (Ledger { paid_at: start }, start);
        let mut until = ledger.count(&mut allowance, MS * 500, CPUS, start + MS * 500);
        let rested = [(); 6].map(|()| {
            let now = until + MS * 55;
            until = ledger.count(&mut allowance, MS, CPUS, now);
            until > now
        });
        assert_eq!(rested, [true, true, true, false, false, false]);
    }

    #[test]
    fn a_long_query_sleeps_only_under_a_limit() {
        for (percent, is_hibernating) in [(100, false), (1, true)] {
            let exhausted = Arc::new(Mutex::new(Instant::now() + 100 * SAVED_MAX));
            let client = Client { share: Share::new(move || percent), allowance: exhausted };
            lock(&client.share.ledger).paid_at += 100 * REST_MAX;
            let until = client.count_since(thread_time());
            assert_eq!(until > Instant::now(), is_hibernating, "{percent} %");
        }
    }

    #[tokio::test]
    async fn what_a_query_spawns_is_counted_for_its_client() {
        let spawned = || async { SpawnedTask::spawn(async { Client::current() }).await.unwrap() };
        let share = Share::new(|| 100);
        let of = async |port| share.run(Some(([127, 0, 0, 1], port).into()), spawned()).await.unwrap().allowance;
        assert!(Arc::ptr_eq(&of(1).await, &of(1).await) && !Arc::ptr_eq(&of(1).await, &of(2).await));
        assert!(spawned().await.is_none());
    }
}
