//! The backup schedule, the running backup, and the erasures that have yet to reach a backup repository.
//!
//! ```text
//! backup/state                                BackupState
//! backup/erasure/ | number u64 (big-endian)   Erasure, until every repository has it
//! ```
//!
//! The records describe this cluster's own backups, so a restore must omit all keys that start with [`BACKUP`].

use std::{collections::BTreeMap, sync::Arc};

use galoo_proto::{
    Hlc, ShardId,
    backup::{BackupChange, BackupOutcome, BackupState, Erasure, Job, RepositoryRecord, backup_change::Change},
    meta::{MetaOutcome, meta_outcome},
};
use prost::Message;

use super::{MetaDecodeError, MetaState, RecordChange, decode, key};
use crate::FIRST_SHARD;

/// The prefix of the keys of all records of backups.
pub const BACKUP: &[u8] = b"backup/";
pub(super) const STATE: &[u8] = b"backup/state";
const ERASURE: &[u8] = b"backup/erasure/";

/// Maximum repositories that receive erasures.
const REPOSITORIES_MAX: usize = 64;
/// The number of backups whose results are retained.
const RESULTS_MAX: usize = 8;
/// Maximum erasures that wait for a repository. Beyond it, the oldest is discarded and counted as missed.
const PENDING_ERASURES_MAX: u64 = 16_384;

/// The records of backups.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Backups {
    state: BackupState,
    /// The pending erasures by number.
    erasures: BTreeMap<u64, Arc<Erasure>>,
}

impl Backups {
    /// Loads a record whose key starts with [`BACKUP`].
    pub(super) fn load(&mut self, key: &[u8], value: &[u8]) -> Result<(), MetaDecodeError> {
        match key.strip_prefix(ERASURE).and_then(|number| number.try_into().ok()) {
            Some(number) => drop(self.erasures.insert(u64::from_be_bytes(number), Arc::new(decode("erasure", value)?))),
            None => self.state = decode("backup state", value)?,
        }
        Ok(())
    }

    /// Applies a change, or returns why it is refused. Returns the job that it started or ended.
    fn apply(&mut self, change: Change, now: Hlc, records: &mut Vec<RecordChange>) -> Result<Option<Job>, String> {
        let state = &mut self.state;
        match change {
            Change::Register(RepositoryRecord { location, id, .. }) => {
                let new = RepositoryRecord { location, id, erasures_through: state.last_erasure, erasures_missed: 0 };
                let count = state.repositories.len();
                match state.repositories.iter_mut().find(|repository| repository.location == new.location) {
                    Some(repository) if repository.id == id => {}
                    Some(repository) => *repository = new,
                    None if count >= REPOSITORIES_MAX => {
                        return Err(format!(
                            "the cluster already has {REPOSITORIES_MAX} backup repositories; use one of them, or \
                             remove one with `galoo backup release`"
                        ));
                    }
                    None => state.repositories.push(new),
                }
            }
            Change::Release(location) => {
                if state.schedule.as_ref().is_some_and(|schedule| schedule.location == location)
                    || state.job.as_ref().is_some_and(|job| job.location == location)
                {
                    return Err(format!("the schedule or the running backup uses {location}"));
                }
                if state.repositories.extract_if(.., |repository| repository.location == location).count() == 0 {
                    return Err(format!("{location} is not one of the repositories that `galoo backup status` lists"));
                }
            }
            Change::StartJob(job) => {
                if let Some(Job { id, location, .. }) = &state.job {
                    return Err(format!(
                        "backup {id} to {location} is running; wait for it or run `galoo backup cancel`"
                    ));
                }
                state.last_job_id = now.millis().max(state.last_job_id + 1);
                state.job = Some(Job { id: state.last_job_id, ..job });
                return Ok(state.job.clone());
            }
            Change::EndJob(mut result) => {
                let id = result.job.as_ref().map_or(0, |job| job.id);
                let job = state.job.take_if(|job| job.id == id).ok_or_else(|| format!("backup {id} is not running"))?;
                match &result.backup {
                    Some(backup) => (state.last_success_ms, state.failures) = (backup.time_ms, 0),
                    None => state.failures += 1,
                }
                result.ended_ms = now.millis();
                state.results.push(result);
                state.results.drain(..state.results.len().saturating_sub(RESULTS_MAX));
                return Ok(Some(job));
            }
            Change::SetSchedule(set) => {
                let [old, new] = [&state.schedule, &set.schedule]
                    .map(|schedule| schedule.as_ref().map(|schedule| &schedule.location));
                if old != new {
                    state.archive_since_ms = now.millis();
                }
                state.schedule = set.schedule;
            }
            Change::Erasure(_) if state.repositories.is_empty() => {}
            Change::Erasure(erasure) => {
                state.last_erasure += 1;
                records.push((key(ERASURE, &state.last_erasure.to_be_bytes()), Some(erasure.encode_to_vec())));
                self.erasures.insert(state.last_erasure, Arc::new(erasure));
                let discarded = state.last_erasure.saturating_sub(PENDING_ERASURES_MAX);
                for repository in
                    state.repositories.iter_mut().filter(|repository| repository.erasures_through < discarded)
                {
                    repository.erasures_missed += discarded - repository.erasures_through;
                    repository.erasures_through = discarded;
                }
            }
            Change::ErasuresWritten(written) => {
                for repository in state.repositories.iter_mut().filter(|repository| repository.id == written.repository)
                {
                    repository.erasures_through = repository.erasures_through.max(written.through);
                }
            }
        }
        let written = state.repositories.iter().map(|repository| repository.erasures_through).min().unwrap_or(u64::MAX);
        let removed = self.erasures.extract_if(..=written, |_, _| true);
        records.extend(removed.map(|(number, _)| (key(ERASURE, &number.to_be_bytes()), None)));
        Ok(None)
    }
}

