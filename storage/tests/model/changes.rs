//! The change log: replaying it gives the state, across expiries, transactions, erasures and splits.

use std::collections::BTreeSet;

use galoo_proto::{
    Token,
    command::{Committed, Lock, MoveGcTime, PrepareTransaction, ResolveTransaction, TransactionId, TransactionPart},
    data::{StateChange, state_change::Kind as ChangeKind},
    value::{FamilyDefinition, PlayerWrite},
};
use galoo_storage::{
    changes::{ChangeFilter, ChangeGap, ChangePosition, PageLimits, maintenance::plan},
    inspect::Inspector,
    key::RowKind,
};

use super::{
    features::{Feature, names, run_alone},
    game::{Game, kind_of},
    *,
};

const PLAYERS: u8 = 5;
const TRACKED: &str = "t";
const RETENTION_MS: u64 = 1_600;

fn player_name(player: u8) -> String {
    format!("player-{player}")
}

fn mutation(family: &str, qualifier: u8, change: Change, ttl_ms: Option<u64>) -> Mutation {
    let qualifier = format!("q{qualifier}");
    Mutation { family: family.into(), qualifier, change: Some(change), ttl_ms, ..Mutation::default() }
}

fn write(world: &mut World, player: u8, mutation: Mutation) {
    let range = Some(splits::range(world).into());
    let mutations = vec![mutation];
    world.apply(Body::Mutate(MutatePlayer { range, player_id: player_name(player), mutations, ..Default::default() }));
}

fn track(world: &mut World, name: &str, changes_retention_ms: u64) {
    let revision = world.log.len() as u64 + 1;
    let family =
        FamilyDefinition { name: name.into(), versions_max: 2, revision, changes_retention_ms, ..Default::default() };
    world.apply(Body::DefineFamily(family));
}

/// Applies the step that is due `later_ms` after the last command. Returns false if there is none.
fn maintain(world: &mut World, later_ms: u64) -> bool {
    let view = world.view();
    let now = Hlc(view.hlc().0 + Hlc::from_millis(later_ms).0);
    let step = plan(&view, now, true).expect("plans").step;
    step.map(|step| world.apply(Body::MaintainChanges(step))).is_some()
}

/// Lets the engine drop every cell that it may.
fn collect_garbage(world: &mut World) {
    world.apply(Body::MoveGcTime(MoveGcTime { to: u64::MAX }));
    world.flush();
    world.shard.persisted().expect("reads");
    world.engine.compact(Family::Cells, None).expect("compacts");
}

/// A copy of the tracked family, which is built only from pages of changes.
struct Subscriber {
    filter: ChangeFilter,
    positions: Vec<(TokenRange, ChangePosition)>,
    cells: BTreeMap<(String, String), Value>,
    last_seqs: HashMap<String, u64>,
    /// Whether its snapshot has omitted no expired cell whose expiry it will receive.
    is_exact: bool,
}

impl Subscriber {
    fn new(players: &[u8], is_exact: bool) -> Self {
        Self {
            filter: ChangeFilter { players: players.iter().copied().map(player_name).collect(), ..Default::default() },
            positions: vec![(TokenRange::FULL, ChangePosition::SNAPSHOT)],
            cells: BTreeMap::new(),
            last_seqs: HashMap::new(),
            is_exact,
        }
    }

    /// Reads one short page of each shard. Returns whether it has reached their ends.
    fn read(&mut self, shards: &[World]) -> bool {
        let mut positions = Vec::new();
        let mut is_at_end = true;
        for view in shards.iter().map(World::view) {
            let inherited = self.positions.iter().find(|(range, _)| range.contains(Token(view.range().start)));
            let from = inherited.expect("the positions cover the ring").1.clone();
            assert_eq!(view.change_gap(&from, u64::MAX, &self.filter).expect("reads"), None);
            let page = view.change_page(&from, &self.filter, PageLimits { items: 2, bytes: 1 << 20 }).expect("reads");
            assert!(page.changes.len() <= 2);
            page.changes.into_iter().for_each(|change| self.replay(change));
            is_at_end &= page.next == ChangePosition::after(view.change_log().last_seq);
            positions.push((view.range(), page.next));
        }
        self.positions = positions;
        is_at_end
    }

    fn replay(&mut self, change: StateChange) {
        let kind = change.kind();
        if kind != ChangeKind::Snapshot {
            let previous = self.last_seqs.insert(change.player_id.clone(), change.seq);
            assert!(previous < Some(change.seq), "{change:?} follows {previous:?}");
        }
        if kind == ChangeKind::Erasure {
            self.cells.retain(|(player, _), _| *player != change.player_id);
            return;
        }

        // A lost, repeated or late change breaks the chain of old and new values.
        assert_eq!(change.family, TRACKED);
        let cell = (change.player_id.clone(), change.qualifier.clone());
        let old = self.cells.remove(&cell);
        assert!(old == change.old_value || (old.is_none() && !self.is_exact), "{change:?} follows {old:?}");
        assert_eq!(change.new_value.is_some(), matches!(kind, ChangeKind::Put | ChangeKind::Snapshot));
        self.cells.extend(change.new_value.map(|value| (cell, value)));
    }
}

