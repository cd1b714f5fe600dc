//! The shards of one game on one engine, with the operations that a cluster performs on them. It knows no feature.

use galoo_proto::{
    Token,
    command::{
        CommitTransaction, Freeze, Join, Lock, PrepareTransaction, Prepared, ResolveTransaction, Split, TransactionId,
        TransactionPart, rejection::Reason,
    },
    value::Leaderboards,
};
use galoo_storage::{
    inspect::Inspector,
    key::RowKind,
    shard::{Replay, address},
    snapshot::{Export, Import},
};
use tempfile::TempDir;

use super::{
    recording::{RECORDED, RecordingEngine, Row, live_rows},
    *,
};

/// The shard that a game starts with.
pub const FIRST: ShardId = ShardId(2);

/// Returns the reason why a command was rejected, if it was.
pub fn rejection(outcome: &Outcome) -> Option<Reason> {
    if let Some(outcome::Result::Rejected(rejection)) = &outcome.result { Some(rejection.reason()) } else { None }
}

/// Returns the kind of a row of the producers column family.
pub fn kind_of((family, key, _): &Row) -> Option<RowKind> {
    RowKind::of(key).filter(|_| *family == Family::Producers)
}

fn id_of(world: &World) -> ShardId {
    ShardId(world.shard.state().shard)
}

/// The engine and the files of one node.
struct Node {
    engine: Arc<RecordingEngine>,
    dir: TempDir,
}

impl Node {
    fn new() -> Self {
        Self { engine: Arc::default(), dir: tempfile::tempdir().expect("directory") }
    }

    /// Returns the engine of a new process, which has an empty cache of columns.
    fn open(&self) -> Arc<dyn Engine> {
        super::row_columns::cached(self.engine.clone(), 64 << 20)
    }

    fn files(&self) -> Arc<SegmentFiles> {
        Arc::new(SegmentFiles::new(self.dir.path()).expect("directory"))
    }
}

/// A transaction between its prepares and its commit. Its home is the shard of its last write.
pub struct Transaction {
    id: Option<TransactionId>,
    complete: TransactionPart,
    /// The writes that no shard has evaluated yet.
    left: Vec<usize>,
    prepared: Vec<Prepared>,
}

impl Transaction {
    fn token(&self, write: usize) -> Token {
        Token::of(&self.complete.writes[write].player_id)
    }

    fn home(&self) -> Token {
        self.token(self.complete.writes.len() - 1)
    }

    fn part(&self, writes: &[usize]) -> Option<TransactionPart> {
        fn chosen<T: Clone>(all: &[T], writes: &[usize]) -> Vec<T> {
            writes.iter().filter_map(|write| all.get(*write).cloned()).collect()
        }
        Some(TransactionPart {
            writes: chosen(&self.complete.writes, writes),
            players: writes.iter().map(|write| *write as u32).collect(),
            alias_changes: chosen(&self.complete.alias_changes, writes),
            claims: chosen(&self.complete.claims, writes),
            idempotency: self.complete.idempotency.filter(|_| writes.contains(&0)),
            ..self.complete.clone()
        })
    }
}

pub struct Game {
    /// A parent precedes its children.
    pub shards: Vec<World>,
    /// The leaderboards that the meta group would store.
    pub leaderboards: Leaderboards,
    node: Node,
    clock: Arc<AtomicU64>,
    /// The primary shard of each shard that has joined another group.
    joined: BTreeMap<ShardId, ShardId>,
    /// The child of each split point that has been chosen. As in a cluster, two splits never have the same child.
    children: BTreeMap<Token, ShardId>,
    /// The last backup, imported on another node. Without one, a restore starts from the beginning of the logs.
    backup: Option<(Replay, Node)>,
    transactions: u64,
}

impl Game {
    pub fn new() -> Self {
        Self::starting_with(FIRST)
    }

