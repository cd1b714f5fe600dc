//! Model-based tests of erasure and deletion across shard splits: a rollup that removes forgotten players equals the
//! same aggregate over the remaining events, in every bucket whose events are retained (P4, rollup = raw).

use std::ops::ControlFlow;

use galoo_proto::{RollupId, Token, rollup::Rollup};
use galoo_storage::rollup::{
    Definition, FORMAT_VERSION,
    definition::{drift::Drift, versions::RollupVersions},
    maintain::{materialize, rebuild},
    read::{
        Parts, Slice,
        verify::{SkipReason, Verified, skipped, verify},
    },
};

use galoo_storage::view::Catalog;

use super::{
    features::{Feature, run_alone},
    game::Game,
    *,
};

pub(super) const PLAYERS: u8 = 6;
/// The ids of a rollup by player, of one that subtracts and of two that recompute, one of them with a group limit.
const BY_PLAYER: u64 = 1;
const SUBTRACT: u64 = 4;
const RECOMPUTE: u64 = 5;
const LIMITED: u64 = 6;
/// The id of a rollup that subtracts, and is never rebuilt.
const DEBITED: u64 = SUBTRACT + 100 * rollups::KINDS;

/// Returns a player's number by the rank of its token.
pub(super) fn player(rank: usize) -> u8 {
    let mut players: Vec<u8> = (0..PLAYERS).collect();
    players.sort_by_key(|player| Token::of(&format!("p{player}")));
    players[rank]
}

pub(super) fn token(player: u8) -> Token {
    Token::of(&format!("p{player}"))
}

/// The work of a node's background tasks on rollups.
impl Game {
    pub(super) fn versions(&self) -> Vec<RollupVersions> {
        RollupVersions::all(&self.views()).expect("reads")
    }

    pub(super) fn append_events(&mut self, events: &[Event]) {
        for world in &mut self.shards {
            splits::send(world, None, events);
        }
    }

    /// Completes all work that is local to a shard.
    pub(super) fn maintain(&mut self) {
        for world in &mut self.shards {
            while step(world) {}
            compact(world);
        }
    }

    /// Starts the rebuilds that are due. Like the meta group, it waits until the previous version has ended.
    pub(super) fn rebuild(&mut self) -> bool {
        let due: Vec<RollupId> = self.views().iter().flat_map(|view| rebuild::due(view).expect("reads")).collect();
        for RollupVersions { newest, earlier } in self.versions() {
            if due.contains(&newest.id) && earlier.iter().all(|version| version.ends_ms.is_some()) {
                let next = rebuild::next_version(&rollups::definition(newest.id.0));
                self.apply_everywhere(|_| {
                    Body::DefineRollup(Rollup { id: newest.id.0 + rollups::KINDS, ..next.clone() })
                });
            }
        }
        !due.is_empty()
    }

    pub(super) fn cut_over(&mut self) {
        for rollup in self.versions() {
            let endings = rollup.endings(&self.views()).expect("reads");
            for (RollupId(id), ends_ms) in endings {
                self.apply_everywhere(|_| match ends_ms {
                    Some(_) => {
                        Body::DefineRollup(Rollup { version: FORMAT_VERSION, ends_ms, ..rollups::definition(id) })
                    }
                    None => Body::DropRollup(DropRollup { id }),
                });
            }
        }
    }

    pub(super) fn verify(&self, rollup: &RollupVersions, tier: usize) -> Verified {
        let definition = rollup.newest.clone();
        let slice = Slice { definition, tier, buckets_ms: i64::MIN..i64::MAX, parts: Parts::ALL };
        verify(&self.views(), &slice).expect("reads")
    }
}

/// The oracle of the rollups that remove forgotten players.
struct Erased {
    /// All events of the players that have not been forgotten since, including expired events.
    events: Vec<Event>,
}

impl Erased {
    fn with(game: &mut Game, ids: &[u64], events: Vec<Event>) -> Self {
        for id in ids {
            game.apply_everywhere(|_| {
                Body::DefineRollup(Rollup { uses_debits: *id == DEBITED, ..rollups::definition(*id) })
            });
        }
        game.append_events(&events);
        Self { events }
    }

