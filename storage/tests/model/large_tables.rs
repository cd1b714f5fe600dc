//! Each row of a large table is in exactly one shard, across repeated commands, splits and erasures.

use std::{collections::BTreeSet, sync::Arc};

use arrow::{
    array::{ArrayRef, AsArray, Int64Array, RecordBatch, StringArray},
    datatypes::{DataType, Field, Int64Type, Schema},
};
use galoo_harness::tier;
use galoo_proto::{
    Token, TokenRange,
    command::{command::Body, rejection::Reason},
    large_table::{
        ChangeTablePart, ERASURES_DURING_LOAD_MAX,
        change_table_part::{Collect, Open, Renew, Step, Store},
    },
};
use galoo_storage::{
    engine::Family,
    large_table::{RowSet, decode_block, encode_blocks, split_row_id},
};
use proptest::prelude::*;

use super::{
    features::{Feature, run_alone},
    formats::{self, expect_lines},
    game::Game,
};

/// The part with a player column, and the one without.
const PERSONAL: u64 = 7;
const PLAIN: u64 = 8;
const PLAYERS: usize = 12;
const BATCH_ROWS: u32 = 8;

fn command(part: u64, step: Step, range: TokenRange) -> Body {
    Body::ChangeTablePart(ChangeTablePart { range_start: range.start, range_end: range.end, part, step: Some(step) })
}

fn everywhere(game: &mut Game, part: u64, step: &Step) -> Option<Reason> {
    game.apply_everywhere(|range| command(part, step.clone(), range))
}

fn seal(game: &mut Game, part: u64) {
    assert_eq!(everywhere(game, part, &Step::Renew(Renew { seals: true })), None);
}

#[derive(Clone, Debug)]
pub enum TableStep {
    /// Stores a batch, possibly again.
    Store(u32),
    Seal,
}

/// Two parts. The row with the number `n` has the player `n % PLAYERS` and the value `n`.
#[derive(Default)]
pub struct Tables {
    players: Vec<String>,
    stored: BTreeSet<u32>,
    erased: BTreeSet<usize>,
    is_sealed: bool,
}

impl Tables {
    /// Opens both parts. The players are in only two buckets, so that splits divide blocks.
    fn open(game: &mut Game, id: fn(u32) -> String) -> Self {
        for part in [PERSONAL, PLAIN] {
            assert_eq!(everywhere(game, part, &Step::Open(Open { has_players: part == PERSONAL })), None);
        }
        let players = (0..).map(id).filter(|id| matches!(Token::of(id).0 >> 56, 40 | 41));
        Self { players: players.take(PLAYERS).collect(), ..Self::default() }
    }

    /// Returns the id in a row. An erasure does not reach the plain part, so that has the long ids in capitals, where
    /// the model does not find them.
    fn id_in(&self, part: u64, number: u32) -> String {
        let id = &self.players[number as usize % PLAYERS];
        if part == PLAIN && id.len() > 5 { id.to_uppercase() } else { id.clone() }
    }

    fn store(&self, game: &mut Game, part: u64, batch: u32) -> Option<Reason> {
        let first = batch * BATCH_ROWS;
        let numbers = first..first + BATCH_ROWS;
        let ids = StringArray::from_iter_values(numbers.clone().map(|number| self.id_in(part, number)));
        let values = Int64Array::from_iter_values(numbers.map(i64::from));
        let columns = [("player", Arc::new(ids) as ArrayRef), ("value", Arc::new(values) as ArrayRef)];
        let rows = RecordBatch::try_from_iter(columns).expect("equal lengths");
        let blocks = encode_blocks(part, first, &rows, (part == PERSONAL).then_some(0)).expect("encodes");
        everywhere(game, part, &Step::Store(Store { blocks }))
    }

    fn store_both(&self, game: &mut Game, batch: u32) {
        assert_eq!([self.store(game, PERSONAL, batch), self.store(game, PLAIN, batch)], [None, None]);
    }

    /// Returns the numbers of a part's rows in order, and checks each row.
    fn rows(&self, game: &Game, part: u64, deleted: &RowSet) -> Vec<u32> {
        let fields = [("player", DataType::Utf8), ("value", DataType::Int64), ("id", DataType::Int64)];
        let schema = Arc::new(Schema::new(fields.map(|(name, kind)| Field::new(name, kind, true)).to_vec()));
        let mut numbers = Vec::new();
        for view in game.views() {
            let (blocks, next) = view.table_blocks(part, 0).expect("reads");
            assert_eq!(next, None);
            for block in blocks {
                let rows = decode_block(&block, &schema, &[0, 1, 2], 3, deleted).expect("decodes");
                for row in 0..rows.num_rows() {
                    let player = rows.column(0).as_string::<i32>().value(row);
                    let [value, id] = [1, 2].map(|column| rows.column(column).as_primitive::<Int64Type>().value(row));
                    let (part_index, number) = split_row_id(id);
                    assert_eq!((part_index, value), (3, i64::from(number)));
                    assert_eq!(player, self.id_in(part, number));
                    assert!(part == PLAIN || view.range().contains(Token::of(player)));
                    numbers.push(number);
                }
            }
        }
        numbers.sort_unstable();
        numbers
    }
}

impl Feature for Tables {
    type Step = TableStep;

    fn new(game: &mut Game) -> Self {
        Self::open(game, |number| format!("owner{number}x"))
    }