    pub fn starting_with(first: ShardId) -> Self {
        let node = Node::new();
        let clock = Arc::new(AtomicU64::new(1_000));
        let world = World::new(node.dir.path(), node.open(), None);
        let shard =
            Shard::open(world.engine.clone(), world.files.clone(), KEYSPACE, first, GameId(1), TokenRange::FULL);
        Self {
            shards: vec![World { shard: shard.expect("opens"), clock: Some(clock.clone()), ..world }],
            leaderboards: Leaderboards::default(),
            node,
            clock,
            joined: BTreeMap::new(),
            children: BTreeMap::new(),
            backup: None,
            transactions: 0,
        }
    }

    pub fn engine(&self) -> &RecordingEngine {
        &self.node.engine
    }

    pub fn now_ms(&self) -> u64 {
        self.clock.load(Ordering::Relaxed)
    }

    pub fn now(&self) -> Hlc {
        Hlc::from_millis(self.now_ms())
    }

    pub fn wait(&mut self, ms: u64) {
        self.clock.fetch_add(ms, Ordering::Relaxed);
    }

    pub fn set_time(&mut self, now_ms: u64) {
        self.clock.store(now_ms, Ordering::Relaxed);
    }

    pub fn ids(&self) -> Vec<ShardId> {
        self.shards.iter().map(id_of).collect()
    }

    fn position(&self, token: Token) -> usize {
        self.shards.iter().position(|world| world.shard.range().contains(token)).expect("the shards cover the ring")
    }

    pub fn owner(&self, token: Token) -> (ShardId, TokenRange) {
        let world = &self.shards[self.position(token)];
        (id_of(world), world.shard.range())
    }

    pub fn world_of(&mut self, token: Token) -> &mut World {
        let position = self.position(token);
        &mut self.shards[position]
    }

    pub fn view_of(&self, token: Token) -> View {
        self.shards[self.position(token)].view().at(self.now())
    }

    pub fn views(&self) -> Vec<View> {
        self.shards.iter().map(|world| world.view().at(self.now())).collect()
    }

    /// Returns the live rows of player state and of the producers column family in all shards.
    pub fn rows(&self) -> Vec<Row> {
        let of_shard = |world: &World| {
            RECORDED.map(|family| live_rows(self.engine(), family, &key::keyspace_range(world.keyspace))).concat()
        };
        self.shards.iter().flat_map(of_shard).collect()
    }

    /// Returns the commands of the first shard.
    pub fn commands(&self) -> &[Vec<u8>] {
        &self.shards[0].log
    }

    pub fn apply(&mut self, shard: ShardId, body: Body) -> Outcome {
        self.shards.iter_mut().find(|world| id_of(world) == shard).expect("the shard exists").apply(body)
    }

    /// Applies a command, which depends on the shard's range, in the shard of `token`.
    pub fn apply_at(&mut self, token: Token, body: impl FnOnce(TokenRange) -> Body) -> Outcome {
        let (shard, range) = self.owner(token);
        self.apply(shard, body(range))
    }

    /// Applies a command in every shard, and returns the first rejection.
    pub fn apply_everywhere(&mut self, body: impl Fn(TokenRange) -> Body) -> Option<Reason> {
        let outcomes: Vec<_> = self.shards.iter_mut().map(|world| world.apply(body(world.shard.range()))).collect();
        outcomes.iter().find_map(rejection)
    }

    pub fn mutate(&mut self, player: &str, mutations: Vec<Mutation>) -> outcome::Result {
        let mutate = MutatePlayer { player_id: player.into(), mutations, ..MutatePlayer::default() };
        let body = |range: TokenRange| Body::Mutate(MutatePlayer { range: Some(range.into()), ..mutate });
        self.apply_at(Token::of(player), body).result.expect("has a result")
    }

    /// Erases a player. Returns false if a transaction has locked the player.
    pub fn forget(&mut self, player: &str) -> bool {
        let forget = |range: TokenRange| ForgetPlayer {
            range: Some(range.into()),
            player_id: player.into(),
            ..Default::default()
        };
        match self.apply_at(Token::of(player), |range| Body::ForgetPlayer(forget(range))).result {
            Some(outcome::Result::PlayerForgotten(_)) => true,
            Some(outcome::Result::Locked(_)) => false,
            other => panic!("{other:?}"),
        }
    }
}

