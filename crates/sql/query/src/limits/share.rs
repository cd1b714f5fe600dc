//! Limits the CPU time of long queries while writes are slow or background work needs the CPUs.
//!
//! A low thread priority does not protect writes: the kernel lets any thread finish its time slice, and a virtual disk
//! needs CPU time too. Queries therefore sleep. Their CPU time is charged piece by piece (one poll of a future, one
//! batch of a scan), first to the client's own allowance, which covers a dashboard, and then to the limit that all
//! clients share. A client that has exhausted its allowance sleeps until the shared limit has paid for its last piece.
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

/// A client's allowance is one CPU divided by this number, which is 4% of a CPU.
const ALLOWANCE_PARTS: u32 = 25;
/// The period over which unused allowance accumulates. It amounts to a burst of 100 ms of CPU time.
const BURST_WINDOW: Duration = Duration::from_millis(2_500);
/// A client that has exhausted its allowance starts to accumulate it again after at most this much idle time.
const PAUSE: Duration = Duration::from_millis(100);
/// The longest sleep after one piece of work. It also bounds how late a sleeping statement notices cancellation.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// Maximum number of clients tracked. An evicted client starts again with a full allowance.
const CLIENTS_MAX: u64 = 4_096;

tokio::task_local! {
    /// The client that the current task is charged to.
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
        // The tracer is process-wide, so later calls fail harmlessly.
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

    /// Runs blocking work that statements may be waiting for. It is charged to a new client at each cancellation check,
    /// but never sleeps.
    pub async fn run_awaited(self: &Arc<Self>, work: impl FnOnce(&CancelCheck) + Send + 'static) {
        let client = Client { share: self.clone(), allowance: Arc::new(Mutex::new(Instant::now())) };
        let work = move || {
            let pieces = client.pieces();
            let cancel_check: CancelCheck = Arc::new(move || {
                pieces.count();
                Step::Continue
            });
            work(&cancel_check);
        };
        let _stopping = tokio::task::spawn_blocking(work).await;
    }

    /// Runs `work` and charges it to the client at an address, or to the node itself if `client` is `None`. Tasks that
    /// DataFusion spawns are charged to the same client.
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
        if *allowance <= now + BURST_WINDOW {
            return now;
        }
        self.paid_at = (self.paid_at.max(now - took) + took.div_f64(cpus)).min(now + SLEEP_MAX);
        let until = self.paid_at.max(now);
        // Forced sleep does not count as idle time, so it does not refill the allowance.
        *allowance = (*allowance).min(now + BURST_WINDOW + PAUSE) + (until - now);
        until
    }
}

/// A client whose queries are charged for their CPU time.
#[derive(Clone)]
pub(crate) struct Client {
    share: Arc<Share>,
    /// The time at which the allowance is full again.
    allowance: Arc<Mutex<Instant>>,
}

impl Client {
    /// Returns the client that the current task is charged to, if any.
    pub(crate) fn current() -> Option<Self> {
        CLIENT.try_with(Self::clone).ok()
    }

    async fn run<F: Future>(self, work: F) -> F::Output {
        let mut work = pin!(CLIENT.scope(self.clone(), work));
        let mut delay: Option<Pin<Box<Sleep>>> = None;
        let pieces = poll_fn(|context| {
            if let Some(delay) = delay.as_mut().filter(|delay| delay.deadline() > Instant::now().into()) {
                ready!(delay.as_mut().poll(context));
            }
            let began = self.begin();
            let polled = work.as_mut().poll(context);
            let until = self.count_since(began);
            delay = (until > Instant::now()).then(|| Box::pin(sleep_until(until.into())));
            polled
        });
        pieces.await
    }

    /// Starts accounting for blocking work on the current thread.
    pub(crate) fn pieces(self) -> Pieces {
        Pieces { began: Mutex::new(self.begin()), thread: thread::current().id(), client: self }
    }

    /// Returns this thread's CPU time, if queries are limited. Reading it takes a system call.
    fn begin(&self) -> Option<Duration> {
        self.share.limit_cpus().map(|_| thread_time())
    }

    /// Charges the CPU time that this thread has used since `began`. Returns until when to sleep.
    fn count_since(&self, began: Option<Duration>) -> Instant {
        let Some((began, cpus)) = began.zip(self.share.limit_cpus()) else { return Instant::now() };
        let took = thread_time().saturating_sub(began);
        lock(&self.share.ledger).count(&mut lock(&self.allowance), took, cpus, Instant::now())
    }
}

