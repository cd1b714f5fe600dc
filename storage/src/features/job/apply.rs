//! A shard's side of jobs, which change each of many selected rows exactly once.
//!
//! 1. The *home* shard, which owns token 0, stores the job's record. Every shard opens its *part*.
//! 2. A query selects the rows on a later snapshot, and each row is stored in its player's shard as *pending*. An open
//!    part remembers erasures, so the row of a player who was erased after the snapshot is never stored.
//! 3. The record becomes `RUNNING`, and the parts are sealed. A delayed command can then no longer add a row.
//! 4. A write with a row's [marker](galoo_proto::job::Row::marker) requires the row to be pending, and deletes it
//!    atomically with its other mutations. A row that needs no write gets a verdict instead.
//! 5. The record reaches a final state, and the parts are closed.
//!
//! A row is therefore changed once, whichever nodes run the job and however often they retry. Pending and rejected rows
//! move with their players in a split, and are deleted by their erasure.
//!
//! Rejection details are stored with idempotency keys, so they are replicated state and must not change.

use std::sync::Arc;

use galoo_proto::{
    Keyspace, Token, TokenRange,
    command::{CommitTransaction, Outcome, rejection::Reason},
    job::{
        ACTIVE_JOBS_MAX, ChangeJob, ERASURES_DURING_SELECTION_MAX, Job, NAMED_JOBS_MAX, Part, Phase, Row, State,
        Verdict,
        change_job::{Step, Transition},
        marked, verdict,
    },
    value::PlayerWrite,
};
use prost::Message;

use crate::{
    Error, Result,
    engine::{Direction, Family, Reader, WriteBatch},
    key::{self, RowKind},
    shard::{apply_batch::ApplyBatch, decoded, done, rejected},
    view::View,
};

/// Reads the records or the parts of all jobs, in id order.
pub(crate) fn read_all<M: Message + Default>(reader: &dyn Reader, keyspace: Keyspace, kind: RowKind) -> Result<Vec<M>> {
    let range = kind.all(keyspace);
    let mut rows = reader.rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
    let mut all = Vec::new();
    while let Some((_, row)) = rows.next()? {
        all.push(M::decode(row).map_err(|error| Error::row("job", error))?);
    }
    Ok(all)
}

/// Pauses the running jobs of a restored shard. The restore may be meant to undo one of them.
pub(crate) fn pause_restored(reader: &dyn Reader, keyspace: Keyspace, batch: &mut WriteBatch) -> Result<()> {
    for mut job in read_all::<Job>(reader, keyspace, RowKind::Job)? {
        if job.state() == State::Running {
            job.set_state(State::Paused);
            batch.put(Family::Producers, key::of_job(keyspace, RowKind::Job, job.id), job.encode_to_vec());
        }
    }
    Ok(())
}

/// Returns the outcomes that transactions within one shard would have on a view. Stores nothing.
pub(crate) fn preview_commits(view: &View, commits: Vec<CommitTransaction>) -> Result<Vec<Outcome>> {
    let mut batch = ApplyBatch::new(view.snapshot().clone(), view.keyspace(), *view.state(), Arc::default(), false)?;
    batch.format = view.state().version;
    batch.hlc = view.read_time();
    let preview = |commit: CommitTransaction| {
        batch.hlc.0 += 1;
        batch.commit_transaction(commit, &mut [])
    };
    commits.into_iter().map(preview).collect()
}

impl ApplyBatch {
    /// Applies one step of a job.
    pub(crate) fn change_job(&mut self, change: ChangeJob) -> Result<Outcome> {
        let ChangeJob { range_start, range_end, job, after_hlc, step } = change;
        if let Some(rerouted) = self.reroute(Some(TokenRange { start: range_start, end: range_end }.into())) {
            return Ok(rerouted);
        }
        if self.hlc.0 <= after_hlc {
            return Ok(rejected(Reason::OutOfOrder, 0, "the shard's clock is behind that of another shard".to_owned()));
        }
        match step {
            None => Ok(done(false)),
            Some(Step::Create(record)) => self.create_job(Job { id: job, ..record }),
            Some(Step::Transition(transition)) => self.transition_job(job, transition).map(done),
            Some(Step::Advance(phase)) => self.advance_job(job, Phase::try_from(phase).unwrap_or_default()).map(done),
            Some(Step::Store(store)) => self.store_job_rows(job, store.rows),
            Some(Step::Decide(decide)) => self.decide_job_rows(job, decide.verdicts).map(done),
            Some(Step::Remove(_)) => self.remove_job(job).map(done),
        }
    }

