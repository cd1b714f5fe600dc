//! Retains Raft log entries until the log archive or the running backup has copied them.
//!
//! The coordinator sends each node the positions that it has reached. A node that has not received them since it
//! started retains everything while there is a schedule. It also retains the entries after a snapshot that it has
//! opened, until it receives a position for them. Both the bytes and the delay of a replica's removal are limited, so
//! an unreachable store cannot fill the disk. The coordinator detects entries that were removed at such a limit.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use galoo_cluster::META_GROUP;
use galoo_consensus::{GroupId, log_store::LogStore};
use galoo_proto::{ShardId, backup_peer::LogHold};

use crate::Backups;

/// Entries are retained until the log reaches this multiple of its configured size.
const LOG_GROWTH_MAX: u64 = 4;
/// The longest delay of a replica's removal.
const REMOVAL_DELAY_MAX: Duration = Duration::from_secs(120);
/// How long the entries after a snapshot are retained without a position, which a cancelled backup never sends.
const POSITION_WAIT_MAX: Duration = Duration::from_secs(120);
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The latest positions of the readers.
#[derive(Default)]
pub(super) struct Holds {
    archive: Option<LogHold>,
    job: Option<LogHold>,
    /// The applied index and the time of each snapshot for whose entries the backup has not sent a position yet.
    opened: HashMap<GroupId, (u64, Instant)>,
    /// When the removal of each replica was first delayed.
    delayed: HashMap<GroupId, Instant>,
}

impl Backups {
    /// Records the positions of the log archive or of a backup.
    pub fn hold_logs(&self, hold: LogHold) {
        let holds = &mut self.lock().holds;
        if hold.job == 0 {
            holds.archive = Some(hold);
            return;
        }
        let is_covered = |group: &GroupId, index| hold.positions.get(&group.0).is_some_and(|copied| *copied >= index);
        holds.opened.retain(|group, (index, at)| !is_covered(group, *index) && at.elapsed() < POSITION_WAIT_MAX);
        holds.job = Some(hold);
    }

    /// Retains the entries after a snapshot at index `applied` until the backup sends its position in them.
    pub(super) fn hold_after_snapshot(&self, group: GroupId, applied: u64) {
        self.lock().holds.opened.insert(group, (applied, Instant::now()));
    }

    /// Returns this node's latest share of a backup's rate limit in bytes per second, or 0 if it has received none.
    pub fn rate_share(&self, job: u64) -> u64 {
        self.lock().holds.job.as_ref().filter(|hold| hold.job == job).map_or(0, |hold| hold.bytes_per_second)
    }

    /// Returns the index after which the log archive needs a group's entries, if it needs any.
    fn archived_index(&self, group: GroupId) -> Option<u64> {
        let meta = self.local.meta();
        meta.backups().schedule.as_ref()?;
        let is_live = group.0 == META_GROUP || meta.shard(ShardId(group.0)).is_some_and(|shard| shard.group == 0);
        let state = self.lock();
        let Some(hold) = &state.holds.archive else { return Some(0) };
        hold.positions.get(&group.0).copied().or((is_live || group.0 >= hold.groups_from).then_some(0))
    }

    /// Returns the highest index up to which backups allow a group's log to be truncated.
    pub(crate) fn backup_truncation_limit(&self, group: GroupId) -> u64 {
        let job = self.local.meta_watch().borrow().backups().job.as_ref().map(|job| job.id);
        let of_job = |hold: &LogHold| hold.positions.get(&group.0).copied().filter(|_| Some(hold.job) == job);
        let copied = {
            let holds = &self.lock().holds;
            let opened = holds.opened.get(&group).filter(|(_, at)| at.elapsed() < POSITION_WAIT_MAX);
            opened.map(|(index, _)| *index).or_else(|| holds.job.as_ref().and_then(of_job))
        };
        let has_capacity = |_: &u64| {
            self.local.log().bytes() <= self.local.config().log_bytes.saturating_mul(LOG_GROWTH_MAX)
                && self.local.disk_capacity().is_ok()
        };
        self.archived_index(group).into_iter().chain(copied).min().filter(has_capacity).unwrap_or(u64::MAX)
    }

    /// Returns whether the removal of this node's replica of a group must wait for the log archive.
    ///
    /// If the group continues on other nodes (`is_moved`), the replica is needed only for entries that are not
    /// archived. The replicas of a group that ends stay until the archive has learned the group's last index from them.
    pub(crate) fn archive_needs_replica(&self, group: GroupId, is_moved: bool) -> bool {
        let last = || self.local.log().bounds(group).ok().flatten().map_or(0, |(_, last)| last);
        let is_needed = self.archived_index(group).is_some_and(|archived| !is_moved || archived < last());
        let delayed = &mut self.lock().holds.delayed;
        if is_needed && delayed.entry(group).or_insert_with(Instant::now).elapsed() < REMOVAL_DELAY_MAX {
            return true;
        }
        delayed.remove(&group);
        false
    }

    /// Waits until the log archive no longer needs the former group of a merged shard.
    pub(crate) async fn merged_log_archived(&self, group: GroupId) {
        while self.archive_needs_replica(group, false) {
            tokio::time::sleep(REMOVAL_POLL_INTERVAL).await;
        }
    }
}
