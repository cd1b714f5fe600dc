//! An object store for synchronous callers, with a time limit on every call.
//!
//! Requests run on the store's own threads, so a call never depends on the runtime that it blocks. After a timeout, the
//! store is *stalled*: calls fail at once until a background probe gets a response. Otherwise every caller would hold a
//! thread for the whole timeout during an outage.

mod backend;

use std::{
    io,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    runtime::{Builder, Handle, Runtime, RuntimeFlavor},
    task::block_in_place,
    time::{sleep, timeout},
};

use self::backend::Backend;
use crate::Error;

/// The slowest transfer that does not time out. A request gets one more second for each of these.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// A listing may take this multiple of the timeout, because it needs one request per thousand objects.
const LIST_TIMEOUTS: u32 = 30;
/// The pause between two probes of a stalled store.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// The limit on threads that access a directory. A hung network file system blocks them indefinitely.
const FILE_THREADS_MAX: usize = 64;

/// A directory or an S3 bucket with blocking methods. Any thread may call them, including a worker of an async runtime.
///
/// Names are relative to the location and separated by `/`.
pub struct BlockingStore {
    backend: Arc<Backend>,
    handle: Handle,
    /// Taken on drop.
    runtime: Option<Runtime>,
    timeout: Duration,
    is_stalled: Arc<AtomicBool>,
}

impl BlockingStore {
    /// Opens `s3://bucket/prefix` or an absolute directory, without accessing it. A request fails after `timeout` plus
    /// one second per MiB.
    pub fn open(target: &str, timeout: Duration) -> Result<Self, Error> {
        let backend = Arc::new(Backend::open(target, timeout)?);
        let mut runtime = Builder::new_multi_thread();
        runtime.thread_name("objects").worker_threads(2).max_blocking_threads(FILE_THREADS_MAX).enable_all();
        let runtime = runtime.build()?;
        let handle = runtime.handle().clone();
        Ok(Self { backend, handle, runtime: Some(runtime), timeout, is_stalled: Arc::default() })
    }

    /// Returns an object's size in bytes, or `None` if it does not exist.
    pub fn size(&self, name: &str) -> io::Result<Option<u64>> {
        self.run(self.timeout, self.backend.clone().size(name.to_owned()))
    }

    /// Returns a byte range of an object.
    pub fn read(&self, name: &str, range: Range<u64>) -> io::Result<Bytes> {
        self.run(self.transfer_limit(range.end - range.start), self.backend.clone().read(name.to_owned(), range))
    }

    /// Atomically and durably writes an object, in one request.
    pub fn write(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.run(self.transfer_limit(bytes.len() as u64), self.backend.clone().write(name.to_owned(), bytes))
    }

    /// Durably deletes an object and the remains of an interrupted write of it. Succeeds if it does not exist.
    pub fn delete(&self, name: &str) -> io::Result<()> {
        self.run(self.timeout, self.backend.clone().delete(name.to_owned()))
    }

    /// Returns the last name components of the objects directly below `prefix`, including interrupted writes.
    pub fn list(&self, prefix: &str) -> io::Result<Vec<String>> {
        Ok(self.run(self.timeout * LIST_TIMEOUTS, self.backend.clone().list(prefix.to_owned()))?.objects)
    }

    /// Returns the last name components of the prefixes directly below `prefix`.
    pub fn list_prefixes(&self, prefix: &str) -> io::Result<Vec<String>> {
        Ok(self.run(self.timeout * LIST_TIMEOUTS, self.backend.clone().list(prefix.to_owned()))?.prefixes)
    }

    fn transfer_limit(&self, bytes: u64) -> Duration {
        self.timeout + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN)
    }

    fn run<T: Send + 'static>(
        &self,
        limit: Duration,
        request: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        if self.is_stalled.load(Ordering::Relaxed) {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "no response since an earlier request timed out"));
        }
        let (sender, response) = mpsc::channel();
        let task = self.handle.spawn(async move { drop(sender.send(request.await)) });
        let wait = move || response.recv_timeout(limit);
        // On a worker of a multi-threaded runtime, this hands the worker's other tasks to another thread.
        let can_yield = Handle::try_current().is_ok_and(|caller| caller.runtime_flavor() == RuntimeFlavor::MultiThread);
        match if can_yield { block_in_place(wait) } else { wait() } {
            Ok(response) => response,
            Err(mpsc::RecvTimeoutError::Disconnected) => Err(io::Error::other("the request was aborted")),
            Err(mpsc::RecvTimeoutError::Timeout) => {
                task.abort();
                self.stall();
                Err(io::Error::new(io::ErrorKind::TimedOut, format!("no response within {limit:?}")))
            }
        }
    }

    /// Rejects calls until a probe gets any response.
    fn stall(&self) {
        if self.is_stalled.swap(true, Ordering::Relaxed) {
            return;
        }
        let backend = self.backend.clone();
        let is_stalled = self.is_stalled.clone();
        let limit = self.timeout;
        self.handle.spawn(async move {
            while timeout(limit, backend.clone().size("probe".to_owned())).await.is_err() {
                sleep(PROBE_INTERVAL).await;
            }
            is_stalled.store(false, Ordering::Relaxed);
        });
    }
}

impl Drop for BlockingStore {
    fn drop(&mut self) {
        // An ordinary drop of a runtime waits for hung threads, and panics in an async context.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(dir: &tempfile::TempDir) -> BlockingStore {
        BlockingStore::open(dir.path().join("store").to_str().unwrap(), Duration::from_secs(60)).unwrap()
    }

    fn round_trip() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir);
        assert_eq!((store.size("a/b/c").unwrap(), store.list("a").unwrap()), (None, vec![]));
        assert!(!dir.path().join("store").exists(), "reads do not create a directory that should be a mount");
        store.write("a/b/c", Bytes::from("hello")).unwrap();
        assert_eq!((store.size("a/b/c").unwrap(), store.read("a/b/c", 1..3).unwrap()), (Some(5), "el".into()));
        assert!(store.read("a/b/c", 1..9).is_err());
        assert_eq!(
            (store.list_prefixes("a").unwrap(), store.list("a/b").unwrap()),
            (vec!["b".into()], vec!["c".into()])
        );
        store.delete("a/b/c").unwrap();
        store.delete("a/b/c").unwrap();
        assert_eq!(store.list_prefixes("a").unwrap(), Vec::<String>::new());
    }

    #[test]
    fn any_kind_of_thread_can_use_and_drop_a_store() {
        round_trip();
        Builder::new_current_thread().build().unwrap().block_on(async { round_trip() });
        let runtime = Builder::new_multi_thread().worker_threads(1).build().unwrap();
        runtime.block_on(runtime.spawn(async { round_trip() })).unwrap();
        runtime.block_on(runtime.spawn_blocking(round_trip)).unwrap();
    }

    #[test]
    fn an_interrupted_write_is_listed_and_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir);
        std::fs::create_dir_all(dir.path().join("store/a")).unwrap();
        std::fs::write(dir.path().join("store/a/.b#1"), "part").unwrap();
        assert_eq!((store.list("a").unwrap(), store.size("a/b").unwrap()), (vec!["b".into()], None));
        store.delete("a/b").unwrap();
        assert!(!dir.path().join("store/a").exists());
    }

    #[test]
    fn a_request_without_a_response_times_out_and_the_store_recovers() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir);
        let failed = store.run(Duration::from_millis(1), std::future::pending::<io::Result<()>>());
        assert_eq!(failed.unwrap_err().to_string(), "no response within 1ms");
        while store.size("a").is_err() {
            std::thread::yield_now();
        }
    }
}