    fn job_record(&self, job: u64) -> Result<Option<Job>> {
        decoded("job", self.get(Family::Producers, &key::of_job(self.keyspace, RowKind::Job, job))?)
    }

    fn put_job_record(&mut self, job: &Job) {
        self.state.jobs_hlc = self.hlc.0;
        self.set(Family::Producers, key::of_job(self.keyspace, RowKind::Job, job.id), job.encode_to_vec());
    }

    /// Reads the shard's part of a job, without the counts of the shard that it was split from.
    fn job_part(&self, job: u64) -> Result<Option<Part>> {
        let row = self.get(Family::Producers, &key::of_job(self.keyspace, RowKind::JobPart, job))?;
        let range_start = self.range().start;
        let own = |part: Part| if part.range_start == range_start { part } else { Part { counts: None, ..part } };
        Ok(decoded::<Part>("job", row)?.map(own))
    }

    fn put_job_part(&mut self, part: Part) {
        let part = Part { range_start: self.range().start, ..part };
        self.set(Family::Producers, key::of_job(self.keyspace, RowKind::JobPart, part.job), part.encode_to_vec());
    }

    fn create_job(&mut self, job: Job) -> Result<Outcome> {
        let mut others = Vec::new();
        for row in self.rows_of(Family::Producers, &RowKind::Job.all(self.keyspace))?.into_values() {
            others.extend(decoded::<Job>("job", Some(row))?);
        }
        if others.iter().any(|other| other.id == job.id) {
            return Ok(done(false));
        }

        // An earlier attempt that is still selecting has changed nothing, and its submitter may be dead. This one
        // replaces it, so at most one of the two ever runs.
        others.retain(|other| other.state() != State::Abandoned);
        let replaced = others.iter().position(|other| other.name == job.name).map(|at| others.swap_remove(at));
        if replaced.as_ref().is_some_and(|other| other.state() != State::Selecting) {
            return Ok(rejected(Reason::KeyConflict, 0, format!("job {:?} already exists", job.name)));
        }
        let active = others.iter().filter(|other| !other.state().has_ended()).count();
        let named = others.iter().filter(|other| !other.is_anonymous).count();
        if active >= ACTIVE_JOBS_MAX {
            let detail = format!("the game already has {ACTIVE_JOBS_MAX} jobs that have not ended");
            return Ok(rejected(Reason::TooManySources, ACTIVE_JOBS_MAX as u64, detail));
        }
        if !job.is_anonymous && named >= NAMED_JOBS_MAX {
            let detail = format!("the game already has {NAMED_JOBS_MAX} named jobs; remove old ones with DROP JOB");
            return Ok(rejected(Reason::TooManySources, NAMED_JOBS_MAX as u64, detail));
        }

        let now = self.hlc.0;
        if let Some(other) = replaced {
            self.put_job_record(&Job { state: State::Abandoned.into(), updated_hlc: now, ..other });
        }
        self.put_job_record(&Job { state: State::Selecting.into(), created_hlc: now, updated_hlc: now, ..job });
        Ok(done(true))
    }

    fn transition_job(&mut self, job: u64, transition: Transition) -> Result<bool> {
        let from = transition.from();
        let to = transition.to();
        let Some(mut job) = self.job_record(job)?.filter(|job| job.state() == from && !from.has_ended()) else {
            return Ok(false);
        };
        if to.has_ended() {
            job.program.clear();
        } else if from == State::Selecting {
            job.program = transition.program;
        }
        self.put_job_record(&Job { state: to.into(), updated_hlc: self.hlc.0, error: transition.error, ..job });
        Ok(true)
    }

