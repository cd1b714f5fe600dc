//! Co-located shards have the same content and outcomes as standalone shards.
//!
//! This must hold whether a batch's parts arrive in one command or several, for any number of entries per write, and
//! after a crash at any point (P3, exactly once; P5, replicas agree; INV-S2).

use galoo_proto::command::rejection::Reason;
use galoo_proto::{
    Token,
    command::{AppendParts, ColocatedPart, CommitTransaction, Idempotency, Split, TransactionPart, append_parts::Part},
    value::PlayerWrite,
};
use galoo_storage::{
    engine::{Reader, WriteBatch},
    inspect::Inspector,
    shard::{ColocatedShard, FORMAT_VERSION, Group, STAGED_BYTES_MAX, Shards, address, keyspace_of_child},
};

use super::{partial_apply::FlushingEngine, *};

const SHARDS: usize = 3;
const PRODUCERS: u8 = 24;

/// Returns the group's shards, starting with the primary shard.
fn locations() -> Vec<ColocatedShard> {
    let location = |(n, range): (u64, _)| ColocatedShard { shard: ShardId(2 + n), keyspace: Keyspace(100 + n), range };
    (0u64..).zip(TokenRange::cut(SHARDS as u32)).map(location).collect()
}

#[derive(Clone, Debug)]
enum Operation {
    /// A producer's batch. `number` determines its players. If `odd` is set, it has different events under the same
    /// number.
    Batch { producer: u8, number: u8, acked: bool, odd: bool },
    /// One batch with this number from every producer.
    Everybody(u8),
    /// A mutation of a player with a producer batch number.
    Increment { producer: u8, number: u8 },
    /// Seals a shard's first chunk.
    Seal(usize),
    /// Splits off the upper half of a shard's range. The shard then rejects parts that were partitioned for its old
    /// range.
    Split(usize),
}

fn operation() -> impl Strategy<Value = Operation> {
    let batch = (0..PRODUCERS, 0u8..6, any::<bool>(), prop::bool::weighted(0.1));
    prop_oneof![
        12 => batch.prop_map(|(producer, number, acked, odd)| Operation::Batch { producer, number, acked, odd }),
        6 => (0u8..6).prop_map(Operation::Everybody),
        4 => (0..PRODUCERS, 0u8..6).prop_map(|(producer, number)| Operation::Increment { producer, number }),
        2 => (0..SHARDS).prop_map(Operation::Seal),
        1 => (0..SHARDS).prop_map(Operation::Split),
    ]
}

fn batch_id(producer: u8, number: u8, acked_below: u8) -> Option<BatchId> {
    let (number, acked_below) = (number.into(), acked_below.into());
    Some(BatchId { producer_id: format!("c{producer}"), number, acked_below, registered_at: 1, ..Default::default() })
}

fn batch(producer: u8, number: u8, acked_below: u8, time_ms: i64) -> (ShardId, Body) {
    let events: Vec<_> = (0..6).map(|n| event((number * 3 + n, time_ms, n))).collect();
    let Body::Append(AppendEvents { properties, .. }) = append(None, events.clone()) else { unreachable!() };
    let part = |ColocatedShard { shard, range, .. }| {
        let events = events.iter().filter(|event| range.contains(Token::of(&event.player_id))).cloned().collect();
        Part { shard: shard.0, range: Some(range.into()), events, ..Part::default() }
    };
    let parts = locations().into_iter().map(part).filter(|part| !part.events.is_empty()).collect();
    let batch = batch_id(producer, number, acked_below);
    (ShardId(2), Body::AppendParts(AppendParts { batch, properties, batch_events: 0, parts, idempotency: None }))
}

/// The commands of a log entry, each with its target shard.
type Entry = Vec<(ShardId, Body)>;

fn commands(operation: &Operation) -> Entry {
    match *operation {
        Operation::Batch { producer, number, acked, odd } => {
            vec![batch(producer, number, number * u8::from(acked), odd.into())]
        }
        Operation::Everybody(number) => (0..PRODUCERS).map(|producer| batch(producer, number, 0, 0)).collect(),
        Operation::Increment { producer, number } => {
            let player_id = format!("p{number}");
            let location = locations()
                .into_iter()
                .find(|location| location.range.contains(Token::of(&player_id)))
                .expect("a ring");
            let change = Some(Change::Increment(1));
            let mutations = vec![Mutation { family: "s".into(), qualifier: "n".into(), change, ..Default::default() }];
            let (range, batch) = (Some(location.range.into()), batch_id(producer, 6 + number, 0));
            vec![(
                location.shard,
                Body::Mutate(MutatePlayer { range, batch, player_id, mutations, ..Default::default() }),
            )]
        }
        Operation::Seal(shard) => vec![(locations()[shard].shard, Body::Seal(Seal { chunk: 1 }))],
        Operation::Split(shard) => {
            let ColocatedShard { shard, range, .. } = locations()[shard];
            let split =
                Split { shard: 10 + shard.0, start: range.start + u64::MAX / 6, end: range.end, nodes: vec![1] };
            vec![(shard, Body::Split(split))]
        }
    }
}

