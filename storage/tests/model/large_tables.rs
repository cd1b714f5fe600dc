//! Each row of a large table is in exactly one shard, across repeated commands, splits and erasures.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arrow::{
    array::{ArrayRef, AsArray, Int64Array, RecordBatch, StringArray},
    datatypes::{DataType, Field, Int64Type, Schema},
};
use galoo_proto::{
    GameId, Hlc, Keyspace, ShardId, Token, TokenRange,
    command::{Command, ForgetPlayer, Split, command::Body, outcome, rejection::Reason},
    large_table::{
        ChangeTablePart, ERASURES_DURING_LOAD_MAX,
        change_table_part::{Collect, Open, Renew, Step, Store},
    },
};
use galoo_storage::{
    engine::{Engine, Family, memory::MemoryEngine},
    inspect::Inspector,
    large_table::{RowSet, decode_block, encode_blocks, split_row_id},
    segment::SegmentFiles,
    shard::{FORMAT_VERSION, Shard, keyspace_of_child},
    view::View,
};
use proptest::prelude::*;
use prost::Message;
use tempfile::TempDir;

use super::formats::{self, expect_lines};

const FIRST: ShardId = ShardId(2);
/// The part with a player column, and the one without.
const PERSONAL: u64 = 7;
const PLAIN: u64 = 8;
const PLAYERS: usize = 12;
const BATCH_ROWS: u32 = 8;

fn keyspace(shard: ShardId) -> Keyspace {
    if shard == FIRST { Keyspace(3) } else { keyspace_of_child(shard) }
}

/// Returns ids in only two buckets, so that splits divide blocks.
fn players() -> Vec<String> {
    let ids = (0u32..).map(|number| format!("p{number}"));
    ids.filter(|id| matches!(Token::of(id).0 >> 56, 40 | 41)).take(PLAYERS).collect()
}

/// The shards of one game on one engine. The row with the number `n` has the player `n % PLAYERS` and the value `n`.
struct Game {
    engine: Arc<dyn Engine>,
    files: Arc<SegmentFiles>,
    shards: BTreeMap<ShardId, Shard>,
    players: Vec<String>,
    commands: Vec<Vec<u8>>,
    _dir: TempDir,
}

