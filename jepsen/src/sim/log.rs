//! The log store of a simulated node, with its disk faults.
//!
//! A write returns only when it is durable, so completed writes survive a crash. The deliberate log bugs are injected
//! here. A lost, torn or altered write becomes visible after the next restart.

use std::{
    borrow::Cow,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use galoo_consensus::{
    GroupId, Result,
    log_store::{GroupRecord, GroupWrite, LogStore, memory::MemoryLog},
};
use raft::eraftpb::{Entry, HardState};

use super::Bug;

pub(crate) struct SimLog {
    bug: Bug,
    live: Mutex<MemoryLog>,
    /// With `Bug::LogForgetsLastWrite`, the log that survives a crash. It lacks the write in `last`.
    durable: MemoryLog,
    last: Mutex<Vec<(GroupId, GroupWrite)>>,
    /// Whether a record is unreadable.
    is_corrupt: AtomicBool,
}

impl SimLog {
    pub(crate) fn new(bug: Bug) -> Self {
        Self {
            bug,
            live: Mutex::default(),
            durable: MemoryLog::default(),
            last: Mutex::default(),
            is_corrupt: AtomicBool::new(false),
        }
    }

    fn live(&self) -> MutexGuard<'_, MemoryLog> {
        self.live.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Corrupts a record, as a bad sector does.
    pub(crate) fn corrupt_record(&self) {
        self.is_corrupt.store(true, Ordering::Relaxed);
    }

    /// Returns whether every record is readable. A node verifies this at startup and does not start on a corrupt log.
    pub(crate) fn is_intact(&self) -> bool {
        !self.is_corrupt.load(Ordering::Relaxed)
    }

    pub(crate) fn crash(&self) {
        if self.bug == Bug::LogForgetsLastWrite {
            self.last.lock().unwrap_or_else(PoisonError::into_inner).clear();
            *self.live() = self.durable.fork();
        }
    }

    /// Simulates a power loss during a write. Nothing is persisted, except with `Bug::TornRecordIsWhole`, which keeps
    /// the entries without their payloads.
    pub(crate) fn tear(&self, writes: &[(GroupId, GroupWrite)]) {
        if self.bug == Bug::TornRecordIsWhole {
            let emptied = |entry: &Entry| Entry { data: Default::default(), ..entry.clone() };
            let torn = |write: &GroupWrite| {
                let entries = write.entries.iter().map(emptied).collect();
                GroupWrite { hard_state: write.hard_state.clone(), entries, ..Default::default() }
            };
            let torn: Vec<_> = writes.iter().map(|(group, write)| (*group, torn(write))).collect();
            self.live().write(&torn).expect("in-memory log write succeeds");
        }
    }

    /// Returns one group's write as altered by the injected bug.
    fn with_bug(&self, group: GroupId, mut write: GroupWrite) -> Result<GroupWrite> {
        let stored = self.live().record(group)?;
        match (self.bug, &mut write.record, &mut write.hard_state) {
            (Bug::VoteIsNotWritten, _, Some(hard_state)) => hard_state.vote = 0,
            (Bug::MembersAreNotWritten, Some(record), _) => {
                if let Some(stored) = stored.filter(|stored| !stored.destroyed && stored.has_state()) {
                    record.members = stored.members;
                }
            }
            (Bug::MemberComesBackKnowing, Some(record), _) => {
                if let Some(stored) = stored.filter(|stored| stored.destroyed && !record.destroyed) {
                    record.members = stored.members;
                }
            }
            _ => {}
        }
        Ok(write)
    }
}

impl LogStore for SimLog {
    fn groups(&self) -> Result<Vec<(GroupId, GroupRecord)>> {
        self.live().groups()
    }

    fn record(&self, group: GroupId) -> Result<Option<GroupRecord>> {
        self.live().record(group)
    }

    fn hard_state(&self, group: GroupId) -> Result<Option<HardState>> {
        let hard_state = self.live().hard_state(group)?;
        if self.bug != Bug::LogIsTakenForCommitted {
            return Ok(hard_state);
        }
        let last = self.bounds(group)?.map_or(0, |(_, last)| last);
        Ok(hard_state.map(|state| HardState { commit: state.commit.max(last), ..state }))
    }

    fn write(&self, writes: &[(GroupId, GroupWrite)]) -> Result<()> {
        let mut writes = Cow::Borrowed(writes);
        if self.bug.is_in_what_is_logged() {
            for (group, write) in writes.to_mut() {
                *write = self.with_bug(*group, std::mem::take(write))?;
            }
        }
        if self.bug == Bug::LogForgetsLastWrite {
            let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
            self.durable.write(&std::mem::replace(&mut *last, writes.to_vec()))?;
        }
        self.live().write(&writes)
    }

    fn entries(&self, group: GroupId, low: u64, high: u64, bytes_max: Option<u64>) -> Result<Vec<Entry>> {
        self.live().entries(group, low, high, bytes_max)
    }

    fn bounds(&self, group: GroupId) -> Result<Option<(u64, u64)>> {
        self.live().bounds(group)
    }
}