/// Accounts for a client's blocking scan work on one thread.
pub(crate) struct Pieces {
    client: Client,
    /// The working thread. A view's cancellation check holds this value and may be dropped on another thread.
    thread: ThreadId,
    /// The thread's CPU time at the start of the current piece, if queries were limited then.
    began: Mutex<Option<Duration>>,
}

impl Pieces {
    /// Charges the current piece and starts the next. Returns until when to sleep.
    pub(crate) fn count(&self) -> Instant {
        let mut began = lock(&self.began);
        let until = self.client.count_since(*began);
        *began = self.client.begin();
        until
    }

    /// Charges the current piece and sleeps as required.
    pub(crate) fn throttle(&self) {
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

/// Returns the CPU time that the current thread has used.
fn thread_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::ZERO, Duration::from)
}

/// Charges each task that DataFusion spawns to the same client as its parent.
struct Inherit;

type Done = Box<dyn Any + Send>;

impl JoinSetTracer for Inherit {
    fn trace_future(&self, work: BoxFuture<'static, Done>) -> BoxFuture<'static, Done> {
        match Client::current() {
            Some(client) => Box::pin(client.run(work)),
            None => work,
        }
    }

    /// Blocking tasks are not wrapped, because scans charge their own batches.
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

    /// Simulates clients that alternate (work, pause) in milliseconds for 100 seconds, under a limit of half a CPU.
    /// Returns for each client the seconds worked and whether it ever slept.
    fn simulate(clients: &[(u32, u32)]) -> Vec<(u64, bool)> {
        let start = Instant::now();
        let mut ledger = Ledger { paid_at: start };
        let mut all: Vec<_> =
            clients.iter().map(|(work, _)| (start + MS * *work, start, Duration::ZERO, false)).collect();
        loop {
            let next = all.iter_mut().zip(clients).min_by_key(|(state, _)| state.0);
            let ((now, allowance, worked, slept), (work, pause)) = next.unwrap();
            if *now > start + MS * 100_000 {
                break;
            }
            let until = ledger.count(allowance, MS * *work, CPUS, *now);
            assert!(until <= *now + SLEEP_MAX);
            (*worked, *slept) = (*worked + MS * *work, *slept || until > *now);
            *now = until + MS * (pause + work);
        }
        all.into_iter().map(|(.., worked, slept)| (worked.as_secs(), slept)).collect()
    }

    #[test]
    fn long_queries_divide_the_share_and_a_dashboard_never_waits() {
        let (flood, dashboard) = ((1, 0), (15, 485));
        assert_eq!(simulate(&[flood]), [(50, true)]);
        assert_eq!(simulate(&[flood, flood, dashboard]), [(25, true), (25, true), (3, false)]);
        assert_eq!(simulate(&[flood; 50]), [(1, true); 50], "however many they are");
        assert_eq!(simulate(&[(9_000, 0)]), [(90, true)], "each sleep is bounded");
    }

    #[test]
    fn throttling_ends_soon_after_a_client_returns_to_light_queries() {
        let start = Instant::now();
        let (mut ledger, mut allowance) = (Ledger { paid_at: start }, start);
        let mut until = ledger.count(&mut allowance, MS * 500, CPUS, start + MS * 500);
        let slept = [(); 6].map(|()| {
            let now = until + MS * 55;
            until = ledger.count(&mut allowance, MS, CPUS, now);
            until > now
        });
        assert_eq!(slept, [true, true, true, false, false, false]);
    }

    #[test]
    fn a_long_query_sleeps_only_under_a_limit() {
        for (percent, is_sleeping) in [(100, false), (1, true)] {
            let exhausted = Arc::new(Mutex::new(Instant::now() + 100 * BURST_WINDOW));
            let client = Client { share: Share::new(move || percent), allowance: exhausted };
            lock(&client.share.ledger).paid_at += 100 * SLEEP_MAX;
            let until = client.count_since(client.begin());
            assert_eq!(until > Instant::now(), is_sleeping, "{percent} %");
        }
    }

    #[tokio::test]
    async fn spawned_tasks_are_charged_to_the_client_of_their_query() {
        let spawned = || async { SpawnedTask::spawn(async { Client::current() }).await.unwrap() };
        let share = Share::new(|| 100);
        let of = async |port| share.run(Some(([127, 0, 0, 1], port).into()), spawned()).await.unwrap().allowance;
        assert!(Arc::ptr_eq(&of(1).await, &of(1).await) && !Arc::ptr_eq(&of(1).await, &of(2).await));
        assert!(spawned().await.is_none());
    }
}