/// Transactions.
impl Game {
    pub fn begin(&mut self, complete: TransactionPart) -> Transaction {
        self.transactions += 1;
        let id = Some(TransactionId { started: self.transactions, ..TransactionId::default() });
        Transaction { id, left: (0..complete.writes.len()).collect(), complete, prepared: Vec::new() }
    }

    /// Prepares writes of one shard. Any other outcome aborts the transaction.
    pub fn prepare(&mut self, transaction: &mut Transaction, writes: &[usize]) -> Result<(), Outcome> {
        let lock = Some(Lock { id: transaction.id, home: transaction.home().0, ..Lock::default() });
        let part = transaction.part(writes);
        let prepare = |range: TokenRange| PrepareTransaction { range: Some(range.into()), lock, part };
        let outcome = self.apply_at(transaction.token(writes[0]), |range| Body::PrepareTransaction(prepare(range)));
        let Some(outcome::Result::Prepared(prepared)) = outcome.result else {
            self.resolve(transaction, &Outcome::default());
            return Err(outcome);
        };
        transaction.prepared.push(prepared);
        transaction.left.retain(|write| !writes.contains(write));
        Ok(())
    }

    /// Prepares the remaining writes outside the home shard.
    pub fn prepare_participants(&mut self, transaction: &mut Transaction) -> Result<(), Outcome> {
        let ranges: Vec<_> = self.shards.iter().map(|world| world.shard.range()).collect();
        let home = transaction.home();
        for range in ranges.into_iter().filter(|range| !range.contains(home)) {
            let mut writes = transaction.left.clone();
            writes.retain(|write| range.contains(transaction.token(*write)));
            if !writes.is_empty() {
                self.prepare(transaction, &writes)?;
            }
        }
        Ok(())
    }

    /// Runs the rest of a transaction.
    pub fn commit(&mut self, mut transaction: Transaction) -> Outcome {
        if let Err(outcome) = self.prepare_participants(&mut transaction) {
            return outcome;
        }
        let part = transaction.part(&transaction.left);
        let commit = CommitTransaction {
            id: transaction.id,
            part,
            prepared: transaction.prepared.clone(),
            ..Default::default()
        };
        let body =
            |range: TokenRange| Body::CommitTransaction(CommitTransaction { range: Some(range.into()), ..commit });
        let outcome = self.apply_at(transaction.home(), body);
        self.resolve(&transaction, &outcome);
        outcome
    }

    fn resolve(&mut self, transaction: &Transaction, outcome: &Outcome) {
        let committed =
            if let Some(outcome::Result::Committed(record)) = &outcome.result { Some(record.clone()) } else { None };
        for world in &mut self.shards {
            let range = world.shard.range();
            if (0..transaction.complete.writes.len()).any(|write| range.contains(transaction.token(write))) {
                let resolve =
                    ResolveTransaction { range: Some(range.into()), id: transaction.id, committed: committed.clone() };
                world.apply(Body::ResolveTransaction(resolve));
            }
        }
    }
}

/// Splits, merges, crashes, snapshots and restores.
impl Game {
    /// Returns the child of a split at `start`, or `None` if a shard starts there already.
    fn child_at(&mut self, start: Token) -> Option<ShardId> {
        let next = ShardId(10 + self.children.len() as u64);
        (self.owner(start).1.start != start.0).then(|| *self.children.entry(start).or_insert(next))
    }

    /// Copies some rows for a later split at `start`. The parent mirrors its changes from then on.
    pub fn copy(&mut self, start: Token, steps: usize) {
        let Some(child) = self.child_at(start) else { return };
        for _ in 0..steps {
            self.world_of(start).shard.advance_copy(child, start, 1_000).expect("copies");
        }
    }

