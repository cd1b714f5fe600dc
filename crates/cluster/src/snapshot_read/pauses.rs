//! Write pauses: a leader defers new commands for a reader. They affect only progress. If a pause expires or the leader
//! changes, the reader retries, and writes never fail.

use std::collections::BTreeMap;

use galoo_consensus::GroupId;
use galoo_proto::command::command::Body;

/// The longest write pause that a leader grants.
pub const PAUSE_MS_MAX: u64 = 2_000;

/// The commands that a pause defers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PauseScope {
    /// The commits of transactions across shards.
    Commits,
    /// All commands but the resolution of transactions, which the reader waits for.
    All,
}

impl PauseScope {
    /// Returns the narrowest pause that defers a command.
    pub fn of(body: &Body) -> Option<Self> {
        match body {
            Body::ResolveTransaction(_) => None,
            Body::CommitTransaction(commit) if !commit.prepared.is_empty() => Some(Self::Commits),
            _ => Some(Self::All),
        }
    }
}

/// The paused groups of one leader node, and their deferred commands of type `T`. Times are monotonic milliseconds.
#[derive(Debug)]
pub struct WritePauses<T> {
    groups: BTreeMap<GroupId, PausedGroup<T>>,
}

#[derive(Debug)]
struct PausedGroup<T> {
    /// The ids and scopes of the overlapping pauses.
    pauses: Vec<(u64, PauseScope)>,
    since_ms: u64,
    until_ms: u64,
    deferred: Vec<T>,
}

impl<T> Default for WritePauses<T> {
    fn default() -> Self {
        Self { groups: BTreeMap::new() }
    }
}

impl<T> WritePauses<T> {
    /// Pauses a group for the reader `pause`, and returns when that expires. Idempotent.
    ///
    /// The timeout counts from the first of the overlapping pauses, so a succession of readers cannot starve writes.
    pub fn pause(&mut self, group: GroupId, pause: u64, scope: PauseScope, now_ms: u64, timeout_ms: u64) -> u64 {
        let new = || PausedGroup { pauses: Vec::new(), since_ms: now_ms, until_ms: now_ms, deferred: Vec::new() };
        let paused = self.groups.entry(group).or_insert_with(new);
        paused.until_ms = paused.until_ms.max(paused.since_ms + timeout_ms.min(PAUSE_MS_MAX));
        if !paused.pauses.contains(&(pause, scope)) {
            paused.pauses.push((pause, scope));
        }
        paused.until_ms
    }

    /// Returns the queue for a new command, or `None` if it can be proposed at once. `scope` returns the narrowest pause
    /// that defers the command, if any does.
    pub fn deferred(&mut self, group: GroupId, scope: impl FnOnce() -> Option<PauseScope>) -> Option<&mut Vec<T>> {
        let paused = self.groups.get_mut(&group)?;
        let scope = scope()?;
        // A pause that has just ended still defers commands, or they would overtake those in the queue.
        let applies = paused.pauses.is_empty() || paused.pauses.iter().any(|(_, paused)| *paused >= scope);
        applies.then_some(&mut paused.deferred)
    }

    /// Ends one reader's pause. Call [`Self::take_resumed`] next.
    pub fn resume(&mut self, pause: u64) {
        for paused in self.groups.values_mut() {
            paused.pauses.retain(|(other, _)| *other != pause);
        }
    }

    /// Removes the groups whose pauses have all ended or expired. Returns their deferred commands in arrival order.
    pub fn take_resumed(&mut self, now_ms: u64) -> Vec<(GroupId, Vec<T>)> {
        let resumed = self.groups.extract_if(.., |_, paused| paused.pauses.is_empty() || paused.until_ms <= now_ms);
        resumed.map(|(group, paused)| (group, paused.deferred)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: GroupId = GroupId(2);
    const B: GroupId = GroupId(3);

    #[test]
    fn commands_resume_in_order_after_the_last_overlapping_pause() {
        let mut pauses = WritePauses::default();
        pauses.pause(A, 1, PauseScope::All, 0, 100);
        pauses.pause(A, 2, PauseScope::All, 10, 100);
        pauses.deferred(A, || Some(PauseScope::All)).expect("is paused").extend(["first", "second"]);
        assert!(pauses.deferred(B, || Some(PauseScope::All)).is_none());
        pauses.resume(1);
        assert_eq!(pauses.take_resumed(20), []);
        pauses.resume(2);
        assert_eq!(pauses.take_resumed(30), [(A, vec!["first", "second"])]);
        assert!(pauses.deferred(A, || Some(PauseScope::All)).is_none());
    }

    #[test]
    fn a_pause_of_commits_lets_other_commands_through() {
        let mut pauses = WritePauses::<()>::default();
        let deferred = |pauses: &mut WritePauses<()>| {
            [Some(PauseScope::All), Some(PauseScope::Commits), None].map(|scope| pauses.deferred(A, || scope).is_some())
        };
        pauses.pause(A, 1, PauseScope::Commits, 0, 100);
        assert_eq!(deferred(&mut pauses), [false, true, false]);
        pauses.pause(A, 2, PauseScope::All, 0, 100);
        assert_eq!(deferred(&mut pauses), [true, true, false]);
    }

    #[test]
    fn later_readers_do_not_prolong_a_pause() {
        let mut pauses = WritePauses::<()>::default();
        assert_eq!([0, 50, 99].map(|now_ms| pauses.pause(A, now_ms + 1, PauseScope::All, now_ms, 100)), [100; 3]);
        assert_eq!(pauses.take_resumed(100).len(), 1);
        assert_eq!(pauses.pause(A, 1, PauseScope::All, 200, u64::MAX), 200 + PAUSE_MS_MAX);
    }
}