    fn advance_job(&mut self, job: u64, phase: Phase) -> Result<bool> {
        let stored = self.job_part(job)?;
        if stored.as_ref().is_some_and(|part| part.phase() >= phase) {
            return Ok(false);
        }
        let mut part = Part { job, phase: phase.into(), erased_tokens: Vec::new(), ..stored.unwrap_or_default() };

        if phase == Phase::Closed {
            if std::mem::take(&mut part.has_rows) {
                self.delete_job_rows(RowKind::JobRow, job);
            }
            // The home shard is closed last.
            if let Some(record) = self.job_record(job)? {
                self.put_job_record(&Job { is_closed: true, ..record });
            }
        }
        self.state.jobs_hlc = self.hlc.0;
        self.put_job_part(part);
        Ok(true)
    }

    fn delete_job_rows(&mut self, kind: RowKind, job: u64) {
        self.delete_range(Family::Producers, key::prefix_range(key::of_job(self.keyspace, kind, job)));
        self.write_now();
    }

    fn store_job_rows(&mut self, job: u64, rows: Vec<Row>) -> Result<Outcome> {
        let Some(mut part) = self.job_part(job)?.filter(|part| part.phase() == Phase::Open) else {
            let detail = format!(
                "the job was cancelled or submitted again, or a shard erased {ERASURES_DURING_SELECTION_MAX} players \
                 during its selection"
            );
            return Ok(rejected(Reason::PreconditionFailed, 0, detail));
        };
        if !rows.iter().all(|row| self.owns(Token::of(&row.player_id))) {
            return Ok(rejected(Reason::Reroute, 0, "a player is not in the shard's range".to_owned()));
        }

        let counts = part.counts.get_or_insert_default();
        for row in rows.iter().filter(|row| !part.erased_tokens.contains(&Token::of(&row.player_id).0)) {
            let key = key::job_row(self.keyspace, RowKind::JobRow, job, &row.player_id, row.slot());
            match decoded::<Row>("job row", self.get(Family::Producers, &key)?)? {
                Some(stored) => counts.has_duplicates |= stored.ordinal != row.ordinal,
                None => {
                    self.set(Family::Producers, key, row.encode_to_vec());
                    counts.selected += 1;
                }
            }
        }
        self.put_job_part(Part { has_rows: true, ..part });
        Ok(done(true))
    }

    /// Finishes the rows that are pending and not locked. Returns whether all rows are now finished.
    fn decide_job_rows(&mut self, job: u64, verdicts: Vec<Verdict>) -> Result<bool> {
        let Some(mut part) = self.job_part(job)?.filter(|part| part.phase() == Phase::Sealed) else { return Ok(false) };
        let counts = part.counts.get_or_insert_default();
        let mut is_complete = true;
        for verdict in verdicts {
            let outcome = verdict.outcome();
            let row = verdict.row.unwrap_or_default();
            let slot = row.slot();
            let key = key::job_row(self.keyspace, RowKind::JobRow, job, &row.player_id, slot);
            if self.get(Family::Producers, &key)?.is_none() {
                continue;
            }
            // The intent of a locked player may have the row's marker.
            if self.locks.conflict([row.player_id.as_str()]).is_some() {
                is_complete = false;
                continue;
            }

            self.unset(Family::Producers, key);
            match outcome {
                verdict::Outcome::Skipped => counts.skipped += 1,
                verdict::Outcome::Unchanged => counts.unchanged += 1,
                verdict::Outcome::Changed => counts.changed += 1,
                verdict::Outcome::Rejected => {
                    counts.rejected += 1;
                    part.has_rejections = true;
                    let key = key::job_row(self.keyspace, RowKind::JobRejection, job, &row.player_id, slot);
                    self.set(Family::Producers, key, row.encode_to_vec());
                }
            }
        }
        self.put_job_part(part);
        Ok(is_complete)
    }

