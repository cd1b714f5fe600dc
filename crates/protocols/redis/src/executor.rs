//! Groups pipelined and concurrent commands, so that they share evaluations and commits.
//!
//! A connection submits the commands that it has received as one job. Jobs that write the same players wait in one
//! queue, whose task executes all of them at once. That task locks its players, so a node's own writes never conflict,
//! except on the undeclared keys of scripts.
//! An [overwrite](crate::shortcut) of a player that is not in use takes the lock without a queue.

use std::{
    collections::{BTreeSet, HashMap, VecDeque, hash_map::Entry},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use galoo_node::trace::{Phase, Trace};
use tokio::sync::{oneshot, watch};

use crate::{
    database::{CONTENDED, Database},
    evaluate::Unit,
    limits::{DEADLINE, GROUP_PLAYERS_MAX, GROUP_UNITS_MAX, PLAYERS_MAX},
    reply::{Error, Reply},
    shortcut,
};

const INTERRUPTED: Error =
    Error::fixed("UNKNOWN the command may or may not have been applied, because it was interrupted");

/// Consecutive units of one connection.
struct Job {
    units: Vec<Arc<Unit>>,
    replies: oneshot::Sender<Vec<Reply>>,
    /// The connection's trace, and when the job was queued.
    trace: Option<(Trace, std::time::Instant)>,
}

/// Executes units for all connections of a node.
pub(crate) struct Executor {
    pub database: Database,
    /// The waiting jobs by their sorted players. Each queue has a task, which removes it when it is empty.
    queues: Mutex<HashMap<Vec<String>, VecDeque<Job>>>,
    /// A lock for each player that is being written.
    locks: Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>,
    /// Cancels the tasks. It is the last field, so that the channel closes after the node has been released.
    aborted: watch::Receiver<bool>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Executor {
    pub fn new(database: Database, aborted: watch::Receiver<bool>) -> Arc<Self> {
        Arc::new(Self { database, queues: Mutex::default(), locks: Mutex::default(), aborted })
    }

    /// Executes one unit.
    pub async fn execute_one(self: &Arc<Self>, unit: Arc<Unit>) -> Reply {
        self.execute([&unit]).await.pop().unwrap_or_else(|| INTERRUPTED.into())
    }

    /// Executes the first units in order, at least one, and returns their replies. The others have had no effect.
    pub async fn execute<'a>(self: &Arc<Self>, units: impl IntoIterator<Item = &'a Arc<Unit>>) -> Vec<Reply> {
        let (players, units) = first_group(units);
        let is_write = units.iter().any(|unit| unit.is_write);
        if players.len() > PLAYERS_MAX {
            return vec![Error::TOO_MANY_KEYS.into()];
        }
        if let [unit] = units.as_slice()
            && let Some(reply) = self.try_shortcut(unit).await
        {
            return vec![reply];
        }
        if !is_write {
            // Boxed, so that a shortcut has a small future.
            return Box::pin(self.database.execute(&units)).await;
        }
        let (count, (replies, replied)) = (units.len(), oneshot::channel());
        self.enqueue(
            players,
            Job { units, replies, trace: Trace::current().map(|trace| (trace, std::time::Instant::now())) },
        );
        replied.await.unwrap_or_else(|_| vec![INTERRUPTED.into(); count])
    }

    /// Returns the reply if a unit could take a [`shortcut`].
    async fn try_shortcut(&self, unit: &Unit) -> Option<Reply> {
        match unit.single_command()? {
            ("get", [key]) => shortcut::get(&self.database.node, &self.database.game, key),
            ("set", [key, value]) => {
                let _lock = self.try_lock(&unit.players[0])?;
                Box::pin(self.database.overwrite(key, value)).await
            }
            _ => None,
        }
    }

    /// Locks a player, unless a job holds or awaits its lock.
    fn try_lock<'a>(&'a self, player: &'a str) -> Option<PlayerLock<'a>> {
        let mut locks = lock(&self.locks);
        let Entry::Vacant(vacant) = locks.entry(player.to_owned()) else { return None };
        let guard = vacant.insert(Arc::default()).clone().try_lock_owned().ok();
        Some(PlayerLock { executor: self, player, guard })
    }

    /// Removes a player's lock from the table if no job holds or awaits it.
    fn forget_lock(&self, player: &str) {
        let mut locks = lock(&self.locks);
        if locks.get(player).is_some_and(|mutex| Arc::strong_count(mutex) == 1) {
            locks.remove(player);
        }
    }

    fn enqueue(self: &Arc<Self>, players: Vec<String>, job: Job) {
        let players = match lock(&self.queues).entry(players) {
            Entry::Occupied(mut queue) => return queue.get_mut().push_back(job),
            Entry::Vacant(vacant) => vacant.insert_entry(VecDeque::from([job])).key().clone(),
        };
        let (mut queue, mut aborted) =
            (Queue { executor: self.clone(), players, is_removed: false }, self.aborted.clone());
        tokio::spawn(async move {
            tokio::select! {
                () = queue.drain() => {}
                _ = aborted.wait_for(|aborted| *aborted) => {}
            }
        });
    }
}

/// Returns the first units that fit in one transaction, at least one, and their sorted players.
fn first_group<'a>(units: impl IntoIterator<Item = &'a Arc<Unit>>) -> (Vec<String>, Vec<Arc<Unit>>) {
    let (mut players, mut group) = (BTreeSet::new(), Vec::new());
    for unit in units.into_iter().take(GROUP_UNITS_MAX) {
        let added = unit.players.iter().filter(|player| !players.contains(player)).count();
        if !group.is_empty() && players.len() + added > GROUP_PLAYERS_MAX {
            break;
        }
        players.extend(&unit.players);
        group.push(unit.clone());
    }
    (players.into_iter().cloned().collect(), group)
}