fn encoded(index: u64, (shard, body): &(ShardId, Body)) -> Vec<u8> {
    let command = Command { version: FORMAT_VERSION, hlc: Hlc::from_millis(index).0, body: Some(body.clone()) };
    let mut command = command.encode_to_vec();
    address(&mut command, *shard);
    command
}

/// Converts a multi-part append into one command per part.
fn apart((shard, body): &(ShardId, Body)) -> Entry {
    let Body::AppendParts(all) = body else { return vec![(*shard, body.clone())] };
    let alone = |Part { shard, range, events, places: positions, after, screening }| {
        let (batch, properties) = (all.batch.clone(), all.properties.clone());
        let append = AppendEvents {
            range,
            batch,
            events,
            properties,
            places: positions,
            batch_events: 0,
            after,
            idempotency: None,
            screening,
        };
        (ShardId(shard), Body::Append(append))
    };
    all.parts.iter().cloned().map(alone).collect()
}

struct Node {
    engine: Arc<dyn Engine>,
    files: Arc<SegmentFiles>,
    _dir: tempfile::TempDir,
}

struct Open(Vec<Shard>);

impl Shards for Open {
    fn shard(&mut self, id: ShardId) -> Option<&mut Shard> {
        self.0.iter_mut().find(|shard| shard.state().shard == id.0)
    }
}

impl Node {
    fn new(engine: Arc<dyn Engine>) -> Self {
        let dir = tempfile::tempdir().expect("directory");
        Self { engine, files: Arc::new(SegmentFiles::new(dir.path()).expect("directory")), _dir: dir }
    }

    fn open(&self, ColocatedShard { shard, keyspace, range }: ColocatedShard) -> Shard {
        Shard::open(self.engine.clone(), self.files.clone(), keyspace, shard, GameId(1), range).expect("opens")
    }

    /// Applies the log to each shard separately, one entry at a time. Returns the outcome of each part.
    fn apply_alone(&self, log: &[Entry]) -> Vec<Outcome> {
        let (mut shards, mut outcomes): (Vec<_>, _) =
            (locations().into_iter().map(|location| self.open(location)).collect(), Vec::new());
        for (index, entry) in (1..).zip(log) {
            let parts: Vec<_> = entry.iter().flat_map(apart).collect();
            let mut of_each = HashMap::new();
            for shard in &mut shards {
                let id = ShardId(shard.state().shard);
                let own: Vec<_> = parts.iter().filter(|part| part.0 == id).map(|part| encoded(index, part)).collect();
                let own: Vec<_> = own.iter().map(Vec::as_slice).collect();
                of_each.insert(id, shard.apply(index, &own).expect("applies").into_iter());
            }
            outcomes.extend(parts.iter().filter_map(|(shard, _)| of_each.get_mut(shard)?.next()));
        }
        outcomes
    }

    /// Applies the unapplied suffix of the log as a group, with `per_write` entries per write. Returns the outcome of
    /// each part.
    fn apply_together(&self, log: &[Entry], per_write: usize, bytes_max: usize) -> Vec<Outcome> {
        let (locations, mut batch) = (locations(), WriteBatch::default());
        locations[1..].iter().for_each(|colocated_shard| colocated_shard.put(locations[0].keyspace, &mut batch));
        self.engine.write(std::mem::take(&mut batch)).expect("writes");
        let first = self.open(locations[0]);
        let left: Vec<_> = (1..).zip(log).skip(first.applied() as usize).collect();
        let shards = first.open_colocated(|_| false).expect("opens").into_iter().chain([first]);
        let mut group =
            Group::new(locations[0].shard, Open(shards.map(|shard| shard.with_staged_bytes_max(bytes_max)).collect()));
        let mut outcomes = Vec::new();
        for some in left.chunks(per_write) {
            let mut encodings: Vec<Vec<Vec<u8>>> = Vec::new();
            for (index, entry) in some {
                encodings.push(entry.iter().map(|command| encoded(*index, command)).collect());
            }
            let commands: Vec<Vec<&[u8]>> =
                encodings.iter().map(|entry| entry.iter().map(Vec::as_slice).collect()).collect();
            let entries = some.iter().zip(&commands).map(|((index, _), commands)| (*index, commands.as_slice()));
            outcomes.extend(group.stage(entries, &mut batch).expect("stages").0);
            self.engine.write(std::mem::take(&mut batch)).expect("writes");
        }
        let parts = |outcome: Outcome| match outcome.result {
            Some(outcome::Result::PartsAnswered(all)) => all.outcomes,
            _ => vec![outcome],
        };
        outcomes.into_iter().flat_map(parts).collect()
    }

