//! Erasure from a rollup with `erasure = 'subtract'` across shard splits.
//!
//! A client appends events and forgets players, mostly those that a split has moved away from their rollup cells. Each
//! node runs the decisions of the server's rebuilder, cutover task and compactor. Once they have nothing left to do,
//! the rollup must equal the events of the remaining players (P4, rollup = raw).

use std::{collections::BTreeMap, sync::Arc};

use galoo_cluster::{meta::MetaState, router::Game};
use galoo_consensus::GroupId;
use galoo_proto::{
    GameId, RollupId, Token, TokenRange,
    command::{Seal, command},
    meta::{CreateRollup, EndRollup, meta_command::Body},
    rollup::{self, Rollup},
};
use galoo_storage::{
    rollup::{
        bucket_start,
        definition::versions::RollupVersions,
        maintain::{pending_erasure::has_pending_erasures, rebuild},
        read::cache::RollupCache,
    },
    view::View,
};

use super::{
    Bug, Report, Violation, World,
    node::Node,
    stream::{self, BUCKET_MS, BucketTotals, counted, event_time_ms},
    workload::{GAME, PLAYERS, SHARDS, Workload, Writer, covers, event, event_ids, player},
};

/// Interval between the rounds of background work.
const ROUND_MS: u64 = 300;
/// Mean number of rounds until a leader seals a shard's open chunk.
const SEAL_ONE_IN: u64 = 10;
/// One in this many writes forgets a player that a split has moved, if there is one.
const FORGET_MOVED_ONE_IN: u64 = 5;
/// One in this many other writes forgets any player.
const FORGET_ANY_ONE_IN: u64 = 40;
/// The number of players that are never forgotten.
const PLAYERS_MIN: usize = 4;

struct Erasure {
    writer: Writer,
    /// The number of events sent, which is also the id of the last one.
    sent: u64,
    /// The event ids of each player that has not been forgotten. A forgotten player gets no further events.
    players: BTreeMap<u64, Vec<u64>>,
}

pub(super) fn new() -> Box<dyn Workload> {
    let players = (0..PLAYERS).map(|player| (player, Vec::new())).collect();
    Box::new(Erasure { writer: Writer::new(0), sent: 0, players })
}

fn create(rollup: Rollup) -> Body {
    Body::CreateRollup(CreateRollup { game: GAME.to_owned(), rollup: Some(rollup) })
}

fn meta_of(node: &Node) -> Option<Arc<MetaState>> {
    node.process.as_ref().map(|process| process.meta.borrow().clone())
}

/// Returns the rollups that a replica's erasures require to be rebuilt.
fn rebuilds_due(bug: Bug, view: &View) -> Vec<RollupId> {
    match bug {
        Bug::RollupIsNotRebuilt => Vec::new(),
        _ => rebuild::due(view).expect("rollup definitions load"),
    }
}

/// Returns the commands that bring a replica's rollups up to date with the metadata.
fn missing_rollups(meta: &MetaState, game: GameId, view: &View) -> Vec<command::Body> {
    meta.missing_rollups(game, &view.rollups().expect("rollup definitions load"))
}

/// Runs one round of a node's background work, and returns its commands for the meta group. Lost proposals are repeated
/// in a later round.
fn maintain(world: &mut World, at: usize, game: GameId) -> Vec<Body> {
    let (now, node) = (world.now, &mut world.nodes[at]);
    let Some(meta) = meta_of(node) else { return Vec::new() };
    let (views, mut changes) = (node.workload_views(), Vec::new());
    if meta.rollups(game).next().is_none() {
        changes.push(create(Rollup { erasure: rollup::Erasure::Subtract.into(), ..stream::rollup() }));
    }
    for view in &views {
        let (shard, due) = (GroupId(view.shard().0), rebuilds_due(world.bug, view));
        let missed = meta.rollups(game).filter(|rollup| due.contains(&RollupId(rollup.id)));
        changes.extend(missed.map(|rollup| create(rebuild::next_version(rollup))));
        if let Some(process) = &mut node.process {
            // Erasures and new rollup versions need materialization even if no chunk was sealed.
            process.uncovered.remove(&shard);
        }
        if !node.leads_shard(shard) {
            continue;
        }
        // A new version catches up with the one that it replaces only through sealed chunks.
        let seals = !world.faults || world.rng.one_in(SEAL_ONE_IN);
        let open = view.state().open.filter(|chunk| seals && chunk.last_seq >= chunk.first_seq);
        let seal = open.map(|chunk| command::Body::Seal(Seal { chunk: chunk.id }));
        for body in missing_rollups(&meta, game, view).into_iter().chain(seal) {
            node.propose(now, shard, body, None);
        }
    }
    if views.first().is_some_and(|first| node.leads_shard(GroupId(first.shard().0))) && covers(&views) {
        for rollup in RollupVersions::all(&views).expect("rollup definitions load") {
            for (RollupId(id), ends_ms) in rollup.endings(&views).expect("watermarks load") {
                changes.push(Body::EndRollup(EndRollup { game: GAME.to_owned(), id, ends_ms }));
            }
        }
    }
    drop(views);
    world.materialize(at);
    changes
}