/// The lock of one player, held outside a queue.
struct PlayerLock<'a> {
    executor: &'a Executor,
    player: &'a str,
    guard: Option<tokio::sync::OwnedMutexGuard<()>>,
}

impl Drop for PlayerLock<'_> {
    fn drop(&mut self) {
        drop(self.guard.take());
        self.executor.forget_lock(self.player);
    }
}

/// The task's side of a queue. Dropping it cleans up, even after a panic.
struct Queue {
    executor: Arc<Executor>,
    players: Vec<String>,
    is_removed: bool,
}

impl Queue {
    async fn drain(&mut self) {
        while !self.is_removed {
            // The locks are fair and taken in sorted order, so queues neither starve nor deadlock.
            let lock_players = async {
                let mut guards = Vec::with_capacity(self.players.len());
                for player in &self.players {
                    let mutex = lock(&self.executor.locks).entry(player.clone()).or_default().clone();
                    guards.push(mutex.lock_owned().await);
                }
                guards
            };
            let guards = tokio::time::timeout(DEADLINE, lock_players).await;
            let jobs = self.take_jobs();
            let units: Vec<_> = jobs.iter().flat_map(|job| &job.units).cloned().collect();
            let (shared, began) = (Trace::default(), std::time::Instant::now());
            let replies = match guards {
                Ok(_guards) => shared.clone().scope(self.executor.database.execute(&units)).await,
                Err(_) => vec![CONTENDED.into(); units.len()],
            };
            for (trace, queued) in jobs.iter().filter_map(|job| job.trace.as_ref()) {
                trace.record(Phase::Locks, *queued, began);
                trace.include(&shared);
            }
            self.finish(jobs, replies);
        }
    }

    fn take_jobs(&self) -> VecDeque<Job> {
        let mut queues = lock(&self.executor.queues);
        let Some(queue) = queues.get_mut(&self.players) else { return VecDeque::new() };
        let totals = queue.iter().scan(0, |total, job| {
            *total += job.units.len();
            Some(*total)
        });
        let count = totals.take_while(|total| *total <= GROUP_UNITS_MAX).count();
        queue.drain(..count).collect()
    }

    /// Sends the replies, and returns the jobs that have none to the front of the queue.
    fn finish(&mut self, mut jobs: VecDeque<Job>, replies: Vec<Reply>) {
        let mut replies = replies.into_iter();
        while replies.len() > 0
            && let Some(job) = jobs.pop_front()
        {
            // The connection may have been closed.
            let _ = job.replies.send(replies.by_ref().take(job.units.len()).collect());
        }
        let mut queues = lock(&self.executor.queues);
        match queues.get_mut(&self.players) {
            Some(queue) if !(queue.is_empty() && jobs.is_empty()) => {
                jobs.into_iter().rev().for_each(|job| queue.push_front(job))
            }
            _ => {
                queues.remove(&self.players);
                self.is_removed = true;
            }
        }
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        if !self.is_removed {
            lock(&self.executor.queues).remove(&self.players);
        }
        self.players.iter().for_each(|player| self.executor.forget_lock(player));
    }
}
