//! Runs coordinators against real shards, one step at a time. The simulator adds Raft, crashes and random schedules.

mod indexes;

use std::{collections::BTreeMap, sync::Arc};

use galoo_proto::{
    GameId, Hlc, Keyspace, Token, TokenRange,
    command::{Command, ForgetPlayer, Idempotency, Lock, MoveGcTime, MutatePlayer, Rejection, Split},
    data::TransactRequest,
    shard_map::ShardRanges,
    value::{
        Event, Invariant, Invariants, Mutation, Null, PlayerWrite, Precondition, Value, mutation::Change,
        precondition::Test, value::Kind,
    },
};
use galoo_storage::{
    engine::{Engine, memory::MemoryEngine},
    key::Selection,
    segment::SegmentFiles,
    shard::{FORMAT_VERSION, Shard, keyspace_of_child},
    view::{CellQuery, View},
};
use prost::Message;

use super::*;

const LOW: ShardId = ShardId(2);
const HIGH: ShardId = ShardId(3);

struct Game {
    engine: Arc<dyn Engine>,
    files: Arc<SegmentFiles>,
    shards: BTreeMap<ShardId, Shard>,
    now_ms: u64,
    /// One player of each shard.
    ann: String,
    bob: String,
    _dir: tempfile::TempDir,
}

fn player_in(range: TokenRange) -> String {
    (0..).map(|n| format!("p{n}")).find(|id| range.contains(Token::of(id))).unwrap()
}

fn int(value: i64) -> Value {
    Value { kind: Some(Kind::Int(value)) }
}

fn gold(change: Change) -> Mutation {
    Mutation { family: "wallet".into(), qualifier: "gold".into(), change: Some(change), ..Default::default() }
}

fn pay(player: &str, amount: i64) -> PlayerWrite {
    let events = vec![Event { player_id: player.into(), event_type: "paid".into(), ..Default::default() }];
    PlayerWrite {
        player_id: player.into(),
        mutations: vec![gold(Change::Increment(amount))],
        events,
        ..Default::default()
    }
}

fn plan(writes: Vec<PlayerWrite>, key: Option<u64>) -> Plan {
    let request = TransactRequest { writes, ..Default::default() };
    let content_hash = request.encode_to_vec().iter().map(|byte| u64::from(*byte)).sum();
    Plan::new(request, Vec::new(), key.map(|key_low| Idempotency { key_high: 0, key_low, content_hash, sequence: 0 }))
}

fn rejection(verdict: Verdict) -> Rejection {
    let Verdict::Rejected(rejection) = verdict else { panic!("{verdict:?}") };
    rejection
}

impl Game {
    /// Two shards, two players with 10 gold each, and an invariant that conserves gold and keeps it from going
    /// negative.
    fn new() -> Self {
        let (dir, engine) = (tempfile::tempdir().unwrap(), Arc::new(MemoryEngine::default()) as Arc<dyn Engine>);
        let files = Arc::new(SegmentFiles::new(dir.path()).unwrap());
        let ranges = TokenRange::cut(2);
        let open = |(shard, range): (ShardId, &TokenRange)| {
            (shard, Shard::open(engine.clone(), files.clone(), Keyspace(shard.0), shard, GameId(1), *range).unwrap())
        };
        let shards = [LOW, HIGH].into_iter().zip(&ranges).map(open).collect();
        let (ann, bob) = (player_in(ranges[0]), player_in(ranges[1]));
        let mut game = Self { engine, files, shards, now_ms: 1_000_000, ann, bob, _dir: dir };
        game.run(game.coordinator(plan(vec![pay(&game.ann, 10), pay(&game.bob, 10)], None), 0));
        let rule = Invariant {
            name: "gold".into(),
            family: "wallet".into(),
            floor: Some(0),
            conserved: true,
            ..Default::default()
        };
        for shard in [LOW, HIGH] {
            game.apply(shard, Body::DeclareInvariants(Invariants { invariants: vec![rule.clone()], revision: 1 }));
        }
        game
    }

    fn map(&self) -> ShardRanges {
        ShardRanges::new(self.shards.iter().map(|(id, shard)| (shard.range(), *id)).collect()).unwrap()
    }

    fn apply(&mut self, shard: ShardId, body: Body) -> Outcome {
        self.now_ms += 1;
        // The leader of the upper shards has a fast clock.
        let hlc = Hlc::from_millis(self.now_ms + if shard == LOW { 0 } else { 300 }).0;
        let command = Command { version: FORMAT_VERSION, hlc, body: Some(body) }.encode_to_vec();
        let shard = self.shards.get_mut(&shard).unwrap();
        shard.apply(shard.applied() + 1, &[&command]).unwrap().remove(0)
    }

