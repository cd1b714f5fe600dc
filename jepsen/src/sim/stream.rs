//! The simulated subscriber and the rollup checks.
//!
//! The subscriber resumes each shard after the last event that it saw, on any running node (P6, ordered). Each replica
//! materializes sealed chunks at its own pace, and the rollup must always match the raw events (P4, rollup = raw).

use std::{collections::BTreeMap, ops::ControlFlow, sync::Arc};

use galoo_cluster::machine::Machine;
use galoo_consensus::GroupId;
use galoo_proto::{
    Hlc, Keyspace, Seq,
    rollup::{Aggregate, Bucket, Column, Function, Operand, Property, PropertyType, Rollup, Tier, column, operand},
    value::Event,
};
use galoo_storage::{
    engine::{Family, WriteBatch},
    key,
    rollup::{
        Definition,
        aggregate::cell::Value,
        maintain::{
            materialize,
            materialize::{Materialization, Priority, StepLimits},
        },
        read::{Parts, RollupRows, Slice, cache::RollupCache},
    },
    scan::EventFilter,
    view::View,
};

use super::{Bug, Violation, World, oracle::game_of_shard};

/// Interval between the subscriber's polls, each of one random node.
const FOLLOW_EVERY_MS: u64 = 500;
/// With `Bug::StreamStopsAtJump`, the subscriber drops an event that is more than this much newer than its predecessor.
const JUMP_MS: u64 = 300;
/// The width of the rollup's buckets.
pub(crate) const BUCKET_MS: i64 = 1_000;
/// Number of buckets that event times are spread over.
const BUCKETS: u64 = 10;

/// The number of events in a bucket and the sum of their ids.
pub(crate) type BucketTotals = (i64, i64);

/// Derives an event's time from its id.
pub(crate) fn event_time_ms(event: u64) -> i64 {
    (event.wrapping_mul(997) % (BUCKETS * BUCKET_MS.unsigned_abs())).cast_signed()
}

/// Returns the unique id in an event's properties.
pub(crate) fn identity(event: &Event) -> u64 {
    let digits: String = event.properties.chars().filter(char::is_ascii_digit).collect();
    digits.parse().unwrap_or(u64::MAX)
}