    /// Deletes the readable events whose time has a remainder, or gives them properties of another kind.
    fn correct(&mut self, game: &mut Game, remainder: i64, kind: Option<u8>) {
        for world in &mut game.shards {
            for (original, replacement) in deletions::correct(world, remainder, kind) {
                let position = self.events.iter().position(|event| event_content(event) == event_content(&original));
                self.events.remove(position.expect("the model has the event"));
                self.events.extend(replacement);
            }
        }
    }

    /// Completes all background work, then compares every rollup with the remaining events.
    fn converge(&self, game: &mut Game) {
        game.maintain();
        game.cut_over();
        game.rebuild();
        game.maintain();
        game.cut_over();
        assert!(!game.rebuild(), "one rebuild is enough");
        self.compare(game);
    }

    fn compare(&self, game: &Game) {
        let views = game.views();
        for rollup in game.versions() {
            let from_ms = rebuild::correctable_from(&views, &rollup.newest).unwrap_or(i64::MIN);
            rollups::check_versions(&views, &rollup, &self.events, from_ms, &game.shards[0].caches);
            for tier in 0..rollup.newest.tiers.len() {
                let verified = game.verify(&rollup, tier);
                assert_eq!(verified.different, 0, "tier {tier} of {}: {verified:?}", rollup.newest.id);
            }
        }
    }
}

/// Creates a game with one materialized event per millisecond up to 120.
fn filled(id: u64) -> (Game, Erased) {
    let mut game = Game::new();
    let oracle = Erased::with(&mut game, &[id], (0..120u8).map(|at| event((at % PLAYERS, i64::from(at), 1))).collect());
    game.maintain();
    (game, oracle)
}

/// Turns a shard's events into a segment and runs one small step for each rollup. Returns whether there was one.
pub(super) fn step(world: &mut World) -> bool {
    world.seal();
    world.build();
    let (view, mut stepped) = (world.view(), false);
    let stored = view.rollups().expect("reads");
    let definitions: Vec<_> = stored.iter().map(|rollup| Definition::parse(rollup).expect("valid")).collect();
    let limits = StepLimits { cells: 3, ..StepLimits::default() };
    materialize::prepare(&view, &definitions, Priority::Erase, &limits, &mut |_, prepared| {
        assert!(materialize::commit(&world.engine, world.keyspace, prepared.expect("prepares")).expect("commits"));
        stepped = true;
        ControlFlow::Continue(())
    });
    stepped
}

/// Physically removes expired events, erased events and the events of other shards.
pub(super) fn compact(world: &mut World) {
    while merges::expire(world) {}
    merges::clean_up(world);
    deletions::complete(world);
}

#[test]
fn readers_omit_deleted_events_before_the_rebuild_starts() {
    for id in [SUBTRACT, RECOMPUTE] {
        let (mut game, mut oracle) = filled(id);
        game.split(token(player(3)));
        oracle.correct(&mut game, 0, None);
        let views = game.views();
        let stored = game.versions().remove(0);
        let (served, _) = Drift::of(&views, stored, || Catalog::of(&views).map(Arc::new)).expect("reads");
        assert_ne!(served.newest.id.0, id, "the previous release has no debits");
        assert_eq!(game.verify(&served, 0).events, 96);
        oracle.converge(&mut game);
        assert_eq!(game.verify(&game.versions()[0], 0).events, 96);
    }
}

#[test]
fn a_deletion_that_is_pending_at_a_split_is_subtracted_once() {
    for id in [BY_PLAYER, SUBTRACT, RECOMPUTE] {
        let (mut game, mut oracle) = filled(id);
        // This command names the tokens of all players, so each shard gets some that are not its own.
        oracle.correct(&mut game, 1, None);
        game.split(token(player(3)));
        oracle.converge(&mut game);
    }
}