impl Erasure {
    fn begin_write(&mut self, world: &mut World, game: &Game) {
        let initial = TokenRange::cut(SHARDS);
        let has_moved = |of: &u64| {
            let (_, range) = game.shards.find(Token::of(&player(*of)));
            initial.iter().all(|initial| initial.start != range.start)
        };
        let all: Vec<u64> = self.players.keys().copied().collect();
        let moved: Vec<u64> = all.iter().copied().filter(has_moved).collect();
        // Every player gets one event first, so that any split moves a player that the parent has counted.
        let is_filled = self.sent >= PLAYERS;
        if is_filled && all.len() > PLAYERS_MIN {
            let forgets_moved = !moved.is_empty() && world.rng.one_in(FORGET_MOVED_ONE_IN);
            if forgets_moved || world.rng.one_in(FORGET_ANY_ONE_IN) {
                let candidates = if forgets_moved { moved } else { all };
                let of = *world.rng.of(&candidates);
                world.trace.note(world.now, ("forget", of));
                world.trace.report.triggers += u64::from(forgets_moved);
                self.players.remove(&of);
                self.writer.forget(player(of));
                return;
            }
        }
        let of = if is_filled { *world.rng.of(&all) } else { self.sent };
        self.sent += 1;
        self.players.entry(of).or_default().push(self.sent);
        self.writer.append(event(of, self.sent, event_time_ms(self.sent)));
    }
}

impl Workload for Erasure {
    fn step(&mut self, world: &mut World, game: &Game) -> Result<(), Violation> {
        self.writer.poll(world, game)?;
        if world.faults && self.writer.is_idle() {
            self.begin_write(world, game);
        }
        let mut changes = Vec::new();
        for at in 0..world.nodes.len() {
            if world.now.is_multiple_of(ROUND_MS) && world.nodes[at].runs(world.now) {
                changes.extend(maintain(world, at, GameId(game.record.id)));
            }
        }
        changes.dedup();
        changes.iter().for_each(|change| world.propose_to_meta(change));
        Ok(())
    }

    fn is_done(&self, world: &World) -> bool {
        let is_quiet = |node: &Node| {
            let Some(meta) = meta_of(node) else { return false };
            let Some(game) = meta.game(GAME).map(|game| GameId(game.id)) else { return false };
            let has_converged = |view: &View| {
                missing_rollups(&meta, game, view).is_empty()
                    && rebuilds_due(world.bug, view).is_empty()
                    && !has_pending_erasures(view).expect("erasures load")
            };
            let versions = meta.rollups(game).count();
            versions == 1 && node.workload_views().iter().all(has_converged)
        };
        self.writer.is_idle() && world.present().all(is_quiet)
    }

    fn check(&self, views: &[View], report: &mut Report) -> Result<(), Violation> {
        let mut remaining: Vec<u64> = self.players.values().flatten().copied().collect();
        remaining.sort_unstable();
        let stored = event_ids(views);
        if stored != remaining {
            return Err(Violation(format!("P1: erasure left the events {stored:?}, expected {remaining:?}")));
        }
        let rollups = RollupVersions::all(views).expect("rollup definitions load");
        let [RollupVersions { newest, .. }] = rollups.as_slice() else {
            return Err(Violation(format!("P4: expected one rollup in game {GAME}, found {rollups:?}")));
        };
        let mut expected: BTreeMap<i64, BucketTotals> = BTreeMap::new();
        for id in remaining {
            let (count, sum) = expected.entry(bucket_start(event_time_ms(id), BUCKET_MS)).or_default();
            (*count, *sum) = (*count + 1, *sum + id.cast_signed());
        }
        let from_ms = rebuild::correctable_from(views, newest).unwrap_or(i64::MIN);
        let found = counted(views, newest.clone(), &RollupCache::default());
        if !found.range(from_ms..).eq(expected.range(from_ms..)) {
            return Err(Violation(format!(
                "P4: the rollup has {found:?} after erasure, but the remaining events give {expected:?}"
            )));
        }
        // The meta group numbers the versions from 1, and knows no other rollup.
        report.rollup_rebuilds = newest.id.0 - 1;
        Ok(())
    }
}