/// How a put sets the expiry of its cell.
#[derive(Clone, Copy, Debug)]
pub enum Expiry {
    /// A time to live in milliseconds, or none.
    Relative(Option<u64>),
    /// This many milliseconds after the shard's last command. The earliest times have passed when the put is applied.
    Absolute(u64),
    Unchanged,
}

#[derive(Clone, Debug)]
pub enum Action {
    Put {
        player: u8,
        is_tracked: bool,
        qualifier: u8,
        expiry: Expiry,
    },
    Delete {
        player: u8,
        qualifier: u8,
    },
    DeleteRow {
        player: u8,
    },
    /// Prepares a put, which commits `delay_ms` later but is applied only by a `Resolve`.
    Prepare {
        player: u8,
        qualifier: u8,
        expiry: Expiry,
        delay_ms: u64,
    },
    Resolve,
    /// Starts tracking the family, whose cells may already have expiry times.
    Track,
    Maintain,
    CollectGarbage,
    Subscribe {
        players: Vec<u8>,
    },
    Read,
}

fn expiry() -> impl Strategy<Value = Expiry> {
    // Each step advances the clock by 1 ms.
    prop_oneof![
        4 => prop::option::of(1u64..8).prop_map(Expiry::Relative),
        2 => (0u64..8).prop_map(Expiry::Absolute),
        2 => Just(Expiry::Unchanged),
    ]
}

fn action() -> impl Strategy<Value = Action> {
    let cell = || (0..PLAYERS, 0u8..2, expiry());
    prop_oneof![
        10 => (cell(), prop::bool::weighted(0.9)).prop_map(|((player, qualifier, expiry), is_tracked)| {
            Action::Put { player, is_tracked, qualifier, expiry }
        }),
        2 => cell().prop_map(|(player, qualifier, _)| Action::Delete { player, qualifier }),
        1 => (0..PLAYERS).prop_map(|player| Action::DeleteRow { player }),
        3 => (cell(), 0u64..4).prop_map(|((player, qualifier, expiry), delay_ms)| {
            Action::Prepare { player, qualifier, expiry, delay_ms }
        }),
        2 => Just(Action::Resolve),
        4 => Just(Action::Track),
        3 => Just(Action::Maintain),
        2 => Just(Action::CollectGarbage),
        1 => prop::collection::vec(0..PLAYERS, 0..3).prop_map(|players| Action::Subscribe { players }),
        3 => Just(Action::Read),
    ]
}

fn shard_of(game: &mut Game, player: u8) -> &mut World {
    game.world_of(Token::of(&player_name(player)))
}

/// The subscribers of a game. There are none until the family is tracked.
#[derive(Default)]
pub struct Changes {
    subscribers: Vec<Subscriber>,
    /// The player and the resolution of each prepared transaction.
    prepared: Vec<(u8, ResolveTransaction)>,
    /// Makes every written value different.
    counter: i64,
}

impl Changes {
    fn new_put(&mut self, game: &mut Game, player: u8, family: &str, qualifier: u8, expiry: Expiry) -> Mutation {
        let put = mutation(family, qualifier, Change::Put(int(self.counter)), None);
        let last_ms = shard_of(game, player).shard.hlc().millis();
        match expiry {
            Expiry::Relative(ttl_ms) => Mutation { ttl_ms, ..put },
            Expiry::Absolute(later_ms) => Mutation { expires_at_ms: Some(last_ms + later_ms), ..put },
            Expiry::Unchanged => Mutation { keep_expiry: true, ..put },
        }
    }

    fn prepare(&mut self, game: &mut Game, player: u8, mutation: Mutation, delay_ms: u64) {
        let id = Some(TransactionId { started: self.counter.cast_unsigned(), nonce: 1, epoch: 0 });
        let write = PlayerWrite { player_id: player_name(player), mutations: vec![mutation], ..Default::default() };
        let part = Some(TransactionPart { writes: vec![write], players: vec![0], ..Default::default() });
        let world = shard_of(game, player);
        let range = Some(splits::range(world).into());
        let prepare = PrepareTransaction { range, lock: Some(Lock { id, ..Lock::default() }), part };
        if let Some(outcome::Result::Prepared(prepared)) = world.apply(Body::PrepareTransaction(prepare)).result {
            let version = prepared.hlc + Hlc::from_millis(delay_ms).0 + 1;
            let committed = Some(Committed { version, ..Default::default() });
            self.prepared.push((player, ResolveTransaction { range: None, id, committed }));
        }
    }