    fn send(&mut self, requests: Vec<Request>) -> Vec<Response> {
        requests.into_iter().map(|Request { shard, body }| Response::Applied(self.apply(shard, body))).collect()
    }

    fn coordinator(&self, plan: Plan, home: usize) -> Coordinator {
        let home = plan.tokens()[home];
        Coordinator::new(plan, home, self.now_ms)
    }

    /// Ann pays Bob. `home` is 0 for Ann's shard and 1 for Bob's.
    fn payment(&self, amount: i64, key: Option<u64>, home: usize) -> Coordinator {
        self.coordinator(plan(vec![pay(&self.ann, -amount), pay(&self.bob, amount)], key), home)
    }

    fn step(&self, coordinator: &mut Coordinator, responses: &[Response]) -> Step<Verdict> {
        coordinator.step(responses, Layout { shards: &self.map(), groups: &[] }, Hlc::from_millis(self.now_ms), false)
    }

    /// Applies the first `rounds` rounds of commands, and returns the next round without applying it.
    fn advance(&mut self, coordinator: &mut Coordinator, rounds: usize) -> Vec<Request> {
        let mut responses = Vec::new();
        for round in 0.. {
            let Step::Send(requests) = self.step(coordinator, &responses) else {
                panic!("round {round} sends nothing")
            };
            if round == rounds {
                return requests;
            }
            responses = self.send(requests);
        }
        unreachable!()
    }

    fn run(&mut self, coordinator: Coordinator) -> Verdict {
        self.resume(coordinator, Vec::new())
    }

    /// Runs a coordinator to its end, resolving every lock that blocks it.
    fn resume(&mut self, mut coordinator: Coordinator, mut responses: Vec<Response>) -> Verdict {
        for _ in 0..100 {
            match self.step(&mut coordinator, &std::mem::take(&mut responses)) {
                Step::Send(requests) => responses = self.send(requests),
                Step::Blocked(lock) => self.recover(lock),
                Step::Backoff => {}
                Step::Done(verdict) => return verdict,
            }
        }
        panic!("the coordinator does not finish: {coordinator:?}")
    }

    fn recover(&mut self, lock: Lock) {
        let (mut resolver, mut responses) = (Resolver::new(lock), Vec::new());
        loop {
            match resolver.step(&responses, &self.map(), false) {
                Step::Send(requests) => responses = self.send(requests),
                step => return assert_eq!(step, Step::Done(true)),
            }
        }
    }

    fn views(&self) -> Vec<View> {
        let open = |shard: &Shard| View::open(self.engine.snapshot(), shard.keyspace(), self.files.clone()).unwrap();
        self.shards.values().filter_map(open).collect()
    }

    fn locks(&self) -> Vec<Lock> {
        self.views().iter().flat_map(|view| view.locks().unwrap()).collect()
    }

    fn gold_as_of(&self, as_of: Option<Hlc>) -> [i64; 2] {
        [&self.ann, &self.bob].map(|player| {
            let view = self.views().into_iter().find(|view| view.range().contains(Token::of(player))).unwrap();
            let cells = view.cells(player, &CellQuery { as_of, ..Selection::Cell("wallet", "gold").into() }).unwrap();
            if let Some(Kind::Int(gold)) = cells.first().and_then(|cell| cell.value.clone()?.kind) { gold } else { 0 }
        })
    }

    fn gold(&self) -> [i64; 2] {
        assert_eq!(self.locks(), []);
        self.gold_as_of(None)
    }

    /// Moves Bob to a new shard.
    fn split(&mut self) {
        let (child, start) = (ShardId(4), Token::of(&self.bob).0);
        self.apply(HIGH, Body::Split(Split { shard: child.0, start, end: 0, nodes: vec![1] }));
        let (engine, files) = (self.engine.clone(), self.files.clone());
        let opened = Shard::open(engine, files, keyspace_of_child(child), child, GameId(1), TokenRange::FULL);
        self.shards.insert(child, opened.unwrap());
    }
}

#[test]
fn both_players_change_at_one_timestamp_whichever_clock_is_ahead() {
    for home in [0, 1] {
        let mut game = Game::new();
        let Verdict::Committed(committed) = game.run(game.payment(3, None, home)) else { panic!("is not committed") };
        assert_eq!(game.gold_as_of(Some(Hlc(committed.version - 1))), [10, 10]);
        assert_eq!(game.gold_as_of(Some(Hlc(committed.version))), [7, 13]);
        assert_eq!(game.views().iter().map(|view| view.state().last_seq).collect::<Vec<_>>(), [2, 2]);
    }
}

