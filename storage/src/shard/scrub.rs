//! Compares derived data with its source, in steps that each take a fresh view and a bounded amount of work.
//!
//! | Data | One step compares |
//! |---|---|
//! | a rollup | a range of a tier's buckets with their events ([`verify`](crate::rollup::read::verify)) |
//! | an index | a block of cells with their entries, or a block of entries with their cells |
//! | a leaderboard | the entries of one period and token partition with the tree that ranks them |
//!
//! A scrub leaves out what has no source to compare with: buckets whose events have expired, and a rollup with the policy
//! `keep` once it may count forgotten players. It also leaves out buckets in cold segments, which it would download.

use std::{ops::Range, slice, sync::Arc};

use galoo_proto::{
    RollupId,
    rollup::{Erasure, Rollup},
};

use crate::{
    Error, Result,
    index::verify::IndexCursor,
    leaderboard,
    rollup::{
        Definition,
        maintain::rebuild,
        read::{Parts, Slice, verify::verify_within},
    },
    view::View,
};

/// The approximate number of events in one step, unless a single bucket has more.
const STEP_EVENTS: u64 = 1 << 20;

/// A piece of derived data, by its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Derived {
    /// A version of a rollup.
    Rollup(RollupId),
    /// An index on state.
    Index(u64),
    /// A leaderboard.
    Leaderboard(u64),
}

/// Derived data that differs from its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The data.
    pub derived: Derived,
    /// Its name and the place of the first difference, without player data.
    pub description: String,
}

enum Task {
    Buckets { rollup: RollupId, tier: usize, buckets_ms: Range<i64> },
    Index { id: u64, cursor: IndexCursor },
    Entries { id: u64, period: u64, partition: u8 },
}

/// The remaining steps of a comparison.
pub struct Scrub {
    tasks: Vec<Task>,
}