    pub fn split(&mut self, start: Token) {
        let Some(child) = self.child_at(start) else { return };
        let split = |range: TokenRange| Split { shard: child.0, start: start.0, end: range.end, nodes: vec![1] };
        let parent = self.world_of(start);
        assert_eq!(rejection(&parent.apply(Body::Split(split(parent.shard.range())))), None);
        let opened = splits::open_child(parent, child);
        self.shards.push(opened);
    }

    fn group_of(&self, world: &World) -> ShardId {
        self.joined.get(&id_of(world)).copied().unwrap_or(id_of(world))
    }

    /// Moves the shard at one position into the group of another, if it is alone in its own group.
    pub fn merge(&mut self, from: usize, to: usize) {
        let [from, to] = [from, to].map(|position| position % self.shards.len());
        let shard = id_of(&self.shards[from]);
        let primary = self.group_of(&self.shards[to]);
        if shard == primary || self.joined.iter().any(|(member, group)| [*member, *group].contains(&shard)) {
            return;
        }
        // A restore has cancelled all merges in advance, and the model keeps the shards' former ids.
        let frozen = self.shards[from].apply(Body::Freeze(Freeze { merge: 1 })).result;
        if !matches!(frozen, Some(outcome::Result::MergeStepped(step)) if step.changed) {
            return;
        }
        self.flush();

        let keyspace = self.shards[from].keyspace;
        let host = self.shards.iter_mut().find(|world| id_of(world) == primary).expect("the primary exists");
        host.catch_up();
        host.shard.invite(shard, keyspace);
        host.apply(Body::Join(Join { shard: shard.0, merge: 1 }));
        let opened = host.shard.open_colocated(|other| other != shard).expect("opens").pop().expect("has joined");
        let group_end = host.group_end.clone();
        let entries = host.log.len();

        let world = &mut self.shards[from];
        world.shard = opened;
        world.group_end = group_end;
        world.log = vec![Vec::new(); entries];
        world.outcomes = vec![Outcome::default(); entries];
        self.joined.insert(shard, primary);
        // The shard's former log is gone, so neither a crash nor a restore can start before the merge.
        self.flush();
        self.back_up();
    }

    pub fn flush(&mut self) {
        self.shards.iter_mut().for_each(World::flush);
    }

    /// Opens the shards as a new process would, and replays their logs. `keyspace` locates the primary of a group.
    fn reopen(&mut self, keyspace: impl Fn(ShardId) -> Keyspace) {
        let engine = self.node.open();
        let files = self.node.files();
        files.load_row_files(engine.as_ref()).expect("loads");
        let referenced = referenced_segments(engine.as_ref(), files.keyspaces().expect("lists")).expect("reads");
        files.remove_unknown(&referenced).expect("removes");

        let groups: Vec<_> = self.shards.iter().map(|world| self.group_of(world)).collect();
        for (world, group) in self.shards.iter_mut().zip(groups) {
            let id = id_of(world);
            let primary =
                Shard::open(engine.clone(), files.clone(), keyspace(group), group, GameId(1), TokenRange::FULL);
            let primary = primary.expect("opens");
            world.shard = primary.open_colocated(|other| other != id).expect("opens").pop().unwrap_or(primary);
            world.keyspace = world.shard.keyspace();
            world.engine = engine.clone();
            world.files = files.clone();
            world.dir = self.node.dir.path().to_owned();
            (world.indexes, world.caches, world.retired) = Default::default();

            // A restore applies commands that are in no log.
            let applied = usize::try_from(world.shard.applied()).expect("small");
            world.log.resize(world.log.len().max(applied), Vec::new());
            world.outcomes.resize(world.log.len(), Outcome::default());
            world.group_end.fetch_max(world.log.len() as u64, Ordering::Relaxed);
            world.replay();
        }
    }

    /// Discards the unflushed writes.
    pub fn crash(&mut self) {
        let keyspaces: BTreeMap<_, _> = self.shards.iter().map(|world| (id_of(world), world.keyspace)).collect();
        self.node.engine.memory.crash();
        self.reopen(|shard| keyspaces[&shard]);
    }