    fn resolve(&mut self, game: &mut Game) {
        for (player, resolve) in std::mem::take(&mut self.prepared) {
            let world = shard_of(game, player);
            let range = Some(splits::range(world).into());
            world.apply(Body::ResolveTransaction(ResolveTransaction { range, ..resolve }));
        }
    }

    fn start_tracking(&mut self, game: &mut Game) {
        if !self.subscribers.is_empty() {
            return;
        }
        self.resolve(game);
        // The subscribers read every change, so the retention outlasts any run.
        let family = FamilyDefinition { name: TRACKED.into(), versions_max: 2, revision: 2, ..Default::default() };
        game.apply_everywhere(|_| {
            Body::DefineFamily(FamilyDefinition { changes_retention_ms: 3_600_000, ..family.clone() })
        });
        for players in [&[][..], &[0], &[1, 2]] {
            let mut subscriber = Subscriber::new(players, true);
            while !subscriber.read(&game.shards) {}
            self.subscribers.push(subscriber);
        }
    }
}

/// Returns the tracked cells of the players that `filter` selects.
fn tracked_cells(game: &Game, filter: &ChangeFilter) -> BTreeMap<(String, String), Value> {
    let mut state = BTreeMap::new();
    let players = (0..PLAYERS).map(player_name);
    for player in players.filter(|player| filter.players.is_empty() || filter.players.contains(player)) {
        for view in game.shards.iter().map(World::view) {
            for cell in view.cells(&player, &Selection::Family(TRACKED).into()).expect("reads") {
                state.insert((player.clone(), cell.qualifier), cell.value.expect("a value"));
            }
        }
    }
    state
}

impl Feature for Changes {
    type Step = Action;

    fn new(game: &mut Game) -> Self {
        let family = FamilyDefinition { name: TRACKED.into(), versions_max: 2, revision: 1, ..Default::default() };
        game.apply_everywhere(|_| Body::DefineFamily(family.clone()));
        Self::default()
    }

    fn step() -> BoxedStrategy<Action> {
        action().boxed()
    }

    fn run(&mut self, game: &mut Game, action: Action) {
        self.counter += 1;
        game.wait(1);
        match action {
            Action::Put { player, is_tracked, qualifier, expiry } => {
                let put = self.new_put(game, player, if is_tracked { TRACKED } else { "u" }, qualifier, expiry);
                write(shard_of(game, player), player, put);
            }
            Action::Delete { player, qualifier } => {
                let delete = mutation(TRACKED, qualifier, Change::Delete(Null::Null.into()), None);
                write(shard_of(game, player), player, delete);
            }
            Action::DeleteRow { player } => {
                let delete = Mutation { change: Some(Change::DeleteRow(Null::Null.into())), ..Mutation::default() };
                write(shard_of(game, player), player, delete);
            }
            Action::Prepare { player, qualifier, expiry, delay_ms } => {
                let put = self.new_put(game, player, TRACKED, qualifier, expiry);
                self.prepare(game, player, put, delay_ms);
            }
            Action::Resolve => self.resolve(game),
            Action::Track => self.start_tracking(game),
            Action::Maintain => {
                for world in &mut game.shards {
                    maintain(world, 0);
                }
            }
            Action::CollectGarbage => game.shards.iter_mut().for_each(collect_garbage),
            Action::Subscribe { .. } if self.subscribers.is_empty() => {}
            Action::Subscribe { players } => self.subscribers.push(Subscriber::new(&players, false)),
            Action::Read => {
                for subscriber in &mut self.subscribers {
                    subscriber.read(&game.shards);
                }
            }
        }
    }

    fn fill(&mut self, game: &mut Game) {
        self.start_tracking(game);
        for player in 0..PLAYERS {
            self.run(game, Action::Put { player, is_tracked: true, qualifier: 0, expiry: Expiry::Relative(Some(40)) });
        }
    }

    fn players(&self) -> Vec<String> {
        (0..PLAYERS).map(player_name).collect()
    }

    fn forget(&mut self, game: &mut Game, player: usize) -> Vec<String> {
        let name = player_name(player as u8);
        if !game.forget(&name) {
            return Vec::new();
        }
        // Only the notice names the player, in this shard and in those that the player has left.
        let changes = game.rows().into_iter().filter(|row| kind_of(row) == Some(RowKind::StateChange));
        assert_eq!(changes.filter(|row| names(row, &name)).count(), usize::from(!self.subscribers.is_empty()));
        vec![name]
    }

    /// The subscribers check each change as they read it.
    fn check(&mut self, _: &Game) {}