    fn step() -> BoxedStrategy<TableStep> {
        prop_oneof![8 => (0..8u32).prop_map(TableStep::Store), 1 => Just(TableStep::Seal)].boxed()
    }

    fn run(&mut self, game: &mut Game, step: TableStep) {
        match step {
            TableStep::Store(batch) => {
                self.store_both(game, batch);
                if !self.is_sealed {
                    self.stored.extend(batch * BATCH_ROWS..(batch + 1) * BATCH_ROWS);
                }
            }
            TableStep::Seal => {
                seal(game, PERSONAL);
                seal(game, PLAIN);
                self.is_sealed = true;
            }
        }
    }

    fn fill(&mut self, game: &mut Game) {
        (0..2).for_each(|batch| self.run(game, TableStep::Store(batch)));
    }

    fn players(&self) -> Vec<String> {
        self.players.clone()
    }

    fn split_points(&self) -> Vec<Token> {
        let buckets = [20, 40, 41, 42, 128, 200, 255].map(|bucket| Token(bucket << 56));
        self.players.iter().map(|player| Token::of(player)).chain(buckets).collect()
    }

    fn forget(&mut self, game: &mut Game, player: usize) -> Vec<String> {
        game.forget(&self.players[player]);
        self.erased.insert(player);
        vec![self.players[player].clone()]
    }

    fn check(&mut self, game: &Game) {
        let mut expected: Vec<u32> = self.stored.iter().copied().collect();
        assert_eq!(self.rows(game, PLAIN, &RowSet::default()), expected);
        expected.retain(|number| !self.erased.contains(&(*number as usize % PLAYERS)));
        assert_eq!(self.rows(game, PERSONAL, &RowSet::default()), expected);
        for view in game.views() {
            assert_eq!(view.has_sealed_parts(&[PERSONAL, PLAIN]).expect("reads"), self.is_sealed);
        }
    }

    fn finish(&mut self, game: &mut Game) {
        for view in game.views() {
            for part in view.table_parts().expect("reads") {
                let collect = Step::Collect(Collect { renewed_hlc: part.renewed_hlc });
                game.apply(view.shard(), command(part.id, collect, view.range()));
            }
        }
    }
}

#[test]
fn the_shards_hold_each_stored_row_once_unless_its_player_is_erased() {
    run_alone::<Tables>(tier::pick(48, 1_000), 28);
}

/// Returns a game in which both parts are open.
fn opened() -> (Game, Tables) {
    let mut game = Game::new();
    let tables = Tables::open(&mut game, |number| format!("p{number}"));
    (game, tables)
}

#[test]
fn deleted_rows_are_not_read() {
    let (mut game, tables) = opened();
    tables.store_both(&mut game, 0);
    let mut deleted = RowSet::default();
    assert_eq!([1, 6, 1].map(|number| deleted.insert(number)), [true, true, false]);
    let deleted = RowSet::decode(&deleted.encode()).expect("decodes");
    for part in [PERSONAL, PLAIN] {
        assert_eq!(tables.rows(&game, part, &deleted), [0, 2, 3, 4, 5, 7]);
    }
}

#[test]
fn a_part_is_collected_only_if_it_has_not_been_renewed() {
    let (mut game, tables) = opened();
    tables.store_both(&mut game, 0);
    let collect = |game: &Game| {
        let renewed_hlc = game.views()[0].table_parts().expect("reads")[0].renewed_hlc;
        Step::Collect(Collect { renewed_hlc })
    };
    let outdated = collect(&game);
    seal(&mut game, PERSONAL);
    assert_eq!(everywhere(&mut game, PERSONAL, &outdated), None);
    assert_eq!(tables.rows(&game, PERSONAL, &RowSet::default()).len(), 8);

    let current = collect(&game);
    assert_eq!(everywhere(&mut game, PERSONAL, &current), None);
    assert_eq!([PERSONAL, PLAIN].map(|part| tables.rows(&game, part, &RowSet::default()).len()), [0, 8]);
    assert_eq!(everywhere(&mut game, PERSONAL, &Step::Renew(Renew { seals: true })), Some(Reason::PreconditionFailed));
}

#[test]
fn too_many_erasures_abort_an_open_part() {
    let (mut game, tables) = opened();
    (0..ERASURES_DURING_LOAD_MAX).for_each(|number| assert!(game.forget(&format!("e{number}"))));
    tables.store_both(&mut game, 0);
    game.forget("one more");
    assert_eq!(
        [tables.store(&mut game, PERSONAL, 1), tables.store(&mut game, PLAIN, 1)],
        [Some(Reason::PreconditionFailed), None]
    );
    assert!(tables.rows(&game, PERSONAL, &RowSet::default()).is_empty());
}

#[test]
fn table_commands_and_rows_match_their_golden_bytes() {
    let (mut game, tables) = opened();
    tables.store_both(&mut game, 0);
    seal(&mut game, PLAIN);
    game.forget(&tables.players[0]);
    assert_eq!(everywhere(&mut game, PLAIN, &Step::Collect(Collect { renewed_hlc: 1 })), None);

    game.inspect();

    let mut lines: Vec<String> = game.commands().iter().map(hex::encode).collect();
    for (family, key, value) in formats::rows(game.engine()) {
        lines.extend((family == Family::Producers).then(|| format!("{} {}", hex::encode(key), hex::encode(value))));
    }
    expect_lines("large_tables.txt", &lines);
}