#[test]
fn an_abandoned_transaction_is_atomic_at_every_step_even_across_a_split() {
    for (rounds, expected) in [(1, [10, 10]), (2, [7, 13])] {
        for splits in [false, true] {
            let mut game = Game::new();
            let late = game.advance(&mut game.payment(3, None, 0), rounds);
            let pending = unresolved(&game.views()).unwrap().unwrap();
            assert_eq!(pending.len(), rounds - 1, "a snapshot is partial only after the commit");
            if splits {
                game.split();
            }
            let [lock] = game.locks()[..] else { panic!("one player is locked") };
            game.recover(lock);
            game.send(late);
            assert_eq!(game.gold(), expected, "{rounds} rounds, split: {splits}");
        }
    }
}

#[test]
fn a_lost_commit_response_is_recovered_and_a_delayed_commit_is_fenced() {
    for is_delayed in [false, true] {
        let mut game = Game::new();
        let mut coordinator = game.payment(3, None, 0);
        let commit = game.advance(&mut coordinator, 1);
        if !is_delayed {
            game.send(commit.clone());
        }
        assert!(matches!(game.resume(coordinator, vec![Response::Unknown]), Verdict::Committed(_)));
        if is_delayed {
            game.send(commit);
        }
        assert_eq!(game.gold(), [7, 13]);
    }
}

#[test]
fn a_key_returns_its_first_result_from_any_home_and_after_a_split() {
    for (first_home, second_home) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let mut game = Game::new();
        // The first request stops after its commit, and spends so much that a second evaluation would fail.
        game.advance(&mut game.payment(8, Some(1), first_home), 2);
        game.split();
        let second = game.payment(8, Some(1), second_home);
        let plan = second.plan().clone();
        let Verdict::Committed(repeated) = game.run(second) else { panic!("is not committed") };
        let result = plan.transacted(&repeated);
        assert!(result.duplicate);
        assert_eq!(result.results.iter().map(|write| write.values.clone()).collect::<Vec<_>>(), [[int(2)], [int(18)]]);
        assert_eq!(rejection(game.run(game.payment(1, Some(1), second_home))).reason(), Reason::KeyConflict);
        game.locks().into_iter().for_each(|lock| game.recover(lock));
        assert_eq!(game.gold(), [2, 18]);
    }
}

#[test]
fn a_rejection_is_final_for_its_key() {
    for home in [0, 1] {
        let mut game = Game::new();
        let rejected = rejection(game.run(game.payment(-11, Some(1), home)));
        let expected = format!(
            "invariant \"gold\" is violated: wallet:gold of player {:?} would change from 10 to -1, below the floor 0",
            game.bob
        );
        assert_eq!((rejected.detail.as_str(), rejected.write, rejected.duplicate), (&*expected, Some(1), false));
        game.run(game.payment(5, None, home));
        assert_eq!(
            rejection(game.run(game.payment(-11, Some(1), 1 - home))),
            Rejection { duplicate: true, ..rejected }
        );
        assert_eq!(game.gold(), [5, 15]);
    }
}

#[test]
fn sums_are_conserved_across_shards_unless_the_transaction_is_marked() {
    let mut game = Game::new();
    let put = |player: &str, change| PlayerWrite { mutations: vec![gold(change)], ..pay(player, 0) };
    let writes = vec![put(&game.ann, Change::Put(int(25))), put(&game.bob, Change::Delete(Null::Null.into()))];
    for (source, sink, is_allowed) in [(false, false, false), (false, true, false), (true, false, true)] {
        let request = TransactRequest { writes: writes.clone(), source, sink, ..Default::default() };
        match game.run(game.coordinator(Plan::new(request, Vec::new(), None), 0)) {
            Verdict::Rejected(rejected) if !is_allowed => {
                assert_eq!((rejected.invariant.as_str(), rejected.found), ("gold", Some(int(5))));
            }
            verdict => assert!(is_allowed && matches!(verdict, Verdict::Committed(_)), "{verdict:?}"),
        }
    }
    assert_eq!(game.gold(), [25, 0]);
    let text = put(&game.ann, Change::Put(Value { kind: Some(Kind::String("25".into())) }));
    assert!(
        rejection(game.run(game.coordinator(plan(vec![text], None), 0))).detail.ends_with("would not be an integer")
    );
}

