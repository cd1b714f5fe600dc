//! The registry of open connections, their running statements and recent slow statements.
//!
//! Each connection has a process id and a secret key, which are sent to its client at startup. A `CancelRequest`
//! arrives on a separate connection and carries both. A matching pair increments the connection's cancel counter, which
//! stops a statement that started before the increment. A request between two statements therefore has no effect. A
//! wrong pair is ignored without a response.

use std::{
    collections::{HashMap, VecDeque, hash_map::RandomState},
    fmt,
    hash::{BuildHasher, Hasher},
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicI32, Ordering},
    },
    time::{Duration, Instant, SystemTime},
};

use galoo_node::access::Principal;
use tokio::sync::watch;

/// Recorded statement text is truncated to this many bytes.
pub(crate) const TEXT_BYTES_MAX: usize = 4 << 10;

/// A statement that runs at least this long is added to the slow statement log when it ends.
const SLOW_AFTER: Duration = Duration::from_secs(1);

/// Capacity of the slow statement log. The oldest entry is evicted first.
const SLOW_MAX: usize = 1_000;

/// The time for which a slow statement is listed. Its text may name a player who has been forgotten since.
const SLOW_AGE_MAX: Duration = Duration::from_hours(24);

/// The registry of open connections and recent slow statements.
#[derive(Default)]
pub struct Activity {
    last_pid: AtomicI32,
    connections: Mutex<HashMap<i32, ConnectionEntry>>,
    slow: Mutex<VecDeque<Session>>,
}

/// The observable state of a connection.
#[derive(Debug, Clone)]
pub struct Session {
    /// The process id that was sent to the client.
    pub pid: i32,
    /// The user name that the client gave.
    pub user: String,
    /// The authenticated identity, as [`Principal`] displays it.
    pub principal: String,
    /// The database, which is normally a game.
    pub database: String,
    /// The client's address.
    pub client: SocketAddr,
    /// When the connection was opened.
    pub connected_at: SystemTime,
    /// The value of `application_name` at the start of the latest statement.
    pub application: String,
    /// The running statement, or else the most recent one.
    pub statement: Option<Statement>,
}

/// A running or finished statement.
#[derive(Debug, Clone)]
pub struct Statement {
    /// The SQL text, truncated to 4 KiB.
    pub text: String,
    /// When the statement started.
    pub began_at: SystemTime,
    /// The total duration, or `None` while the statement is running.
    pub duration: Option<Duration>,
    began: Instant,
}

impl Statement {
    /// Returns the total duration, or the elapsed time if the statement is still running.
    pub fn age(&self) -> Duration {
        self.duration.unwrap_or_else(|| self.began.elapsed())
    }
}

impl fmt::Debug for Activity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Activity").finish_non_exhaustive()
    }
}

struct ConnectionEntry {
    secret: i32,
    requests: watch::Sender<u64>,
    session: Session,
}

/// A connection's registration in the [`Activity`] registry. Dropping it removes the connection.
pub struct ConnectionSlot {
    /// The process id that identifies the connection.
    pub pid: i32,
    /// The key that a cancel request must present.
    pub secret: i32,
    activity: Arc<Activity>,
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Activity {
    /// Registers a connection. Returns its slot and a counter that each cancel request increments.
    pub fn register(
        self: &Arc<Self>,
        principal: &Principal,
        user: &str,
        database: &str,
        client: SocketAddr,
    ) -> (ConnectionSlot, watch::Receiver<u64>) {
        // Ids are always positive. They repeat after 2^31 connections, long after their previous owners have closed.
        let pid = self.last_pid.fetch_add(1, Ordering::Relaxed).rem_euclid(i32::MAX) + 1;
        let secret = random_secret();
        let (requests, receiver) = watch::channel(0);
        let session = Session {
            pid,
            user: user.to_owned(),
            principal: principal.to_string(),
            database: database.to_owned(),
            client,
            connected_at: SystemTime::now(),
            application: String::new(),
            statement: None,
        };
        lock(&self.connections).insert(pid, ConnectionEntry { secret, requests, session });
        (ConnectionSlot { pid, secret, activity: self.clone() }, receiver)
    }

    /// Cancels the running statement of connection `pid`. If `secret` is given, it must match. Returns whether a
    /// matching connection was found.
    pub fn stop(&self, pid: i32, secret: Option<i32>) -> bool {
        let connections = lock(&self.connections);
        let entry = connections.get(&pid).filter(|entry| secret.is_none_or(|secret| secret == entry.secret));
        entry.map(|entry| entry.requests.send_modify(|count| *count = count.wrapping_add(1))).is_some()
    }

    /// Returns the principal of connection `pid`, as in [`Session::principal`].
    pub(crate) fn principal_of(&self, pid: i32) -> Option<String> {
        lock(&self.connections).get(&pid).map(|entry| entry.session.principal.clone())
    }

    /// Returns the open connections, oldest first.
    pub fn sessions(&self) -> Vec<Session> {
        let mut sessions: Vec<Session> = lock(&self.connections).values().map(|entry| entry.session.clone()).collect();
        sessions.sort_by_key(|session| session.connected_at);
        sessions
    }

    /// Returns the last 1,000 statements of the last day that took at least one second, each with its connection,
    /// oldest first.
    pub fn slow(&self) -> Vec<Session> {
        let is_recent = |statement: &Statement| statement.began_at + SLOW_AGE_MAX > SystemTime::now();
        let mut slow = lock(&self.slow);
        slow.retain(|session| session.statement.as_ref().is_some_and(is_recent));
        slow.iter().cloned().collect()
    }
}

impl ConnectionSlot {
    /// Records the start of a statement, and ends the previous one if it is still running.
    pub fn begin_statement(&self, text: &str, application: String) {
        self.end_statement();
        let text = text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
        let statement = Statement { text, began_at: SystemTime::now(), duration: None, began: Instant::now() };
        if let Some(ConnectionEntry { session, .. }) = lock(&self.activity.connections).get_mut(&self.pid) {
            (session.application, session.statement) = (application, Some(statement));
        }
    }