#[test]
fn a_scan_of_some_tokens_after_a_split_reads_only_those_that_the_shard_owns() {
    let mut in_chunks = Game::new();
    in_chunks.append_events(&(0..120u8).map(|at| event((at % PLAYERS, i64::from(at), 1))).collect::<Vec<_>>());
    for mut game in [in_chunks, filled(BY_PLAYER).0] {
        game.split(token(player(2)));
        game.split(token(player(4)));
        let bound = |rank: usize| if rank < PLAYERS.into() { token(player(rank)).0 } else { 0 };
        for view in game.views() {
            for ranks in (0..6).flat_map(|first| (first + 1..=6).map(move |end| first..end)) {
                let tokens = TokenRange { start: bound(ranks.start), end: bound(ranks.end) };
                let filter = Arc::new(EventFilter { tokens, ..EventFilter::default() });
                let mut rows = 0;
                for source in view.sources().expect("reads").iter() {
                    let batches = view.source_batches(source, &Arc::from([Column::Seq]), &filter).expect("reads");
                    rows += batches.map(|batch| batch.expect("reads").num_rows()).sum::<usize>();
                }
                let owned = ranks.clone().filter(|rank| view.range().contains(token(player(*rank))));
                assert_eq!(rows, 20 * owned.count(), "the players {ranks:?} in {}", view.range());
            }
        }
    }
}

#[test]
fn debits_keep_sums_exact_in_a_bucket_that_has_lost_events() {
    for id in [DEBITED, SUBTRACT] {
        let (mut game, mut oracle) = filled(id);
        game.split(token(player(2)));
        game.apply_everywhere(|_| Body::DropEventsBefore(DropEventsBefore { time_ms: 16 }));
        game.maintain();
        for (remainder, kind) in [(2, Some(1)), (3, None), (2, Some(0)), (4, Some(1))] {
            oracle.correct(&mut game, remainder, kind);
            if remainder == 3 {
                game.split(token(player(4)));
            }
            assert!(!game.rebuild() || id == SUBTRACT);
            for _ in 0..2 {
                let (views, rollup) = (game.views(), game.versions().remove(0));
                let (served, _) = Drift::of(&views, rollup, || Catalog::of(&views).map(Arc::new)).expect("reads");
                rollups::check_versions(&views, &served, &oracle.events, i64::MIN, &game.shards[0].caches);
                game.maintain();
                game.cut_over();
            }
        }
    }
}

#[test]
fn an_erasure_after_a_split_is_visible_before_any_replica_has_stored_it() {
    for rank in [1, 4] {
        let (mut game, mut oracle) = filled(DEBITED);
        game.append_events(&[event((player(rank), 3, 1))]);
        game.split(token(player(3)));
        oracle.forget(&mut game, player(rank).into());
        oracle.compare(&game);
        game.maintain();
        game.transfer();
        assert!(!game.rebuild());
        oracle.compare(&game);
    }
}

#[test]
fn verification_detects_a_missed_erasure_and_a_rebuild_repairs_it() {
    // After a split, neither shard can recompute the distinct players.
    for (id, rank) in [(RECOMPUTE, 4), (RECOMPUTE, 1)] {
        let (mut game, mut oracle) = filled(id);
        game.split(token(player(3)));
        game.maintain();
        assert!(!game.rebuild(), "a split alone needs no rebuild");
        oracle.forget(&mut game, player(rank).into());
        game.maintain();
        game.transfer();
        let verified = game.verify(&game.versions()[0], 3);
        assert_eq!((verified.events, verified.different), (100, 2), "r{id}, rank {rank}");
        assert!(game.rebuild());
        // Reads omit the player even before the new version is backfilled.
        oracle.compare(&game);
        oracle.converge(&mut game);
        assert_eq!(game.verify(&game.versions()[0], 0).events, 100);
        assert!(game.versions()[0].earlier.is_empty(), "the old cells are deleted");
    }
}

#[test]
fn erasures_that_one_shard_can_apply_need_no_rebuild() {
    let (mut game, mut oracle) = filled(SUBTRACT);
    oracle.forget(&mut game, player(4).into());
    game.split(token(player(3)));
    // The parent has not applied the erasure yet, whereas the child already hides the events.
    oracle.compare(&game);
    oracle.forget(&mut game, player(1).into());
    assert!(!game.rebuild());
    oracle.converge(&mut game);
}

