//! The open connections: what they do, how they are stopped, and what took long.
//!
//! Each connection has a process id and a secret, told to its client once. A `CancelRequest` comes on a connection of its
//! own and names both. The right pair moves the connection's counter; a statement that began before the move stops. A
//! request that comes between two statements stops nothing: a statement looks only at moves after its own beginning. A
//! wrong pair does nothing, and its sender cannot tell.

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

use tokio::sync::watch;

/// Bytes of a statement's text that are remembered.
const TEXT_BYTES_MAX: usize = 4 << 10;

/// A statement that takes so long is remembered when it has ended.
const SLOW_AFTER: Duration = Duration::from_secs(1);

/// Slow statements that are remembered, the last ones.
const SLOW_MAX: usize = 1_000;

/// All open connections of a front, and the statements that took long.
#[derive(Default)]
pub struct Activity {
    last_pid: AtomicI32,
    seats: Mutex<HashMap<i32, ConnectionEntry>>,
    slow: Mutex<VecDeque<Session>>,
}

/// A connection, as others see it.
#[derive(Debug, Clone)]
pub struct Session {
    /// The process id that its client was told.
    pub pid: i32,
    /// Whom the client said to be.
    pub user: String,
    /// The game.
    pub database: String,
    /// Where the client is.
    pub client: SocketAddr,
    /// Since when it is connected.
    pub connected_at: SystemTime,
    /// The setting `application_name`, as of its last statement.
    pub application: String,
    /// What it runs, or ran last.
    pub statement: Option<Statement>,
}

/// A statement that runs, or ran.
#[derive(Debug, Clone)]
pub struct Statement {
    /// Its text, up to 4 KiB.
    pub text: String,
    /// When it began.
    pub began_at: SystemTime,
    /// How long it took; `None` while it runs.
    pub took: Option<Duration>,
    began: Instant,
}

impl Statement {
    /// How long it took, or has taken so far.
    pub fn age(&self) -> Duration {
        self.took.unwrap_or_else(|| self.began.elapsed())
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

/// A connection's own place among them. It is left when this is dropped.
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
    /// Lets a connection in, and returns the counter that its cancel requests move.
    pub fn enter(
        self: &Arc<Self>,
        user: &str,
        database: &str,
        client: SocketAddr,
    ) -> (ConnectionSlot, watch::Receiver<u64>) {
        // Positive and never 0; after 2^31 connections ids come again, long after their first holders are gone.
        let pid = self.last_pid.fetch_add(1, Ordering::Relaxed).rem_euclid(i32::MAX) + 1;
        let secret = random_secret();
        let (requests, receiver) = watch::channel(0);
        let session = Session {
            pid,
            user: user.to_owned(),
            database: database.to_owned(),
            client,
            connected_at: SystemTime::now(),
            application: String::new(),
            statement: None,
        };
        lock(&self.seats).insert(pid, ConnectionEntry { secret, requests, session });
        (ConnectionSlot { pid, secret, activity: self.clone() }, receiver)
    }

    /// Asks the connection with this process id to stop its statement; returns whether there is one. Without the right secret
    /// nothing is done, if one is given.
    pub fn stop(&self, pid: i32, secret: Option<i32>) -> bool {
        let seats = lock(&self.seats);
        let taken = seats.get(&pid).filter(|taken| secret.is_none_or(|secret| secret == taken.secret));
        taken.map(|taken| taken.requests.send_modify(|count| *count = count.wrapping_add(1))).is_some()
    }

    /// The open connections, in the order in which they came.
    pub fn sessions(&self) -> Vec<Session> {
        let mut sessions: Vec<Session> = lock(&self.seats).values().map(|taken| taken.session.clone()).collect();
        sessions.sort_by_key(|session| session.connected_at);
        sessions
    }

    /// The last thousand statements that took a second or longer, each with its connection, the oldest first.
    pub fn slow(&self) -> Vec<Session> {
        lock(&self.slow).iter().cloned().collect()
    }
}

impl ConnectionSlot {
    /// A statement begins, and whatever ran has ended.
    pub fn begins(&self, text: &str, application: String) {
        self.ends();
        let text = text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
        let statement = Statement { text, began_at: SystemTime::now(), took: None, began: Instant::now() };
        if let Some(ConnectionEntry { session, .. }) = lock(&self.activity.seats).get_mut(&self.pid) {
            (session.application, session.statement) = (application, Some(statement));
        }
    }

    /// Whatever ran has ended.
    pub fn ends(&self) {
        let mut seats = lock(&self.activity.seats);
        let Some(ConnectionEntry { session, .. }) = seats.get_mut(&self.pid) else { return };
        let Some(statement) = session.statement.as_mut().filter(|statement| statement.took.is_none()) else { return };
        let took = statement.began.elapsed();
        statement.took = Some(took);
        if took >= SLOW_AFTER {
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
        self.ends();
        lock(&self.activity.seats).remove(&self.pid);
    }
}

/// Draws 32 bits that a stranger cannot guess: SipHash under keys that the operating system gave this process.
fn random_secret() -> i32 {
    let bytes = RandomState::new().build_hasher().finish().to_be_bytes();
    i32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn enter(activity: &Arc<Activity>) -> (ConnectionSlot, watch::Receiver<u64>) {
        activity.enter("ann", "game", ([127, 0, 0, 1], 9).into())
    }

    #[test]
    fn only_the_right_secret_stops_a_statement_and_who_leaves_is_forgotten() {
        let activity = Arc::new(Activity::default());
        let (seat, receiver) = enter(&activity);
        assert!(!activity.stop(seat.pid, Some(seat.secret.wrapping_add(1))));
        assert!(!activity.stop(seat.pid + 1, Some(seat.secret)));
        assert!(!receiver.has_changed().unwrap());
        assert!(activity.stop(seat.pid, Some(seat.secret)));
        assert!(receiver.has_changed().unwrap());
        drop(seat);
        assert!(activity.sessions().is_empty());
    }

    #[test]
    fn a_statement_is_seen_while_it_runs_and_remembered_if_it_was_slow() {
        let activity = Arc::new(Activity::default());
        let (seat, _receiver) = enter(&activity);
        seat.begins(&"é".repeat(TEXT_BYTES_MAX), "psql".to_owned());
        let running = activity.sessions().remove(0);
        let statement = running.statement.expect("it runs");
        assert_eq!(
            (running.application.as_str(), statement.took, statement.text.len()),
            ("psql", None, TEXT_BYTES_MAX)
        );
        seat.ends();
        assert!(activity.sessions()[0].statement.as_ref().is_some_and(|statement| statement.took.is_some()));
        assert!(activity.slow().is_empty());
        let mut seats = lock(&activity.seats);
        let statement = seats.get_mut(&seat.pid).and_then(|taken| taken.session.statement.as_mut()).expect("it ran");
        (statement.took, statement.began) =
            (None, Instant::now().checked_sub(SLOW_AFTER).expect("the machine is up for longer"));
        drop(seats);
        drop(seat);
        assert_eq!(activity.slow().len(), 1, "its client has gone meanwhile");
    }
}
