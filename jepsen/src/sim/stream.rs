//! Who follows the shards' events, from node to node, and the rollup that is made of them.
//!
//! Whoever follows a shard reads on behind the last event that it saw, on any node that runs (P6). Replicas cover what is sealed, each
//! when it comes to it, and the rollup must always say what the events say (P4).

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

/// Between two looks at one node's shards.
const FOLLOW_EVERY_MS: u64 = 500;
/// What is stamped so much later than the event before it is lost on whoever takes that for a mistake.
const JUMP_MS: u64 = 300;
/// The rollup's buckets.
pub(crate) const BUCKET_MS: i64 = 1_000;
/// Event times lie in so many buckets.
const BUCKETS: u64 = 10;

/// Events of a bucket, and the sum of their identities.
pub(crate) type BucketTotals = (i64, i64);

/// When an event happened, by its identity.
pub(crate) fn event_time_ms(event: u64) -> i64 {
    (event.wrapping_mul(997) % (BUCKETS * BUCKET_MS.unsigned_abs())).cast_signed()
}

/// What tells an event from all others.
pub(crate) fn identity(event: &Event) -> u64 {
    let digits: String = event.properties.chars().filter(char::is_ascii_digit).collect();
    digits.parse().unwrap_or(u64::MAX)
}

/// The rollup that each shard is told of.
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

/// What a shard's rollup says of each bucket.
fn counted(view: &View, definition: Definition, cache: &RollupCache) -> BTreeMap<i64, BucketTotals> {
    let slice = Slice { definition: Arc::new(definition), tier: 0, buckets_ms: i64::MIN..i64::MAX, parts: Parts::ALL };
    let mut rows = RollupRows::open(std::slice::from_ref(view), &slice, cache).expect("a rollup opens");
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

/// Cells that a replica has made and not written yet.
pub(crate) struct PendingMaterialization {
    group: GroupId,
    keyspace: Keyspace,
    cover: Materialization,
}

impl World {
    /// Reads on in the events of each shard of some node where anything has changed since the last look.
    pub(crate) fn follow(&mut self) -> Result<(), Violation> {
        if !self.now.is_multiple_of(FOLLOW_EVERY_MS) {
            return Ok(());
        }
        let (at, again) = (self.rng.below(self.nodes.len() as u64), self.rng.below(4));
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
            // A few come again: they are the same everywhere.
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
                self.oracle.rolled_up(*group, &counted(&view, definition, &process.rollups))?;
            }
        }
        if let Some(process) = &mut self.nodes[at].process {
            process.followed = followed;
        }
        Ok(())
    }

    /// Writes the cells that were made before, and makes others.
    pub(crate) fn materialize(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let Some(process) = &mut node.process else { return };
        for PendingMaterialization { group, keyspace, cover } in std::mem::take(&mut process.covering) {
            let is_here = process.machines.get(&group).is_some_and(|machine| machine.keyspace() == keyspace);
            if is_here {
                process.covered += 1;
                let (engine, mark) = (&node.disk.engine, key::rollup_watermark(keyspace, cover.rollup()));
                let before = engine.get(Family::Rollups, &mark).expect("engine read succeeds");
                materialize::commit(engine, keyspace, cover).expect("engine write succeeds");
                if self.bug == Bug::ChunkIsCoveredTwice {
                    let mut batch = WriteBatch::default();
                    batch.put(Family::Rollups, mark, before.unwrap_or_default());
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
                &mut |_, cover| {
                    made.push(PendingMaterialization {
                        group: *group,
                        keyspace,
                        cover: cover.expect("materialization succeeds"),
                    });
                    ControlFlow::Continue(())
                },
            );
            if made.len() == before && !definitions.is_empty() {
                uncovered.insert(*group, (keyspace, open));
            }
        }
        if let Some(process) = &mut node.process {
            (process.covering, process.uncovered) = (made, uncovered);
        }
    }
}