/// Returns the rollup that is defined on every shard.
pub(crate) fn rollup() -> Rollup {
    let aggregate = |name: &str, function: Function, operand| {
        let aggregate = Aggregate { function: function.into(), operand, ..Aggregate::default() };
        Column { name: name.to_owned(), kind: Some(column::Kind::Aggregate(aggregate)) }
    };
    let id = Property { name: "id".to_owned(), r#type: PropertyType::Int.into() };
    let id = Operand { column: Some(operand::Column::Property(id)) };
    Rollup {
        version: galoo_storage::rollup::FORMAT_VERSION,
        id: 1,
        name: "r".to_owned(),
        tiers: vec![Tier { bucket_ms: BUCKET_MS, ..Tier::default() }],
        columns: vec![
            Column { name: "bucket".to_owned(), kind: Some(column::Kind::Bucket(Bucket {})) },
            aggregate("events", Function::Count, None),
            aggregate("ids", Function::Sum, Some(id)),
        ],
        ..Rollup::default()
    }
}

fn definitions(view: &View) -> Vec<Definition> {
    let rollups = view.rollups().expect("rollup definitions load");
    rollups.iter().map(|rollup| Definition::parse(rollup).expect("a stored rollup definition parses")).collect()
}

/// Reads the totals of each bucket from the rollup of one or more shards.
pub(crate) fn counted(views: &[View], definition: Arc<Definition>, cache: &RollupCache) -> BTreeMap<i64, BucketTotals> {
    let slice = Slice { definition, tier: 0, buckets_ms: i64::MIN..i64::MAX, parts: Parts::ALL };
    let mut rows = RollupRows::open(views, &slice, cache).expect("a rollup opens");
    let mut counted = BTreeMap::new();
    while let Some(row) = rows.next().expect("rollup read succeeds") {
        let int = |aggregate| match row.value(aggregate).expect("the aggregate has a value") {
            Value::Int(value) => value,
            _ => 0,
        };
        counted.insert(row.bucket_ms().expect("the row has a bucket"), (int(0), int(1)));
    }
    counted
}

/// Rollup cells that a replica has computed but not committed yet.
pub(crate) struct PendingMaterialization {
    group: GroupId,
    keyspace: Keyspace,
    materialization: Materialization,
}

impl World {
    /// Polls a random node, and checks the new events and the rollup of each shard that has changed since the last
    /// poll.
    pub(crate) fn follow(&mut self) -> Result<(), Violation> {
        if !self.now.is_multiple_of(FOLLOW_EVERY_MS) {
            return Ok(());
        }
        let (at, again) = (self.rng.next_below(self.nodes.len() as u64), self.rng.next_below(4));
        let at = usize::try_from(at).unwrap_or_default();
        let node = &self.nodes[at];
        let Some(process) = node.process.as_ref().filter(|_| node.runs(self.now)) else { return Ok(()) };
        let Some(meta) = self.newest_state() else { return Ok(()) };
        let mut followed = process.followed.clone();
        for (group, machine) in &process.machines {
            let Machine::Shard(shard) = machine else { continue };
            let state = (shard.keyspace(), shard.state().last_seq, process.covered);
            if followed.insert(*group, state) == Some(state) {
                continue;
            }
            let Some(view) = node.view(*group) else { continue };
            let Some(game) = game_of_shard(&meta, view.state().game) else { continue };
            // Read a few events again, since they must be the same on every replica.
            let after = self.oracle.followed(*group).saturating_sub(again);
            let (mut last, mut seen) = (Hlc(u64::MAX), Vec::new());
            for event in view.events_after(Seq(after), EventFilter::default()) {
                let event = event.expect("event read succeeds");
                let before = std::mem::replace(&mut last, Hlc(event.ingest_hlc));
                if self.bug == Bug::StreamStopsAtJump && last.millis() > before.millis().saturating_add(JUMP_MS) {
                    continue;
                }
                seen.push(event);
            }
            self.oracle.follows(*group, game, after, &view, &seen)?;
            if !self.oracle.is_newest(*group, view.state().last_seq) {
                followed.remove(group);
                continue;
            }
            for definition in definitions(&view) {
                let found = counted(std::slice::from_ref(&view), Arc::new(definition), &process.rollups);
                self.oracle.rolled_up(*group, &found)?;
            }
        }
        if let Some(process) = &mut self.nodes[at].process {
            process.followed = followed;
        }
        Ok(())
    }

    /// Commits the pending materializations and prepares the next ones.
    pub(crate) fn materialize(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let Some(process) = &mut node.process else { return };
        for PendingMaterialization { group, keyspace, materialization } in std::mem::take(&mut process.materializations)
        {
            let is_here = process.machines.get(&group).is_some_and(|machine| machine.keyspace() == keyspace);
            if is_here {
                process.covered += 1;
                let (engine, watermark_key) =
                    (&node.disk.engine, key::rollup_watermark(keyspace, materialization.rollup()));
                let before = engine.get(Family::Rollups, &watermark_key).expect("engine read succeeds");
                materialize::commit(engine, keyspace, materialization).expect("engine write succeeds");
                if self.bug == Bug::ChunkIsCoveredTwice {
                    let mut batch = WriteBatch::default();
                    batch.put(Family::Rollups, watermark_key, before.unwrap_or_default());
                    engine.write(batch).expect("engine write succeeds");
                }
            }
        }
        let Some(process) = &node.process else { return };
        let (mut made, mut uncovered) = (Vec::new(), process.uncovered.clone());
        for (group, machine) in &process.machines {
            let Machine::Shard(shard) = machine else { continue };
            let (keyspace, open) = (shard.keyspace(), shard.state().open.map_or(0, |chunk| chunk.id));
            if uncovered.get(group) == Some(&(keyspace, open)) {
                continue;
            }
            let Some(view) = node.view(*group) else { continue };
            let (definitions, before) = (definitions(&view), made.len());
            materialize::prepare(
                &view,
                &definitions,
                Priority::Materialize,
                &StepLimits::default(),
                &mut |_, materialization| {
                    made.push(PendingMaterialization {
                        group: *group,
                        keyspace,
                        materialization: materialization.expect("materialization succeeds"),
                    });
                    ControlFlow::Continue(())
                },
            );
            if made.len() == before && !definitions.is_empty() {
                uncovered.insert(*group, (keyspace, open));
            }
        }
        if let Some(process) = &mut node.process {
            (process.materializations, process.uncovered) = (made, uncovered);
        }
    }
}
