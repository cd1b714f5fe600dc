//! Compares the scan of player state through the column cache with the scan of single rows.

use std::{sync::atomic::AtomicBool, thread};

use arrow::{
    array::{ArrayRef, AsArray, RecordBatch},
    datatypes::{DataType, Field, Schema},
};
use galoo_proto::{
    Token,
    command::{Committed, Lock, MoveGcTime, PrepareTransaction, ResolveTransaction, TransactionId, TransactionPart},
    value::{PlayerWrite, ValueKind},
};
use galoo_storage::{
    engine::cached::CachedEngine,
    view::{Ids, ROW_SECTIONS, RowCells, RowColumn, ValueBuilder},
};

use super::*;

/// Enough for blocks whose rows are read again one bucket at a time.
const PLAYERS: usize = 400;
const CELLS: [(&str, &str); 3] = [("a", "gold"), ("b", "name"), ("b", "z")];

/// An id, and the text of each cell.
type Row = Vec<Option<String>>;

/// Wraps an engine with a cache of columns, and with no space for single rows.
pub(super) fn cached(engine: Arc<dyn Engine>, bytes_max: usize) -> Arc<dyn Engine> {
    Arc::new(CachedEngine::new(engine, 0, 0).with_columns(bytes_max))
}

fn plain_rows(view: &View) -> Vec<RowCells> {
    let rows = view.state_rows(None, None, 1).expect("opens").flat_map(|page| page.expect("reads"));
    rows.filter(|row| !row.cells.is_empty()).collect()
}

fn column_rows(view: &View, ids: &Ids, cells: &[(&str, &str)]) -> Vec<Row> {
    let column = |(family, qualifier): &(&str, &str)| RowColumn::Cell {
        family: (*family).to_owned(),
        qualifier: (*qualifier).to_owned(),
        kind: ValueKind::String,
    };
    let columns: Vec<_> = [RowColumn::Id].into_iter().chain(cells.iter().map(column)).collect();
    let schema = Arc::new(Schema::new(vec![Field::new("text", DataType::Utf8View, true); columns.len()]));
    let rows = |batch: RecordBatch| {
        let row = |row| batch.columns().iter().map(move |column| column.slice(row, 1));
        let text = |value: ArrayRef| value.as_string_view().iter().next().flatten().map(str::to_owned);
        (0..batch.num_rows()).map(|number| row(number).map(text).collect()).collect::<Vec<Row>>()
    };
    let parts = [0..5, 5..ROW_SECTIONS].into_iter();
    let batches = parts.flat_map(|sections| view.row_columns(ids, &columns, &schema, sections));
    batches.flat_map(|batch| rows(batch.expect("reads"))).collect()
}

fn check(view: &View, ids: &Ids, cells: &[(&str, &str)]) {
    let expected = |row: RowCells| -> Row {
        let text = |name: &(&str, &str)| {
            let cell = row.cells.iter().find(|cell| (cell.family.as_str(), cell.qualifier.as_str()) == *name)?;
            let mut text = ValueBuilder::new(ValueKind::String, 1);
            text.append(cell.value.as_ref()?.kind.as_ref());
            text.finish().as_string_view().iter().next().flatten().map(str::to_owned)
        };
        [Some(row.player.clone())].into_iter().chain(cells.iter().map(text)).collect()
    };
    let expected: Vec<Row> =
        plain_rows(view).into_iter().filter(|row| ids.contains(&row.player)).map(expected).collect();
    let found = column_rows(view, ids, cells);
    let difference = found.iter().zip(&expected).find(|(found, expected)| found != expected);
    assert_eq!((found.len(), difference), (expected.len(), None), "{ids:?} {cells:?}");
}

/// Checks the ids and the cell with the lowest name, which rarely changes between two checks.
pub(super) fn check_first_cell(view: &View) {
    let rows = plain_rows(view);
    let names = rows.iter().flat_map(|row| &row.cells).map(|cell| (cell.family.as_str(), cell.qualifier.as_str()));
    check(view, &Ids::All, names.min().as_slice());
}

fn player_id(player: usize) -> String {
    format!("{}{player}", if player.is_multiple_of(5) { "guild:" } else { "p" })
}

fn write(player: usize, cell: usize, change: Change, ttl_ms: Option<u64>) -> MutatePlayer {
    let (family, qualifier) = if matches!(change, Change::DeleteRow(_)) { ("", "") } else { CELLS[cell] };
    let (family, qualifier) = (family.to_owned(), qualifier.to_owned());
    let mutations = vec![Mutation { family, qualifier, change: Some(change), ttl_ms, ..Mutation::default() }];
    let range = Some(TokenRange::FULL.into());
    MutatePlayer { range, player_id: player_id(player), mutations, ..MutatePlayer::default() }
}

fn filled(dir: &Path, cache_bytes: usize) -> World {
    let mut world = World::new(dir, cached(Arc::new(MemoryEngine::default()), cache_bytes), None);
    for player in 0..PLAYERS {
        world.apply(Body::Mutate(write(player, player % 2, Change::Put(int(0)), None)));
    }
    world
}