    fn remove_job(&mut self, job: u64) -> Result<bool> {
        let Some(part) = self.job_part(job)? else { return Ok(false) };
        for (kind, exists) in [(RowKind::JobRow, part.has_rows), (RowKind::JobRejection, part.has_rejections)] {
            if exists {
                self.delete_job_rows(kind, job);
            }
        }
        for kind in [RowKind::Job, RowKind::JobPart] {
            self.unset(Family::Producers, key::of_job(self.keyspace, kind, job));
        }
        self.state.jobs_hlc = self.hlc.0;
        Ok(true)
    }

    /// Returns the rejection of a write that has the marker of a row that is not pending.
    pub(crate) fn check_job_markers(&mut self, write: &PlayerWrite) -> Result<Option<Outcome>> {
        if self.format < 12 {
            return Ok(None);
        }
        for (job, slot) in write.mutations.iter().filter_map(marked) {
            let key = key::job_row(self.keyspace, RowKind::JobRow, job, &write.player_id, slot);
            let is_sealed =
                self.sealed_job == Some(job) || self.job_part(job)?.is_some_and(|part| part.phase() == Phase::Sealed);
            if !is_sealed || self.get(Family::Producers, &key)?.is_none() {
                return Ok(Some(rejected(Reason::PreconditionFailed, 0, "the job's row is not pending".to_owned())));
            }
            self.sealed_job = Some(job);
        }
        Ok(None)
    }

    /// Deletes the rows whose markers the writes have, and counts them as changed.
    ///
    /// The job may have been closed between the prepare of a transaction and its resolution. The row still counts.
    pub(crate) fn finish_job_rows(&mut self, writes: &[PlayerWrite]) -> Result<()> {
        if self.state.jobs_hlc == 0 {
            return Ok(());
        }
        let mut markers = Vec::new();
        for write in writes {
            markers.extend(write.mutations.iter().filter_map(marked).map(|(job, slot)| (job, &write.player_id, slot)));
        }
        for rows in markers.chunk_by(|left, right| left.0 == right.0) {
            let Some(mut part) = self.job_part(rows[0].0)? else { continue };
            for (job, player, slot) in rows {
                self.unset(Family::Producers, key::job_row(self.keyspace, RowKind::JobRow, *job, player, *slot));
            }
            part.counts.get_or_insert_default().changed += rows.len() as u64;
            self.put_job_part(part);
        }
        Ok(())
    }

    /// Deletes the pending and rejected rows of an erased player.
    pub(crate) fn forget_in_jobs(&mut self, player: &str) -> Result<()> {
        if self.state.jobs_hlc == 0 {
            return Ok(());
        }
        for row in self.rows_of(Family::Producers, &RowKind::JobPart.all(self.keyspace))?.into_values() {
            let stored = Part::decode(row.as_slice()).map_err(|error| Error::row("job", error))?;
            if stored.has_rejections {
                self.delete_player_job_rows(RowKind::JobRejection, stored.job, player)?;
            }
            if stored.phase() == Phase::Closed {
                continue;
            }

            let Some(mut part) = self.job_part(stored.job)? else { continue };
            let erased = self.delete_player_job_rows(RowKind::JobRow, part.job, player)?;
            part.counts.get_or_insert_default().erased += erased;
            if part.phase() == Phase::Open {
                part.erased_tokens.push(Token::of(player).0);
            }
            // A sealed part needs no list. If rows are still to come, the selection fails.
            if part.erased_tokens.len() >= ERASURES_DURING_SELECTION_MAX {
                part.erased_tokens.clear();
                part.set_phase(Phase::Sealed);
            }
            self.put_job_part(part);
        }
        Ok(())
    }

    /// Deletes a player's pending or rejected rows, and returns their number.
    fn delete_player_job_rows(&mut self, kind: RowKind, job: u64, player: &str) -> Result<u64> {
        let rows = self.rows_of(Family::Producers, &key::job_rows_of_player(self.keyspace, kind, job, player))?;
        let count = rows.len() as u64;
        rows.into_keys().for_each(|key| self.unset(Family::Producers, key));
        Ok(count)
    }
}