#[test]
fn buckets_of_expired_events_survive_a_rebuild_and_are_reported() {
    let (mut game, mut oracle) = filled(SUBTRACT);
    game.split(token(player(3)));
    game.apply_everywhere(|_| Body::DropEventsBefore(DropEventsBefore { time_ms: 20 }));
    game.maintain();
    oracle.forget(&mut game, player(4).into());
    oracle.converge(&mut game);
    let (views, rollup) = (game.views(), game.versions().remove(0));
    assert_eq!(rebuild::correctable_from(&views, &rollup.newest), Some(30), "the widest buckets span 15 ms");
    let all = skipped(&views, &rollup, 0, &(i64::MIN..i64::MAX)).expect("reads");
    assert_eq!((all.buckets, all.first_ms, all.reason), (4, Some(0), Some(SkipReason::Expired)));
    assert_eq!(skipped(&views, &rollup, 0, &(10..60)).expect("reads").buckets, 2);
    assert_eq!(skipped(&views, &rollup, 0, &(20..60)).expect("reads").reason, None);
}

/// Shards are chosen by their index modulo the number of shards.
#[derive(Clone, Debug)]
enum RollupStep {
    Append(Vec<(u8, i64, u8)>),
    Correct(i64, Option<u8>),
    Materialize(usize),
    Compact(usize),
    DropBefore(usize, i64),
    Rebuild,
    CutOver,
    Converge,
}

/// It expects all events of the game to be its own, so it cannot run beside the feature of aliases.
impl Feature for Erased {
    type Step = RollupStep;

    fn new(game: &mut Game) -> Self {
        let events = (0..18u8).map(|at| event((at % PLAYERS, i64::from(at) * 7, 1))).collect();
        Self::with(game, &[BY_PLAYER, SUBTRACT, RECOMPUTE, LIMITED, DEBITED], events)
    }

    fn step() -> BoxedStrategy<RollupStep> {
        prop_oneof![
            4 => prop::collection::vec((0..PLAYERS, 0i64..150, 0u8..6), 1..10).prop_map(RollupStep::Append),
            2 => (0i64..5, prop::option::of(0u8..6)).prop_map(|(remainder, kind)| RollupStep::Correct(remainder, kind)),
            3 => (0usize..6).prop_map(RollupStep::Materialize),
            2 => (0usize..6).prop_map(RollupStep::Compact),
            1 => (0usize..6, 1i64..60).prop_map(|(shard, time_ms)| RollupStep::DropBefore(shard, time_ms)),
            2 => Just(RollupStep::Rebuild),
            1 => Just(RollupStep::CutOver),
            1 => Just(RollupStep::Converge),
        ]
        .boxed()
    }

    fn run(&mut self, game: &mut Game, next: RollupStep) {
        let count = game.shards.len();
        match next {
            RollupStep::Append(events) => {
                let events: Vec<_> = events.into_iter().map(event).collect();
                game.append_events(&events);
                self.events.extend(events);
            }
            RollupStep::Correct(remainder, kind) => self.correct(game, remainder, kind),
            RollupStep::Materialize(shard) => _ = step(&mut game.shards[shard % count]),
            RollupStep::Compact(shard) => compact(&mut game.shards[shard % count]),
            RollupStep::DropBefore(shard, time_ms) => {
                game.shards[shard % count].apply(Body::DropEventsBefore(DropEventsBefore { time_ms }));
            }
            RollupStep::Rebuild => _ = game.rebuild(),
            RollupStep::CutOver => game.cut_over(),
            RollupStep::Converge => self.converge(game),
        }
    }

    fn fill(&mut self, game: &mut Game) {
        game.maintain();
    }

    fn players(&self) -> Vec<String> {
        (0..PLAYERS).map(|player| format!("p{player}")).collect()
    }

    fn forget(&mut self, game: &mut Game, player: usize) -> Vec<String> {
        let id = format!("p{player}");
        self.events.retain(|event| event.player_id != id);
        assert!(game.forget(&id));
        vec![id]
    }

    /// The rollups equal the events only after the background work.
    fn check(&mut self, _: &Game) {}

    fn finish(&mut self, game: &mut Game) {
        self.converge(game);
    }
}

#[test]
fn erased_and_deleted_events_leave_rollups_across_splits() {
    run_alone::<Erased>(tier::pick(16, 500), 36);
}
