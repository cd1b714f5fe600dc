//! The share of the processors that long queries have while the node is written to.
//!
//! A low priority does not protect writes: a kernel lets any thread end its time slice, and a virtual machine's disk needs processors too. So some
//! are left idle. What a client's tasks take of a processor is counted piece by piece: a poll of a future, a batch of a scan. Who asks little, as a
//! dashboard does, never waits. Who has used up that allowance rests after each piece, until the share of all such clients has paid for it.
//!
//! Allowance and share are token buckets, each kept as the time at which all is paid (the virtual scheduling of ITU-T I.371).

use std::{
    any::Any,
    future::poll_fn,
    net::SocketAddr,
    pin::{Pin, pin},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::ready,
    thread,
    time::{Duration, Instant},
};

use datafusion::common::runtime::{JoinSetTracer, set_join_set_tracer};
use futures::future::BoxFuture;
use moka::sync::Cache;
use nix::time::{ClockId, clock_gettime};
use tokio::time::{Sleep, sleep_until};

/// A client may use one part in so many of a processor without waiting.
const ALLOWANCE_PARTS: u32 = 25;
/// It saves that up over so long: 100 ms of a processor.
const SAVED_MAX: Duration = Duration::from_millis(2_500);
/// Who has used it up saves again after pauses of its own of so long, at the latest.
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

/// What all queries of a node may take of its processors beside writes.
pub struct Share {
    ledger: Mutex<Ledger>,
    writes: Box<dyn Fn() -> u64 + Send + Sync>,
    allowances: Cache<Option<SocketAddr>, Arc<Mutex<Instant>>>,
}

impl Share {
    /// Leaves long queries so many processors, above 0, as long as the count of `writes` grows.
    pub fn new(processors: f64, writes: impl Fn() -> u64 + Send + Sync + 'static) -> Arc<Self> {
        // Once is enough for a process.
        let _was_set = set_join_set_tracer(&Inherit);
        let ledger = Mutex::new(Ledger::new(processors, Instant::now()));
        Arc::new(Self { ledger, writes: Box::new(writes), allowances: Cache::new(CLIENTS_MAX) })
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

/// What was used of the share.
struct Ledger {
    processors: f64,
    /// When all pieces so far are paid for.
    paid_at: Instant,
    /// The last look, and the count of writes then.
    looked: (Instant, u64),
    is_written_to: bool,
}

impl Ledger {
    fn new(processors: f64, now: Instant) -> Self {
        Self { processors, paid_at: now, looked: (now, 0), is_written_to: false }
    }

    /// Counts a piece that has just ended, of a client whose `allowance` is whole again at some time. Returns until when its task rests.
    fn count(&mut self, allowance: &mut Instant, took: Duration, writes: u64, now: Instant) -> Instant {
        if now >= self.looked.0 + LOOK {
            (self.is_written_to, self.looked) = (writes != self.looked.1, (now, writes));
        }
        if !self.is_written_to {
            return now;
        }
        *allowance = now.max(*allowance) + took * ALLOWANCE_PARTS;
        if *allowance <= now + SAVED_MAX {
            return now;
        }
        self.paid_at = (self.paid_at.max(now - took) + took.div_f64(self.processors)).min(now + REST_MAX);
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

    /// Makes what this thread calls between two pieces of its work, to rest.
    pub(crate) fn rests(self) -> impl Fn() + Send + Sync {
        let began = Mutex::new(thread_time());
        move || {
            let mut began = lock(&began);
            thread::sleep(self.count_since(*began).saturating_duration_since(Instant::now()));
            *began = thread_time();
        }
    }

    /// Counts a piece that began at some time of this thread's; returns until when to rest.
    fn count_since(&self, began: Duration) -> Instant {
        let (took, writes) = (thread_time().saturating_sub(began), (self.share.writes)());
        lock(&self.share.ledger).count(&mut lock(&self.allowance), took, writes, Instant::now())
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

    /// Clients that each work and pause for so many milliseconds in turn, for a hundred seconds, with a share of half a processor. Returns of each
    /// the seconds that it worked, and whether it ever rested.
    fn worked(clients: &[(u32, u32)], is_written_to: bool) -> Vec<(u64, bool)> {
        let start = Instant::now();
        let mut ledger = Ledger::new(0.5, start);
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
        let (mut ledger, mut allowance) = (Ledger::new(0.5, start), start);
        let mut until = ledger.count(&mut allowance, MS * 500, 1, start + MS * 500);
        let rested = [2, 3, 4, 5, 6, 7].map(|writes| {
            let now = until + MS * 55;
            until = ledger.count(&mut allowance, MS, writes, now);
            until > now
        });
        assert_eq!(rested, [true, true, true, false, false, false]);
    }

    #[tokio::test]
    async fn what_a_query_spawns_is_counted_for_its_client() {
        let spawned = || async { SpawnedTask::spawn(async { Client::current() }).await.unwrap() };
        let share = Share::new(1.0, || 0);
        let of = async |port| share.run(Some(([127, 0, 0, 1], port).into()), spawned()).await.unwrap().allowance;
        assert!(Arc::ptr_eq(&of(1).await, &of(1).await) && !Arc::ptr_eq(&of(1).await, &of(2).await));
        assert!(spawned().await.is_none());
    }
}