    /// Streams a snapshot of each group into the import that `begin` returns for it.
    fn send_snapshots(&mut self, begin: impl Fn(ShardId) -> Import) -> Vec<ShardId> {
        self.shards.iter_mut().for_each(World::catch_up);
        let mut groups = Vec::new();
        for world in self.shards.iter().filter(|world| self.group_of(world) == id_of(world)) {
            let export = Export::of_shards(world.engine.snapshot(), world.keyspace, &world.files).expect("exports");
            let mut import = begin(id_of(world));
            while let Some(cursor) = import.cursor() {
                import.take(&export.block(cursor).expect("reads")).expect("imports");
            }
            import.finish().expect("finishes");
            groups.push(id_of(world));
        }
        groups
    }

    fn sums(views: impl IntoIterator<Item = View>) -> BTreeMap<ShardId, (u64, u64)> {
        let sum = |view: View| Checksum::of(&view).map(|sum| (view.shard(), (sum.events, sum.sum))).expect("reads");
        views.into_iter().map(sum).collect()
    }

    /// Continues on a new node that has received snapshots.
    pub fn transfer(&mut self) {
        let before = Self::sums(self.views());
        let node = Node::new();
        let files = node.files();
        let keyspace = |group: ShardId| Keyspace(group.0 << 12);
        self.send_snapshots(|group| {
            Import::new(node.engine.clone(), keyspace(group), Some(files.clone())).expect("is empty")
        });
        node.engine.flush().expect("flushes");
        self.node = node;
        self.reopen(keyspace);
        assert_eq!(Self::sums(self.views()), before, "after a snapshot");
    }

    fn new_replay() -> (Replay, Node) {
        let node = Node::new();
        (Replay::new(node.engine.clone(), node.files(), GameId(1)), node)
    }

    pub fn back_up(&mut self) {
        let (mut replay, node) = Self::new_replay();
        for group in self.send_snapshots(|group| replay.import(group).expect("starts")) {
            replay.add_group(group, &[]).expect("adds");
        }
        self.backup = Some((replay, node));
    }

    /// Continues on a new node that has replayed the logs since the last backup. A replay applies many commands in one
    /// batch and does no background work, and must still have the same content. It aborts the open transactions.
    pub fn restore(&mut self) {
        let (mut replay, node) = self.backup.take().unwrap_or_else(|| {
            let (mut replay, node) = Self::new_replay();
            let first = id_of(&self.shards[0]);
            replay.add_group(first, &[(first, TokenRange::FULL)]).expect("adds");
            (replay, node)
        });
        self.shards.iter_mut().for_each(World::catch_up);
        for primary in self.shards.iter().filter(|world| self.group_of(world) == id_of(world)) {
            let group = id_of(primary);
            let applied = replay.applied(group).expect("a parent precedes its children");
            for index in applied + 1..=primary.log.len() as u64 {
                let members = self.shards.iter().filter(|world| self.group_of(world) == group);
                for world in members.filter(|world| !world.log[index as usize - 1].is_empty()) {
                    let mut command = world.log[index as usize - 1].clone();
                    address(&mut command, id_of(world));
                    replay.apply(group, index, &[&command]).expect("applies");
                }
            }
        }
        replay.finish().expect("finishes");

        let before = self.views();
        let restored: Vec<View> = replay.views().expect("opens").into_iter().map(|(_, view)| view).collect();
        let keyspaces: BTreeMap<_, _> = restored.iter().map(|view| (view.shard(), view.keyspace())).collect();
        if !before.iter().any(View::has_locks) {
            assert_eq!(Self::sums(restored), Self::sums(before), "after a restore");
        }
        node.engine.flush().expect("flushes");
        self.node = node;
        self.reopen(|shard| keyspaces[&shard]);
        self.back_up();
    }

    /// Runs the offline check of `galoo debug check`.
    pub fn inspect(&self) {
        let inspector = Inspector::open(self.node.engine.clone(), self.shards.iter().map(|world| world.keyspace));
        inspector.expect("opens").check(&self.shards[0].files, &mut |finding| panic!("{finding}")).expect("checks");
    }
}