/// Returns whether a rebuild of a rollup version may drop forgotten players that it keeps. `views` must cover the game.
pub fn rebuild_drops_forgotten(views: &[View], id: RollupId) -> Result<bool> {
    for view in views {
        if let Some(rollup) = view.rollup(id)?
            && keeps_forgotten(view, &rollup, &Definition::of_row(&rollup)?)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether a rollup may count forgotten players of a shard on purpose.
fn keeps_forgotten(view: &View, rollup: &Rollup, definition: &Definition) -> bool {
    definition.erasure == Erasure::Keep && !definition.groups_by_player() && view.erased().0 > rollup.defined_hlc
}

impl Scrub {
    /// Plans the comparison of all data whose source is in the same shard. Its steps take a view of that shard.
    pub fn of_shard(view: &View) -> Result<Self> {
        let mut scrub = Self::of_rollups(view.rollups()?.iter().filter(|rollup| rollup.split.is_none()));
        for state in view.index_states()?.indexes.iter().filter(|state| state.backfill_from.is_none()) {
            let task = |id| Task::Index { id, cursor: IndexCursor::default() };
            scrub.tasks.extend(state.definition.iter().map(|index| task(index.id)));
        }
        let entries = leaderboard::verify::partitions(view)?.into_iter();
        scrub.tasks.extend(entries.map(|(id, period, partition)| Task::Entries { id, period, partition }));
        Ok(scrub)
    }

    /// Plans the comparison of the rollups whose cells a split has separated from their events. Its steps take views of
    /// all shards of the game.
    pub fn of_game(views: &[View]) -> Result<Self> {
        let mut rollups: Vec<Rollup> = Vec::new();
        for view in views {
            rollups.extend(view.rollups()?.iter().filter(|rollup| rollup.split.is_some()).cloned());
        }
        rollups.sort_unstable_by_key(|rollup| rollup.id);
        rollups.dedup_by_key(|rollup| rollup.id);
        Ok(Self::of_rollups(rollups.iter()))
    }

    fn of_rollups<'r>(rollups: impl Iterator<Item = &'r Rollup>) -> Self {
        let tiers = rollups.flat_map(|rollup| (0..rollup.tiers.len()).map(|tier| (RollupId(rollup.id), tier)));
        let tasks = tiers.map(|(rollup, tier)| Task::Buckets { rollup, tier, buckets_ms: i64::MIN..i64::MAX });
        Self { tasks: tasks.collect() }
    }

    /// Returns whether no step remains.
    pub fn is_done(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Takes the next step, whose cells may use about `bytes_max`. After a difference, the rest of that data is skipped.
    /// After an error, so is the rest of the step.
    pub fn step(&mut self, views: &[View], bytes_max: usize) -> Result<Option<Difference>> {
        let (derived, description) = match self.tasks.pop() {
            None => return Ok(None),
            Some(Task::Buckets { rollup, tier, buckets_ms }) => {
                (Derived::Rollup(rollup), self.compare_buckets(views, rollup, tier, buckets_ms, bytes_max)?)
            }
            Some(Task::Index { id, cursor }) => {
                let (description, next) = views[0].verify_index(id, &cursor)?;
                self.tasks.extend(next.map(|cursor| Task::Index { id, cursor }));
                (Derived::Index(id), description)
            }
            Some(Task::Entries { id, period, partition }) => {
                (Derived::Leaderboard(id), leaderboard::verify::entries(&views[0], id, period, partition)?)
            }
        };
        let Some(description) = description else { return Ok(None) };
        self.tasks.retain(|task| match task {
            Task::Buckets { rollup, .. } => Derived::Rollup(*rollup) != derived,
            Task::Index { id, .. } => Derived::Index(*id) != derived,
            Task::Entries { id, .. } => Derived::Leaderboard(*id) != derived,
        });
        Ok(Some(Difference { derived, description }))
    }

    /// Compares a range of buckets, or divides it if it is too large.
    fn compare_buckets(
        &mut self,
        views: &[View],
        rollup: RollupId,
        tier: usize,
        mut buckets_ms: Range<i64>,
        bytes_max: usize,
    ) -> Result<Option<String>> {
        let Some(definition) = comparable(views, rollup)? else { return Ok(None) };
        let unit = &definition.tiers[tier];

        let mut events = 0;
        let mut stored_ms = buckets_ms.end..buckets_ms.start;
        for view in views {
            for source in view.sources()?.iter().filter(|source| source.rows() > 0) {
                let (first_ms, last_ms) = source.times();
                if view.cold_object(source).is_some() {
                    buckets_ms.start = buckets_ms.start.max(unit.end(unit.start(last_ms)));
                }
                let within_ms = first_ms.max(buckets_ms.start)..(last_ms + 1).min(buckets_ms.end);
                if !within_ms.is_empty() {
                    let share =
                        within_ms.end.abs_diff(within_ms.start) as f64 / (last_ms.abs_diff(first_ms) + 1) as f64;
                    events += (share * source.rows() as f64) as u64;
                    stored_ms = stored_ms.start.min(within_ms.start)..stored_ms.end.max(within_ms.end);
                }
            }
        }
        if buckets_ms.is_empty() {
            return Ok(None);
        }

        // Both halves keep their outer bounds, because a wrong cell may be in a bucket without events.
        let half_ms = (!stored_ms.is_empty()).then(|| {
            let first_end_ms = unit.end(unit.start(stored_ms.start));
            unit.start(stored_ms.start.midpoint(stored_ms.end)).max(first_end_ms)
        });
        let half_ms = half_ms.filter(|half_ms| *half_ms < stored_ms.end);
        if events <= STEP_EVENTS || half_ms.is_none() {
            let slice =
                Slice { definition: definition.clone(), tier, buckets_ms: buckets_ms.clone(), parts: Parts::ALL };
            match verify_within(views, &slice, bytes_max) {
                Err(Error::TooManyCells { .. }) if half_ms.is_some() => {}
                verified => {
                    let describe = |start_ms: &i64| {
                        format!("rollup {:?} differs from its events at {start_ms} (Unix ms)", definition.table(tier))
                    };
                    return Ok(verified?.different_ms.first().map(describe));
                }
            }
        }
        for half_ms in half_ms.into_iter().flat_map(|half_ms| [buckets_ms.start..half_ms, half_ms..buckets_ms.end]) {
            self.tasks.push(Task::Buckets { rollup, tier, buckets_ms: half_ms });
        }
        Ok(None)
    }
}

/// Returns the definition of a rollup version, if it should equal its events in `views`.
fn comparable(views: &[View], id: RollupId) -> Result<Option<Arc<Definition>>> {
    let mut parsed = None;
    for view in views {
        let rollups = view.rollups()?;
        let Some(rollup) = rollups.iter().find(|rollup| rollup.id == id.0) else { return Ok(None) };
        let definition = match &parsed {
            Some(definition) => definition,
            None => parsed.insert(Definition::of_row(rollup)?),
        };

        // The shard may have split since the scrub was planned.
        let lacks_cells = views.len() == 1 && rollup.split.is_some();
        let is_superseded = rollup.is_replaced(rollups.iter()) || rebuild::misses_erasures(slice::from_ref(view), id)?;
        if lacks_cells || is_superseded || keeps_forgotten(view, rollup, definition) {
            return Ok(None);
        }
    }
    Ok(parsed.map(Arc::new))
}