impl MetaState {
    /// Returns the backup schedule, the running backup and the latest results.
    pub fn backups(&self) -> &BackupState {
        &self.backups.state
    }

    /// Returns the erasures with a number above `after` that some repository has not received yet, in order.
    pub fn pending_erasures(&self, after: u64) -> impl Iterator<Item = (u64, &Erasure)> {
        self.backups.erasures.range(after.saturating_add(1)..).map(|(number, erasure)| (*number, erasure.as_ref()))
    }

    /// Returns the lowest shard id that has not been allocated.
    pub fn next_shard(&self) -> ShardId {
        ShardId(self.next.shard.max(FIRST_SHARD.0))
    }

    pub(super) fn change_backups(&mut self, change: BackupChange, now: Hlc) -> (MetaOutcome, Vec<RecordChange>) {
        let (backups, mut records) = (Arc::make_mut(&mut self.backups), Vec::new());
        let before = backups.state.clone();
        let applied = change.change.map_or(Ok(None), |change| backups.apply(change, now, &mut records));
        if backups.state != before {
            records.push((STATE.to_vec(), Some(backups.state.encode_to_vec())));
        }
        let repositories = u32::try_from(backups.state.repositories.len()).unwrap_or(u32::MAX);
        let outcome = match applied {
            Ok(job) => BackupOutcome { refusal: String::new(), job, repositories },
            Err(refusal) => BackupOutcome { refusal, job: None, repositories },
        };
        (MetaOutcome { result: Some(meta_outcome::Result::Backup(outcome)) }, records)
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::{
        backup::{BackupSummary, JobResult, backup_change::ErasuresWritten},
        meta::meta_command::Body,
    };

    use super::{super::tests::of_one_node, *};

    fn register(location: &str, id: u64) -> Change {
        Change::Register(RepositoryRecord { location: location.to_owned(), id, ..Default::default() })
    }

    fn body(change: Change) -> Body {
        Body::ChangeBackups(BackupChange { change: Some(change) })
    }

    #[test]
    fn one_job_runs_at_a_time_and_ends_once() {
        let (mut state, mut apply) = of_one_node();
        let mut job = |state: &mut MetaState, change| match apply(state, body(change)).result {
            Some(meta_outcome::Result::Backup(outcome)) => outcome.job,
            other => panic!("{other:?}"),
        };
        let end = |job, backup| Change::EndJob(JobResult { job, backup, ..Default::default() });
        let first = job(&mut state, Change::StartJob(Job::default()));
        assert!(first.is_some() && job(&mut state, Change::StartJob(Job::default())).is_none());
        assert_eq!(job(&mut state, end(first.clone(), None)), first);
        let second = job(&mut state, Change::StartJob(Job::default()));
        assert_eq!(job(&mut state, end(first, None)), None, "a deposed coordinator cannot end a later job");
        assert_eq!((state.backups().failures, &state.backups().job), (1, &second));
        job(&mut state, end(second, Some(BackupSummary { time_ms: 7, ..Default::default() })));
        assert_eq!((state.backups().failures, state.backups().last_success_ms), (0, 7));
    }

    #[test]
    fn an_erasure_is_pending_until_every_repository_has_it() {
        let (mut state, mut apply) = of_one_node();
        let written = |repository, through| Change::ErasuresWritten(ErasuresWritten { repository, through });
        let erasure = || Change::Erasure(Erasure::default());
        let steps: [(Change, &[u64]); 8] = [
            (erasure(), &[]),
            (register("/a", 1), &[]),
            (erasure(), &[1]),
            (register("/b", 2), &[1]),
            (erasure(), &[1, 2]),
            (register("/a", 1), &[1, 2]),
            (written(1, 2), &[2]),
            (Change::Release("/b".to_owned()), &[]),
        ];
        for (change, pending) in steps {
            apply(&mut state, body(change));
            assert_eq!(state.pending_erasures(0).map(|(number, _)| number).collect::<Vec<_>>(), pending);
        }
    }

    #[test]
    fn erasures_beyond_the_limit_are_counted_as_missed() {
        let mut backups = Backups::default();
        let erasures = (0..PENDING_ERASURES_MAX + 2).map(|_| Change::Erasure(Erasure::default()));
        for change in [register("/a", 1)].into_iter().chain(erasures) {
            backups.apply(change, Hlc(0), &mut Vec::new()).expect("is accepted");
        }
        assert_eq!(backups.erasures.len() as u64, PENDING_ERASURES_MAX);
        assert_eq!(backups.state.repositories[0].erasures_missed, 2);
    }

    #[test]
    fn records_have_golden_bytes() {
        let mut state = MetaState::default();
        state.change_backups(BackupChange { change: Some(register("/a", 1)) }, Hlc(0));
        let erasure = Erasure { game: "g".to_owned(), token: 2, player_hash: vec![3], hlc: 4, root_game: 0 };
        let (_, records) = state.change_backups(BackupChange { change: Some(Change::Erasure(erasure)) }, Hlc(0));
        let golden: [(&[u8], &[u8]); 2] = [
            (
                b"backup/erasure/\0\0\0\0\0\0\0\x01",
                b"\x0a\x01g\x11\x02\0\0\0\0\0\0\0\x1a\x01\x03\x21\x04\0\0\0\0\0\0\0",
            ),
            (b"backup/state", b"\x32\x0d\x0a\x02/a\x11\x01\0\0\0\0\0\0\0\x40\x01"),
        ];
        assert_eq!(records, golden.map(|(key, value)| (key.to_vec(), Some(value.to_vec()))));
    }
}