#[test]
fn a_repeated_player_gets_results_and_rejections_by_write() {
    let mut game = Game::new();
    let writes = vec![pay(&game.ann, -4), pay(&game.bob, 1), pay(&game.ann, 3)];
    let accepted = plan(writes.clone(), None);
    let Verdict::Committed(committed) = game.run(game.coordinator(accepted.clone(), 1)) else { panic!("is rejected") };
    let values: Vec<_> = accepted.transacted(&committed).results.into_iter().map(|result| result.values).collect();
    assert_eq!(values, [[int(6)], [int(11)], [int(9)]]);

    let mut writes = writes;
    let equals =
        |gold| Precondition { family: "wallet".into(), qualifier: "gold".into(), test: Some(Test::Equals(int(gold))) };
    (writes[0].preconditions, writes[2].preconditions) = (vec![equals(9)], vec![equals(9), equals(5)]);
    let refused = plan(writes, None);
    let rejected = refused.rejection(rejection(game.run(game.coordinator(refused.clone(), 1))));
    assert_eq!((rejected.write, rejected.index, rejected.found), (Some(2), 1, Some(int(9))));
}

#[test]
fn of_two_crossing_transactions_the_younger_releases_its_lock() {
    let mut game = Game::new();
    let mut older = game.payment(1, None, 0);
    let older_commit = game.advance(&mut older, 1);
    let mut younger = game.payment(2, None, 1);
    let younger_commit = game.advance(&mut younger, 1);
    let (older_responses, younger_responses) = (game.send(older_commit), game.send(younger_commit));
    assert!(matches!(game.step(&mut older, &older_responses), Step::Blocked(_)));
    let Step::Send(release) = game.step(&mut younger, &younger_responses) else { panic!("keeps its lock") };
    let responses = game.send(release);
    assert!(matches!(game.step(&mut younger, &responses), Step::Blocked(_)));
    assert!([older, younger].into_iter().all(|transaction| matches!(game.run(transaction), Verdict::Committed(_))));
    assert_eq!(game.gold(), [7, 13]);
}

#[test]
fn a_lock_blocks_mutations_and_erasure_and_its_intent_outlives_expiry_and_garbage_collection() {
    let mut game = Game::new();
    let (range, player_id) = (Some(game.map().find(Token::of(&game.bob)).1.into()), game.bob.clone());
    let mutations = vec![Mutation { ttl_ms: Some(100), ..gold(Change::Increment(0)) }];
    let mutate = Body::Mutate(MutatePlayer { range, player_id: player_id.clone(), mutations, ..Default::default() });
    game.apply(HIGH, mutate.clone());
    let mut coordinator = game.payment(3, None, 0);
    let commit = game.advance(&mut coordinator, 1);
    for body in [mutate, Body::ForgetPlayer(ForgetPlayer { range, player_id, ..Default::default() })] {
        assert!(matches!(game.apply(HIGH, body).result, Some(outcome::Result::Locked(_))));
    }
    let responses = game.send(commit);
    game.now_ms += 10_000;
    game.apply(HIGH, Body::MoveGcTime(MoveGcTime { to: u64::MAX }));
    let Verdict::Committed(committed) = game.resume(coordinator, responses) else { panic!("is not committed") };
    assert_eq!([game.gold(), game.gold_as_of(Some(Hlc(committed.version)))], [[7, 13]; 2]);
}

#[test]
fn a_record_is_collected_only_after_its_locks_and_is_then_not_mistaken_for_an_abort() {
    let mut game = Game::new();
    let mut coordinator = game.payment(3, None, 0);
    let commit = game.advance(&mut coordinator, 1);
    game.send(commit);
    let [lock] = game.locks()[..] else { panic!("one player is locked") };
    let collect = |game: &mut Game| {
        game.now_ms += 2 * RECORD_RETENTION_MS;
        while let Some(command) = collection(game.shards[&LOW].state(), &game.locks(), Hlc::from_millis(game.now_ms)) {
            game.apply(LOW, Body::CollectTransactions(command));
        }
        game.views()[0].transaction(lock.id.unwrap()).unwrap().is_none()
    };
    assert!(!collect(&mut game));
    game.recover(lock);
    assert!(collect(&mut game) && !has_records(game.shards[&LOW].state()));
    assert_eq!(game.resume(coordinator, vec![Response::Unknown]), Verdict::Unknown);
    assert_eq!(game.gold(), [7, 13]);
}

#[test]
fn a_lock_counts_as_abandoned_only_if_it_is_the_same_attempt() {
    let lock = |epoch| Lock {
        id: Some(galoo_proto::command::TransactionId { epoch, ..Default::default() }),
        ..Lock::default()
    };
    let mut wait = LockWait::default();
    assert_eq!(wait.delay_ms(&lock(0), 0), Some(1));
    assert_eq!(wait.delay_ms(&lock(1), ABANDONED_MS), Some(1));
    assert_eq!(wait.delay_ms(&lock(1), 2 * ABANDONED_MS), None);
}