    /// Returns the event count and checksum of each shard and of its split child, if any.
    fn sums(&self) -> Vec<Option<(u64, u64)>> {
        let keyspaces =
            locations().into_iter().flat_map(|at| [at.keyspace, keyspace_of_child(ShardId(10 + at.shard.0))]);
        let view = |keyspace| View::open(self.engine.snapshot(), keyspace, self.files.clone()).expect("opens");
        let sum = |view: View| Checksum::of(&view).map(|sum| (sum.events, sum.sum)).expect("sums");
        keyspaces.map(|keyspace| view(keyspace).map(sum)).collect()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier::pick(16, 192)))]
    #[test]
    fn colocated_shards_match_standalone_shards(
        log in prop::collection::vec(prop::collection::vec(operation(), 0..3), 1..16),
        per_write in 1usize..8,
        bytes_max in prop_oneof![0usize..4_000, Just(STAGED_BYTES_MAX)],
        flushed_at in prop_oneof![1usize..8, 8usize..60],
    ) {
        let log: Vec<Entry> = log.iter().map(|entry| entry.iter().flat_map(commands).collect()).collect();
        let alone = Node::new(Arc::new(MemoryEngine::default()));
        let expected = alone.apply_alone(&log);

        let memory = MemoryEngine::default();
        let together = Node::new(Arc::new(FlushingEngine { memory: memory.clone(), left: flushed_at.into() }));
        prop_assert_eq!(&together.apply_together(&log, per_write, bytes_max), &expected);
        prop_assert_eq!(together.sums(), alone.sums());

        memory.crash();
        let again = together.apply_together(&log, 1 + per_write % 3, STAGED_BYTES_MAX);
        for (again, first) in again.iter().rev().zip(expected.iter().rev()) {
            prop_assert!(again == first || *again == Outcome::default(), "{:?}, and first {:?}", again, first);
        }
        prop_assert_eq!(together.sums(), alone.sums());
    }
}

/// Returns the player with the lowest number in a shard.
fn player_of(shard: usize) -> String {
    (0..).map(|n| format!("p{n}")).find(|id| locations()[shard].range.contains(Token::of(id))).expect("a ring")
}

/// Returns a joint commit that adds an amount to the player of each listed shard, unless one would have less than -9.
/// The last shard stores the key.
fn transfer(amounts: &[(usize, i64)], key: u8) -> (ShardId, Body) {
    let part = |(number, &(shard, amount)): (u32, &(usize, i64))| {
        let change = Some(Change::Increment(amount));
        let gold =
            Mutation { family: "s".into(), qualifier: "gold".into(), change, floor: Some(-9), ..Default::default() };
        let writes = vec![PlayerWrite { player_id: player_of(shard), mutations: vec![gold], ..Default::default() }];
        let idempotency = Idempotency { key_low: key.into(), ..Default::default() };
        let idempotency = (number as usize + 1 == amounts.len()).then_some(idempotency);
        let part = TransactionPart { writes, players: vec![number], idempotency, ..Default::default() };
        let ColocatedShard { shard, range, .. } = locations()[shard];
        ColocatedPart { shard: shard.0, range: Some(range.into()), part: Some(part) }
    };
    let mut colocated: Vec<_> = (0..).zip(amounts).map(part).collect();
    let ColocatedPart { shard, range, part } = colocated.remove(0);
    (ShardId(shard), Body::CommitTransaction(CommitTransaction { range, part, colocated, ..Default::default() }))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier::pick(32, 512)))]
    #[test]
    fn a_joint_commit_changes_all_its_shards_or_none(
        log in prop::collection::vec(prop::collection::vec((0..SHARDS, 1..SHARDS, 1_i64..8, 0_u8..24), 0..4), 1..12),
        per_write in 1usize..8,
        bytes_max in prop_oneof![0usize..600, Just(STAGED_BYTES_MAX)],
        flushed_at in 1usize..12,
    ) {
        let mut gold = [0; SHARDS];
        let mut keys = HashMap::new();
        let mut expected = Vec::new();
        let mut entries: Vec<Entry> = Vec::new();
        for entry in log {
            entries.push(Vec::new());
            for (from, distance, amount, key) in entry {
                let to = (from + distance) % SHARDS;
                entries.last_mut().unwrap().push(transfer(&[(from, -amount), (to, amount)], key));
                expected.push(*keys.entry((to, key)).or_insert_with(|| {
                    let commits = gold[from] - amount >= -9;
                    if commits {
                        gold[from] -= amount;
                        gold[to] += amount;
                    }
                    commits
                }));
            }
        }

        let memory = MemoryEngine::default();
        let node = Node::new(Arc::new(FlushingEngine { memory: memory.clone(), left: flushed_at.into() }));
        let stored = || [0, 1, 2].map(|shard| {
            let view = View::open(node.engine.snapshot(), locations()[shard].keyspace, node.files.clone()).unwrap();
            let cells = view.map(|view| view.cells(&player_of(shard), &Selection::Cell("s", "gold").into()).unwrap());
            cells.and_then(|mut cells| cells.pop()?.value?.as_integer()).unwrap_or(0)
        });
        let is_committed = |outcome: Outcome| matches!(outcome.result, Some(outcome::Result::Committed(_)));
        let outcomes = node.apply_together(&entries, per_write, bytes_max);
        prop_assert_eq!(outcomes.into_iter().map(is_committed).collect::<Vec<_>>(), expected);
        prop_assert_eq!(stored(), gold);
        let sums = node.sums();

        memory.crash();
        prop_assert_eq!(stored().iter().sum::<i64>(), 0, "a crash has split a transfer");
        node.apply_together(&entries, 1 + per_write % 3, STAGED_BYTES_MAX);
        prop_assert_eq!((stored(), node.sums()), (gold, sums));
    }
}