#[derive(Clone, Debug)]
enum Step {
    Write {
        player: usize,
        cell: usize,
        change: Change,
        ttl_ms: Option<u64>,
    },
    Forget(usize),
    /// Drops the expired cells.
    Compact,
    /// Opens a view that is scanned after later steps.
    Look,
    /// Scans a view with a transaction's write, which is then aborted.
    Preview(usize),
    Scan {
        is_of_old_view: bool,
        later_ms: u64,
        ids: Ids,
        cells: Vec<(&'static str, &'static str)>,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let null = i32::from(Null::Null);
    let player = || prop_oneof![0..4_usize, PLAYERS..PLAYERS + 3];
    let change = prop_oneof![
        (0..9_i64).prop_map(|value| Change::Put(int(value))),
        "[a-z]{0,20}".prop_map(|text| Change::Put(Value { kind: Some(Kind::String(text)) })),
        Just(Change::Delete(null)),
        Just(Change::DeleteRow(null)),
    ];
    let ids = prop_oneof![3 => Just(Ids::All), 1 => Just(Ids::Without(vec!["guild:".into()]))];
    let cells = prop_oneof![Just(CELLS.to_vec()), prop::sample::subsequence(CELLS.to_vec(), 0..3)];
    prop_oneof![
        8 => (player(), 0..CELLS.len(), change, prop::option::of(1..6_u64))
            .prop_map(|(player, cell, change, ttl_ms)| Step::Write { player, cell, change, ttl_ms }),
        1 => player().prop_map(Step::Forget),
        1 => Just(Step::Compact),
        2 => Just(Step::Look),
        1 => player().prop_map(Step::Preview),
        8 => (any::<bool>(), prop_oneof![Just(0), 0..6_u64], ids, cells)
            .prop_map(|(is_of_old_view, later_ms, ids, cells)| Step::Scan { is_of_old_view, later_ms, ids, cells }),
    ]
}

fn preview(world: &mut World, player: usize) {
    let range = Some(TokenRange::FULL.into());
    let id = Some(TransactionId { started: world.log.len() as u64, ..TransactionId::default() });
    let lock = Some(Lock { id, home: Token::of("home").0, ..Lock::default() });
    let MutatePlayer { player_id, mutations, .. } = write(player, 0, Change::Put(int(77)), None);
    let writes = vec![PlayerWrite { player_id, mutations, ..PlayerWrite::default() }];
    let part = Some(TransactionPart { writes, players: vec![0], ..TransactionPart::default() });
    let outcome = world.apply(Body::PrepareTransaction(PrepareTransaction { range, lock, part }));
    assert!(matches!(outcome.result, Some(outcome::Result::Prepared(_))), "{outcome:?}");

    let committed = Some(Committed { version: world.shard.hlc().0 + 1, ..Default::default() });
    let (view, _) = world.view().with_resolved(&[ResolveTransaction { range, id, committed }]).expect("reads");
    assert!(column_rows(&view, &Ids::All, &CELLS).iter().any(|row| row[1].as_deref() == Some("77")));
    check(&view, &Ids::All, &CELLS);
    check(&world.view(), &Ids::All, &CELLS);
    world.apply(Body::ResolveTransaction(ResolveTransaction { range, id, committed: None }));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier::pick(30, 2_000)))]

    /// The smaller cache holds the stamps of the shard and only a few blocks.
    #[test]
    fn cached_columns_equal_the_rows_of_each_view(
        steps in prop::collection::vec(step(), 10..40),
        cache_bytes in prop_oneof![3 => Just(8 << 20), 1 => Just(530 << 10)],
    ) {
        let dir = tempfile::tempdir().expect("directory");
        let mut world = filled(dir.path(), cache_bytes);
        let mut old_view = world.view();
        for step in steps {
            match step {
                Step::Write { player, cell, change, ttl_ms } => {
                    world.apply(Body::Mutate(write(player, cell, change, ttl_ms)));
                }
                Step::Forget(player) => {
                    let (range, player_id) = (Some(TokenRange::FULL.into()), player_id(player));
                    world.apply(Body::ForgetPlayer(ForgetPlayer { range, player_id, ..Default::default() }));
                }
                Step::Compact => {
                    world.apply(Body::MoveGcTime(MoveGcTime { to: world.shard.hlc().0 }));
                    old_view = world.view();
                    world.flush();
                    world.shard.persisted().expect("reads");
                    world.engine.compact(Family::Cells, None).expect("compacts");
                }
                Step::Look => old_view = world.view(),
                Step::Preview(player) => preview(&mut world, player),
                Step::Scan { is_of_old_view, later_ms, ids, cells } => {
                    let view = if is_of_old_view { old_view.clone() } else { world.view() };
                    let now = Hlc::from_millis(view.hlc().millis() + later_ms);
                    check(&view.at(now), &ids, &cells);
                }
            }
        }
        prop_assert!(world.engine.load().expect("reads").column_cache_bytes <= cache_bytes as u64);
    }
}

#[test]
fn scans_beside_writes_see_their_own_snapshots() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = filled(dir.path(), 8 << 20);
    let (engine, files) = (world.engine.clone(), world.files.clone());
    let is_done = AtomicBool::new(false);
    let scan = || {
        for _ in 0..tier::pick(50, 2_000) {
            let view = View::open(engine.snapshot(), KEYSPACE, files.clone()).expect("opens").expect("exists");
            check(&view, &Ids::All, &CELLS[..1]);
        }
    };
    thread::scope(|scope| {
        scope.spawn(|| {
            for player in (0..20).cycle().take_while(|_| !is_done.load(Ordering::Relaxed)) {
                world.apply(Body::Mutate(write(2 * player, 0, Change::Increment(1), None)));
            }
        });
        let results = [scope.spawn(scan), scope.spawn(scan)].map(thread::ScopedJoinHandle::join);
        is_done.store(true, Ordering::Relaxed);
        assert!(results.iter().all(Result::is_ok));
    });
    assert!(engine.load().expect("reads").column_cache_bytes > 512 << 10, "no block was cached");
}