impl Game {
    /// Returns a game in which both parts are open.
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("directory");
        let files = Arc::new(SegmentFiles::new(dir.path()).expect("directory"));
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::default());
        let mut game =
            Self { engine, files, shards: BTreeMap::new(), players: players(), commands: Vec::new(), _dir: dir };
        game.open(FIRST);
        for part in [PERSONAL, PLAIN] {
            assert_eq!(game.everywhere(part, &Step::Open(Open { has_players: part == PERSONAL })), None);
        }
        game
    }

    fn open(&mut self, id: ShardId) {
        let shard = Shard::open(self.engine.clone(), self.files.clone(), keyspace(id), id, GameId(1), TokenRange::FULL);
        self.shards.insert(id, shard.expect("opens"));
    }

    fn owner(&mut self, token: Token) -> &mut Shard {
        self.shards.values_mut().find(|shard| shard.range().contains(token)).expect("the shards cover the ring")
    }

    /// Applies a command in the shard of `token`, and returns the reason if it is rejected.
    fn apply(&mut self, token: Token, body: impl FnOnce(TokenRange) -> Body) -> Option<Reason> {
        let shard = self.owner(token);
        let body = Some(body(shard.range()));
        let command = Command { version: FORMAT_VERSION, hlc: Hlc::from_millis(1_000).0, body }.encode_to_vec();
        let index = shard.applied() + 1;
        let outcome = shard.apply(index, &[&command]).expect("applies").remove(0);
        self.commands.push(command);
        match outcome.result {
            Some(outcome::Result::Rejected(rejection)) => Some(rejection.reason()),
            _ => None,
        }
    }

    fn everywhere(&mut self, part: u64, step: &Step) -> Option<Reason> {
        let mut rejection = None;
        for start in Vec::from_iter(self.shards.values().map(|shard| shard.range().start)) {
            let step = Some(step.clone());
            rejection = rejection.or(self.apply(Token(start), |range| {
                Body::ChangeTablePart(ChangeTablePart { range_start: range.start, range_end: range.end, part, step })
            }));
        }
        rejection
    }

    fn store(&mut self, part: u64, batch: u32) -> Option<Reason> {
        let first = batch * BATCH_ROWS;
        let numbers = first..first + BATCH_ROWS;
        let ids = StringArray::from_iter_values(numbers.clone().map(|number| &self.players[number as usize % PLAYERS]));
        let values = Int64Array::from_iter_values(numbers.map(i64::from));
        let columns = [("player", Arc::new(ids) as ArrayRef), ("value", Arc::new(values) as ArrayRef)];
        let rows = RecordBatch::try_from_iter(columns).expect("equal lengths");
        let blocks = encode_blocks(part, first, &rows, (part == PERSONAL).then_some(0)).expect("encodes");
        self.everywhere(part, &Step::Store(Store { blocks }))
    }

    fn seal(&mut self, part: u64) {
        assert_eq!(self.everywhere(part, &Step::Renew(Renew { seals: true })), None);
    }

    fn forget(&mut self, player_id: String) {
        let token = Token::of(&player_id);
        self.apply(token, |range| Body::ForgetPlayer(ForgetPlayer { range: Some(range.into()), player_id }));
    }

    /// Splits a shard at `start`. The batch `during` is stored between the copy and the split command.
    fn split(&mut self, start: Token, during: Option<u32>) {
        let child = ShardId(FIRST.0 + self.shards.len() as u64);
        let is_boundary = self.owner(start).range().start == start.0;
        if let Some(batch) = during {
            while !is_boundary && self.owner(start).advance_copy(child, start, 1 << 10).expect("copies") {}
            self.store_both(batch);
        }
        if !is_boundary {
            let split = |range: TokenRange| Split { shard: child.0, start: start.0, end: range.end, nodes: vec![1] };
            assert_eq!(self.apply(start, |range| Body::Split(split(range))), None);
            self.open(child);
        }
    }

    fn store_both(&mut self, batch: u32) {
        assert_eq!([self.store(PERSONAL, batch), self.store(PLAIN, batch)], [None, None]);
    }

    fn views(&self) -> Vec<View> {
        let open = |id: &ShardId| View::open(self.engine.snapshot(), keyspace(*id), self.files.clone());
        self.shards.keys().map(|id| open(id).expect("opens").expect("has a state")).collect()
    }

    /// Returns the numbers of a part's rows in order, and checks each row.
    fn rows(&self, part: u64, deleted: &RowSet) -> Vec<u32> {
        let fields = [("player", DataType::Utf8), ("value", DataType::Int64), ("id", DataType::Int64)];
        let schema = Arc::new(Schema::new(fields.map(|(name, kind)| Field::new(name, kind, true)).to_vec()));
        let mut numbers = Vec::new();
        for view in self.views() {
            let (blocks, next) = view.table_blocks(part, 0).expect("reads");
            assert_eq!(next, None);
            for block in blocks {
                let rows = decode_block(&block, &schema, &[0, 1, 2], 3, deleted).expect("decodes");
                for row in 0..rows.num_rows() {
                    let player = rows.column(0).as_string::<i32>().value(row);
                    let [value, id] = [1, 2].map(|column| rows.column(column).as_primitive::<Int64Type>().value(row));
                    let (part_index, number) = split_row_id(id);
                    assert_eq!((part_index, value), (3, i64::from(number)));
                    assert_eq!(player, self.players[number as usize % PLAYERS]);
                    assert!(part == PLAIN || view.range().contains(Token::of(player)));
                    numbers.push(number);
                }
            }
        }
        numbers.sort_unstable();
        numbers
    }
}

#[derive(Clone, Debug)]
enum Operation {
    /// Stores a batch, possibly again.
    Store(u32),
    Forget(usize),
    /// Splits at a player's token or at the start of a bucket, and may store a batch meanwhile.
    SplitAtPlayer(usize, Option<u32>),
    SplitAtBucket(u8, Option<u32>),
    Seal,
}