#[test]
fn a_split_of_any_shard_rejects_a_joint_commit() {
    for split in [0, 1] {
        let node = Node::new(Arc::new(MemoryEngine::default()));
        let log = [commands(&Operation::Split(split)), vec![transfer(&[(0, -1), (1, 1)], 0)]];
        let outcome = node.apply_together(&log, 1, STAGED_BYTES_MAX).pop().and_then(|outcome| outcome.result);
        assert!(matches!(outcome, Some(outcome::Result::Rejected(rejection)) if rejection.reason() == Reason::Reroute));
    }
}

/// A shard writes one event run and one packed producer row per write, regardless of the number of parts. Those
/// producers still deduplicate after a restart.
#[test]
fn many_parts_are_written_as_few_rows() {
    let memory = MemoryEngine::default();
    let node = Node::new(Arc::new(memory.clone()));
    let mut log: Vec<Entry> = (0..PRODUCERS).map(|producer| vec![batch(producer, 0, 0, 0)]).collect();
    let first = node.apply_together(&log, log.len(), STAGED_BYTES_MAX);
    let Some(Body::AppendParts(all)) = log[0].first().map(|(_, body)| body.clone()) else { unreachable!() };
    let keyspace = Keyspace(98 + all.parts[0].shard);
    let inspector = Inspector::open(node.engine.clone(), [keyspace]).expect("opens");
    let count = |family, kind| {
        let range = key::keyspace_range(keyspace);
        let (mut rows, mut count) =
            (memory.rows(family, &range.start..&range.end, Direction::Forward).expect("reads"), 0);
        while let Some((key, value)) = rows.next().expect("reads") {
            count += u8::from(inspector.row(family, key, value).expect("is understood").kind == kind);
        }
        count
    };
    let producers = || (count(Family::Producers, "packed producers"), count(Family::Producers, "producer"));
    assert_eq!((count(Family::Chunks, "run"), producers()), (1, (1, 0)));
    let packed = memory.get(Family::Producers, &key::packed_producers(keyspace)).expect("reads").unwrap_or_default();
    formats::expect_lines("parts.txt", &[hex::encode(encoded(1, &log[0][0])), hex::encode(&packed)]);

    let next = (ShardId(2), Body::AppendParts(AppendParts { batch: batch_id(2, 1, 1), ..all.clone() }));
    log.extend([log[0].clone(), vec![batch(1, 0, 0, 1)], vec![next]]);
    let again = node.apply_together(&log, 1, STAGED_BYTES_MAX);
    let (Some(outcome::Result::Appended(first)), Some(outcome::Result::Appended(repeat))) =
        (&first[0].result, &again[0].result)
    else {
        panic!("{first:?}, {again:?}")
    };
    assert_eq!((repeat.first_seq, repeat.duplicate), (first.first_seq, true));
    assert!(matches!(again[all.parts.len()].result, Some(outcome::Result::Rejected(_))), "other events");
    assert_eq!(producers(), (0, PRODUCERS), "who is not changed gets a row of its own");
}
