//! Whether a thread goes before the others of its process.
//!
//! Where all processors are busy a statement of a few milliseconds takes many times as long: the kernel hands its processor to each thread that
//! wakes. So it runs at a niceness of -10 while the [share](crate::Share) says so, and at 0 otherwise. Like the niceness itself this is a state
//! of threads, and is switched on for the whole process.

use std::{
    cell::Cell,
    fs,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use thread_priority::{Error, ThreadPriority, ThreadPriorityValue, set_current_thread_priority};

/// Priorities from 0 to 99: a niceness of -10, and of 0.
const FIRST: u8 = 73;
const ORDINARY: u8 = 47;

static IS_ON: AtomicBool = AtomicBool::new(false);
/// Whether the node is written to. If not, no thread changes its priority for each statement.
static IS_NEEDED: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// Unknown at first: a thread begins as the one was that started it.
    static GOES_FIRST: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Why no thread goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// Only Linux has a niceness for each thread; and whoever gave the process another one has decided.
    #[error("the process does not run on Linux at a niceness of 0")]
    Niceness,
    /// The kernel does not allow it.
    #[error("it takes CAP_SYS_NICE, or an RLIMIT_NICE of 30 (systemd: LimitNICE=-10)")]
    Permission,
}

/// Makes [`go_first`] take effect.
///
/// # Errors
/// The process may not raise the priority of its threads, or is not meant to.
pub fn switch_on() -> Result<(), Refused> {
    if niceness() != Some(0) {
        return Err(Refused::Niceness);
    }
    let tried = thread::Builder::new().spawn(|| set(FIRST).is_ok());
    if !tried.is_ok_and(|tried| tried.join().unwrap_or(false)) {
        return Err(Refused::Permission);
    }
    IS_ON.store(true, Ordering::Relaxed);
    Ok(())
}

/// Has this thread go before others from now on, or not. To say the same again costs nothing.
pub fn go_first(goes_first: bool) {
    if IS_ON.load(Ordering::Relaxed) && GOES_FIRST.replace(Some(goes_first)) != Some(goes_first) {
        // Only to raise it can fail, once the permission was taken away: then the thread stays as the others are.
        let _refused = set(if goes_first { FIRST } else { ORDINARY });
    }
}

/// For a thread that is about to wait for work: who wakes as an ordinary one has waited before it can go first.
pub fn before_waiting() {
    go_first(IS_NEEDED.load(Ordering::Relaxed));
}

/// Says whether there is anybody to go before.
pub(crate) fn set_needed(is_needed: bool) {
    IS_NEEDED.store(is_needed, Ordering::Relaxed);
}

/// Makes this thread ordinary if it goes first; one of a lower priority keeps that.
pub fn step_back() {
    if GOES_FIRST.get() == Some(true) {
        go_first(false);
    }
}

fn set(priority: u8) -> Result<(), Error> {
    let priority = ThreadPriorityValue::try_from(priority).map_err(|_| Error::Priority("it is beyond 99"))?;
    set_current_thread_priority(ThreadPriority::Crossplatform(priority))
}

/// This thread's: the nineteenth field, and the second one is a name in brackets (`proc_pid_stat(5)`).
fn niceness() -> Option<i32> {
    let stat = fs::read_to_string("/proc/thread-self/stat").ok()?;
    stat.rsplit_once(')')?.1.split_whitespace().nth(19 - 3)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::{
        io::{self, Write},
        sync::{Arc, Mutex, atomic::AtomicU64},
        time::{Duration, Instant},
    };

    use arrow::{datatypes::Schema, record_batch::RecordBatch};
    use datafusion::physical_plan::streaming::PartitionStream;
    use futures::StreamExt;
    use tokio::runtime::Handle;

    use super::*;
    use crate::{Processors, Share, stream::Partition};

    /// The nicenesses that work has in turn which calls `piece` between its pieces, until it is ordinary or ten seconds are over.
    fn nicenesses(piece: impl Fn()) -> Vec<Option<i32>> {
        let (mut seen, began) = (vec![niceness()], Instant::now());
        while niceness() != Some(0) && began.elapsed() < Duration::from_secs(10) {
            piece();
            seen.push(niceness());
        }
        seen.dedup();
        seen
    }

    /// Also a read of a rollup, which does not rest before its first batch.
    #[tokio::test]
    async fn beside_writes_a_scan_goes_first_until_it_is_long() {
        if let Err(refused) = switch_on() {
            // The test runner does not capture this.
            return writeln!(io::stderr(), "SKIPPED precedence: {refused}").unwrap();
        }
        let writes = AtomicU64::new(0);
        let processors = Processors { long: 1.0, brief: 2.0 };
        let share = Share::new(processors, Handle::current(), move || writes.fetch_add(1, Ordering::Relaxed) + 1);
        // With its first piece it sees the writes.
        share.run(None, async {}).await;
        for port in [1, 2] {
            let (schema, seen) = (Arc::new(Schema::empty()), Arc::new(Mutex::new(Vec::new())));
            let (told, batch) = (seen.clone(), RecordBatch::new_empty(schema.clone()));
            let scan = Partition::new(schema, String::new(), move |asked| {
                *told.lock().unwrap() = nicenesses(|| {
                    asked();
                });
                Ok(Box::new([Ok(batch.clone())].into_iter()))
            });
            let scan = if port == 1 { scan } else { scan.awaited_by_others() };
            let read = async { scan.execute(Arc::default()).count().await };
            assert_eq!(share.run(Some(([127, 0, 0, 1], port).into()), read).await, 1);
            assert_eq!(*seen.lock().unwrap(), [Some(-10), Some(0)]);
        }
    }
}