    fn finish(&mut self, game: &mut Game) {
        self.start_tracking(game);
        self.resolve(game);
        for world in &mut game.shards {
            while maintain(world, 0) {}
        }
        for mut subscriber in std::mem::take(&mut self.subscribers) {
            while !subscriber.read(&game.shards) {}
            assert_eq!(subscriber.cells, tracked_cells(game, &subscriber.filter), "{:?}", subscriber.filter);
        }
        self.players().iter().for_each(|player| assert!(game.forget(player)));
    }
}

#[test]
fn replaying_the_changes_gives_the_state() {
    run_alone::<Changes>(tier::pick(96, 4_096), 80);
}

fn kinds(world: &World) -> Vec<ChangeKind> {
    world.view().changes().expect("reads").iter().map(StateChange::kind).collect()
}

#[test]
fn an_expiry_is_logged_once_by_the_sweep_or_before_the_next_write() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    track(&mut world, TRACKED, RETENTION_MS);
    let put = |value| mutation(TRACKED, 0, Change::Put(int(value)), Some(1));

    write(&mut world, 0, put(1));
    collect_garbage(&mut world);
    collect_garbage(&mut world);
    write(&mut world, 0, put(2));
    assert_eq!(kinds(&world), [ChangeKind::Put, ChangeKind::Expiry, ChangeKind::Put]);
    assert!(maintain(&mut world, 1) && !maintain(&mut world, 1));
    write(&mut world, 0, put(3));

    let changes = world.view().changes().expect("reads");
    let values: Vec<_> = changes.iter().map(|change| (change.old_value.clone(), change.new_value.clone())).collect();
    let expected = [(None, Some(1)), (Some(1), None), (None, Some(2)), (Some(2), None), (None, Some(3))];
    assert_eq!(values, expected.map(|(old, new): (Option<i64>, Option<i64>)| (old.map(int), new.map(int))));
    assert_eq!(Hlc(changes[3].version).millis(), changes[2].expires_ms);
}

#[test]
fn retention_and_an_interruption_of_tracking_are_reported_as_gaps() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let all = ChangeFilter::default();
    let named = ChangeFilter { families: BTreeSet::from([TRACKED.to_owned()]), ..Default::default() };
    let gap = |world: &World, seq: u64, filter: &ChangeFilter| {
        world.view().change_gap(&ChangePosition::after(seq), u64::MAX, filter).expect("reads")
    };
    let interrupted = Some(ChangeGap::Interrupted(TRACKED.to_owned()));
    track(&mut world, TRACKED, RETENTION_MS);
    track(&mut world, "other", RETENTION_MS);
    write(&mut world, 0, mutation(TRACKED, 0, Change::Put(int(1)), None));

    assert!(!maintain(&mut world, RETENTION_MS), "a change stays for its retention and the slack");
    assert!(maintain(&mut world, 2 * RETENTION_MS));
    assert_eq!((gap(&world, 0, &all), gap(&world, 1, &all)), (Some(ChangeGap::Trimmed), None));
    let rows = formats::rows(world.engine.as_ref());
    assert!(!rows.iter().any(|(family, key, _)| *family == Family::Producers && (0x40..0x48).contains(&key[8])));

    track(&mut world, TRACKED, 0);
    assert_eq!((gap(&world, 1, &named), gap(&world, 1, &all)), (interrupted.clone(), None));
    track(&mut world, TRACKED, RETENTION_MS);
    assert_eq!((gap(&world, 2, &named), gap(&world, 2, &all)), (interrupted.clone(), interrupted));
    assert_eq!(world.view().oldest_change_position(&all).expect("reads"), ChangePosition::after(3));
    assert_eq!(gap(&world, 3, &named), None);
}

#[test]
fn the_change_log_matches_its_golden_bytes() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    write(&mut world, 0, mutation(TRACKED, 0, Change::Put(int(1)), Some(60_000)));
    track(&mut world, TRACKED, RETENTION_MS);
    write(&mut world, 1, mutation(TRACKED, 0, Change::Put(int(2)), Some(1)));
    while maintain(&mut world, 1) {}
    world.apply(Body::ForgetPlayer(ForgetPlayer {
        range: Some(TokenRange::FULL.into()),
        player_id: player_name(2),
        ..Default::default()
    }));
    assert_eq!(kinds(&world), [ChangeKind::Put, ChangeKind::Expiry, ChangeKind::Erasure]);

    let inspector = Inspector::open(world.engine.clone(), [KEYSPACE]).expect("opens");
    let mut lines: Vec<_> = world.log.iter().map(hex::encode).collect();
    for (family, key, value) in formats::rows(world.engine.as_ref()) {
        let kind = inspector.row(family, &key, &value).expect("decodes").kind;
        lines.push(format!("{kind}: {} {}", hex::encode(key), hex::encode(value)));
    }
    formats::expect_lines("changes.txt", &lines);
}