fn operation() -> impl Strategy<Value = Operation> {
    let during = || proptest::option::of(0..6u32);
    prop_oneof![
        6 => (0..6u32).prop_map(Operation::Store),
        3 => (0..PLAYERS).prop_map(Operation::Forget),
        3 => (0..PLAYERS, during()).prop_map(|(player, batch)| Operation::SplitAtPlayer(player, batch)),
        2 => (any::<u8>(), during()).prop_map(|(bucket, batch)| Operation::SplitAtBucket(bucket, batch)),
        1 => Just(Operation::Seal),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn the_shards_hold_each_stored_row_once_unless_its_player_is_erased(
        operations in proptest::collection::vec(operation(), 1..20),
    ) {
        let mut game = Game::new();
        let mut stored = BTreeSet::<u32>::new();
        let mut erased = BTreeSet::<usize>::new();
        let mut is_sealed = false;
        for operation in operations {
            let batch = match operation {
                Operation::Store(batch) => {
                    game.store_both(batch);
                    Some(batch)
                }
                Operation::Forget(player) => {
                    game.forget(game.players[player].clone());
                    erased.insert(player);
                    None
                }
                Operation::SplitAtPlayer(player, batch) => {
                    game.split(Token::of(&game.players[player]), batch);
                    batch
                }
                Operation::SplitAtBucket(bucket, batch) => {
                    game.split(Token(u64::from(bucket) << 56), batch);
                    batch
                }
                Operation::Seal => {
                    game.seal(PERSONAL);
                    game.seal(PLAIN);
                    is_sealed = true;
                    None
                }
            };
            if let Some(batch) = batch.filter(|_| !is_sealed) {
                stored.extend(batch * BATCH_ROWS..(batch + 1) * BATCH_ROWS);
            }

            let mut expected: Vec<u32> = stored.iter().copied().collect();
            prop_assert_eq!(game.rows(PLAIN, &RowSet::default()), expected.clone());
            expected.retain(|number| !erased.contains(&(*number as usize % PLAYERS)));
            prop_assert_eq!(game.rows(PERSONAL, &RowSet::default()), expected);
            for view in game.views() {
                prop_assert_eq!(view.has_sealed_parts(&[PERSONAL, PLAIN]).expect("reads"), is_sealed);
            }
        }
    }
}

#[test]
fn deleted_rows_are_not_read() {
    let mut game = Game::new();
    game.store_both(0);
    let mut deleted = RowSet::default();
    assert_eq!([1, 6, 1].map(|number| deleted.insert(number)), [true, true, false]);
    let deleted = RowSet::decode(&deleted.encode()).expect("decodes");
    for part in [PERSONAL, PLAIN] {
        assert_eq!(game.rows(part, &deleted), [0, 2, 3, 4, 5, 7]);
    }
}

#[test]
fn a_part_is_collected_only_if_it_has_not_been_renewed() {
    let mut game = Game::new();
    game.store_both(0);
    let collect = |game: &Game| {
        let renewed_hlc = game.views()[0].table_parts().expect("reads")[0].renewed_hlc;
        Step::Collect(Collect { renewed_hlc })
    };
    let outdated = collect(&game);
    game.seal(PERSONAL);
    assert_eq!(game.everywhere(PERSONAL, &outdated), None);
    assert_eq!(game.rows(PERSONAL, &RowSet::default()).len(), 8);

    let current = collect(&game);
    assert_eq!(game.everywhere(PERSONAL, &current), None);
    assert_eq!([PERSONAL, PLAIN].map(|part| game.rows(part, &RowSet::default()).len()), [0, 8]);
    assert_eq!(game.everywhere(PERSONAL, &Step::Renew(Renew { seals: true })), Some(Reason::PreconditionFailed));
}

#[test]
fn too_many_erasures_abort_an_open_part() {
    let mut game = Game::new();
    (0..ERASURES_DURING_LOAD_MAX).for_each(|number| game.forget(format!("e{number}")));
    game.store_both(0);
    game.forget("one more".to_owned());
    assert_eq!([game.store(PERSONAL, 1), game.store(PLAIN, 1)], [Some(Reason::PreconditionFailed), None]);
    assert!(game.rows(PERSONAL, &RowSet::default()).is_empty());
}

#[test]
fn table_commands_and_rows_match_their_golden_bytes() {
    let mut game = Game::new();
    game.store_both(0);
    game.seal(PLAIN);
    game.forget(game.players[0].clone());
    assert_eq!(game.everywhere(PLAIN, &Step::Collect(Collect { renewed_hlc: 1 })), None);

    let inspector = Inspector::open(game.engine.clone(), [keyspace(FIRST)]).expect("opens");
    let mut findings = Vec::new();
    inspector.check(&game.files, &mut |finding| findings.push(finding)).expect("checks");
    assert!(findings.is_empty(), "{findings:?}");

    let mut lines: Vec<String> = game.commands.iter().map(hex::encode).collect();
    for (family, key, value) in formats::rows(game.engine.as_ref()) {
        lines.extend((family == Family::Producers).then(|| format!("{} {}", hex::encode(key), hex::encode(value))));
    }
    expect_lines("large_tables.txt", &lines);
}