    /// Records the end of the running statement, if any, and logs it if it was slow.
    pub fn end_statement(&self) {
        let mut connections = lock(&self.activity.connections);
        let Some(ConnectionEntry { session, .. }) = connections.get_mut(&self.pid) else { return };
        let Some(statement) = session.statement.as_mut().filter(|statement| statement.duration.is_none()) else {
            return;
        };
        let duration = statement.began.elapsed();
        statement.duration = Some(duration);
        if duration >= SLOW_AFTER {
            let mut slow = lock(&self.activity.slow);
            if slow.len() == SLOW_MAX {
                slow.pop_front();
            }
            slow.push_back(session.clone());
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.end_statement();
        lock(&self.activity.connections).remove(&self.pid);
    }
}

/// Returns 32 unpredictable bits: the output of SipHash under keys that the operating system gave this process.
fn random_secret() -> i32 {
    let bytes = RandomState::new().build_hasher().finish().to_be_bytes();
    i32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn register(activity: &Arc<Activity>) -> (ConnectionSlot, watch::Receiver<u64>) {
        activity.register(&Principal::Trusted, "ann", "game", ([127, 0, 0, 1], 9).into())
    }

    #[test]
    fn cancellation_requires_the_secret_and_closed_connections_are_removed() {
        let activity = Arc::new(Activity::default());
        let (slot, receiver) = register(&activity);
        assert!(!activity.stop(slot.pid, Some(slot.secret.wrapping_add(1))));
        assert!(!activity.stop(slot.pid + 1, Some(slot.secret)));
        assert!(!receiver.has_changed().unwrap());
        assert!(activity.stop(slot.pid, Some(slot.secret)));
        assert!(receiver.has_changed().unwrap());
        drop(slot);
        assert!(activity.sessions().is_empty());
    }

    #[test]
    fn running_statements_are_listed_and_slow_statements_are_logged() {
        let activity = Arc::new(Activity::default());
        let (slot, _receiver) = register(&activity);
        slot.begin_statement(&"é".repeat(TEXT_BYTES_MAX), "psql".to_owned());
        let running = activity.sessions().remove(0);
        let statement = running.statement.expect("a statement is running");
        assert_eq!(
            (running.application.as_str(), statement.duration, statement.text.len()),
            ("psql", None, TEXT_BYTES_MAX)
        );
        slot.end_statement();
        assert!(activity.sessions()[0].statement.as_ref().is_some_and(|statement| statement.duration.is_some()));
        assert!(activity.slow().is_empty());
        let mut connections = lock(&activity.connections);
        let statement = connections
            .get_mut(&slot.pid)
            .and_then(|entry| entry.session.statement.as_mut())
            .expect("a statement was run");
        (statement.duration, statement.began) =
            (None, Instant::now().checked_sub(SLOW_AFTER).expect("uptime exceeds the threshold"));
        drop(connections);
        drop(slot);
        assert_eq!(activity.slow().len(), 1, "a slow statement is logged when its client disconnects");
        lock(&activity.slow)[0].statement.as_mut().expect("a statement was run").began_at -= SLOW_AGE_MAX;
        assert!(activity.slow().is_empty(), "a slow statement is listed after a day");
    }
}
