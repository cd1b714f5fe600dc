//! The size limit of a player's row, and the compaction of rows with many deleted cells.

use std::ops::Range;

use galoo_proto::{
    command::{MoveGcTime, rejection::Reason},
    index::{self, Index, Indexes},
    limits::{CELL_BYTES_MAX, CELLS_READ_BYTES_MAX, ROW_BYTES_MAX},
    value::{ListAppend, Precondition, precondition::Test},
};
use galoo_storage::{
    engine::Family,
    index::{maintenance::Planner, query as index_query},
    view::SparseRanges,
};

use super::{state::dead_rows, *};

/// A row has a byte limit, so that one command can delete it. A mutation that shrinks the row is never rejected.
#[test]
fn a_write_beyond_the_row_size_limit_is_rejected() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let mut apply = |qualifier: &str, change| {
        let (family, qualifier) = (if qualifier.is_empty() { "" } else { "s" }.to_owned(), qualifier.to_owned());
        let mutations = vec![Mutation { family, qualifier, change: Some(change), ..Mutation::default() }];
        let (range, player_id) = (Some(TokenRange::FULL.into()), "p0".to_owned());
        match world.apply(Body::Mutate(MutatePlayer { range, player_id, mutations, ..MutatePlayer::default() })).result
        {
            Some(outcome::Result::Mutated(_)) => None,
            Some(outcome::Result::Rejected(rejection)) => Some((rejection.reason(), rejection.limit)),
            other => panic!("{other:?}"),
        }
    };
    let text = |bytes: usize| Change::Put(Value { kind: Some(Kind::String("x".repeat(bytes))) });
    let element = |bytes: usize| {
        let value = Some(Value { kind: Some(Kind::String("x".repeat(bytes))) });
        ListAppend { value, elements_max: 0 }
    };
    // Keys and timestamps also count, so the last cell exceeds the limit.
    let refused = Some((Reason::RowTooLarge, ROW_BYTES_MAX));
    let full = usize::try_from(ROW_BYTES_MAX).expect("small") / CELL_BYTES_MAX;
    for position in 0..full {
        assert_eq!(
            apply(&position.to_string(), text(CELL_BYTES_MAX)),
            refused.filter(|_| position + 1 == full),
            "{position}"
        );
    }
    assert_eq!(apply("more", text(CELL_BYTES_MAX / 2)), None);
    assert_eq!(apply("more", text(CELL_BYTES_MAX)), refused);
    assert_eq!(apply("more", text(1)), None);
    let null = i32::from(Null::Null);
    assert_eq!(apply("0", Change::Delete(null)), None);
    assert_eq!(apply("more", text(CELL_BYTES_MAX)), None);
    assert_eq!(apply("", Change::DeleteRow(null)), None);
    assert_eq!(apply("list", Change::Append(element(60 << 10))), None);
    assert_eq!(apply("list", Change::Append(element(60 << 10))), Some((Reason::CellConflict, 0)), "a list is small");
    assert_eq!(apply("more", text(CELL_BYTES_MAX)), None);
    assert_eq!(world.view().cells("p0", &Selection::Row.into()).expect("reads").len(), 2);
    // Each value is within its limit, but together they exceed the response limit.
    let again = |_| Mutation {
        family: "s".to_owned(),
        qualifier: "list".to_owned(),
        change: Some(Change::SetAdd(int(1))),
        ..Mutation::default()
    };
    let outcome = world.apply(Body::Mutate(MutatePlayer {
        range: Some(TokenRange::FULL.into()),
        player_id: "p0".to_owned(),
        mutations: (0..100).map(again).collect(),
        ..MutatePlayer::default()
    }));
    match outcome.result {
        Some(outcome::Result::Rejected(rejection)) => assert_eq!(rejection.limit, CELLS_READ_BYTES_MAX as u64),
        other => panic!("{other:?}"),
    }
}

/// Before format 13, a deleted cell keeps a row. A read reports many dead ones as a sparse range, and compacting that
/// range removes them.
#[test]
fn a_row_with_many_deleted_cells_is_swept() {
    let dir = tempfile::tempdir().expect("directory");
    let engine = RocksEngine::open(&dir.path().join("rocks"), &rocks::Options::default()).expect("opens");
    let mut world = World::new(dir.path(), Arc::new(engine), None);
    let mut apply = |change: &dyn Fn(usize) -> Mutation, count: usize| {
        let mutations = (0..count).map(change).collect();
        let (range, player_id) = (Some(TokenRange::FULL.into()), "p0".to_owned());
        let mutate = MutatePlayer { range, player_id, mutations, ..MutatePlayer::default() };
        world.apply_in_format(12, Body::Mutate(mutate));
    };
    let cell = |position: usize, change| Mutation {
        family: "s".to_owned(),
        qualifier: position.to_string(),
        change: Some(change),
        ..Mutation::default()
    };
    apply(&|position| cell(position, Change::Put(int(1))), 1_200);
    apply(&|position| cell(position, Change::Delete(Null::Null.into())), 1_100);
    let read = |world: &World, sparse: &Arc<SparseRanges>| {
        let view = world.view().with_sparse(sparse.clone());
        assert_eq!(view.cells("p0", &Selection::Row.into()).expect("reads").len(), 100);
    };
    let sparse = Arc::<SparseRanges>::default();
    read(&world, &sparse);
    assert_eq!(sparse.take(), None, "the history is kept");
    let to = Hlc::from_millis(1_001).0;
    world.apply(Body::MoveGcTime(MoveGcTime { to }));
    world.engine.flush().expect("flushes");
    // A compaction that the flush starts must end before the engine learns the time, or it would drop the rows.
    world.engine.compact(Family::Cells, None).expect("compacts");
    world.shard.persisted().expect("reads");
    read(&world, &sparse);
    read(&world, &sparse);
    let range = sparse.take().expect("said once");
    assert_eq!(sparse.take(), None);
    assert_eq!(dead_rows(world.engine.as_ref(), Family::Cells, to), 1_100);
    world.engine.compact(Family::Cells, Some(&range.start..&range.end)).expect("compacts");
    assert_eq!(dead_rows(world.engine.as_ref(), Family::Cells, to), 0);
    read(&world, &sparse);
    assert_eq!(sparse.take(), None);
}

/// Returns the number of rows and tombstones that RocksDB visits for `work`.
fn visited_keys(work: impl FnOnce()) -> u64 {
    use rocksdb::perf::{PerfContext, PerfMetric};
    let context = PerfContext::default();
    let visits = || -> u64 {
        let metrics = [PerfMetric::InternalKeySkippedCount, PerfMetric::InternalDeleteSkippedCount];
        metrics.into_iter().map(|metric| context.metric(metric)).sum()
    };
    let before = visits();
    work();
    visits() - before
}

/// Returns the keys that are visited to read the head of a queue, and to write under a precondition on its row. `dead`
/// cells precede the head, and maintenance has served the reports of earlier reads.
fn cost_of_queue(dead: usize, has_expired: bool) -> [u64; 2] {
    use galoo_storage::{
        engine::Direction,
        view::{CellQuery, PageBounds},
    };

    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), open_rocks(dir.path()), None);
    world.apply(change_queue(dead..dead + 10, Change::Put(int(1)), None, Vec::new()));
    for first in (0..dead).step_by(500) {
        world.apply(change_queue(first..first + 500, Change::Put(int(1)), has_expired.then_some(1), Vec::new()));
        if !has_expired {
            world.apply(change_queue(first..first + 500, Change::Delete(Null::Null.into()), None, Vec::new()));
        }
    }
    world.apply(change_queue(dead..dead + 1, Change::Put(int(2)), None, Vec::new()));

    let sparse = Arc::<SparseRanges>::default();
    let page = PageBounds { after: None, direction: Direction::Forward, cells_max: 1, bytes_max: usize::MAX };
    let head = |world: &World, as_of| {
        let query = CellQuery { selection: Selection::Family("queue"), as_of, versions: 1 };
        world.view().with_sparse(sparse.clone()).cell_page("p0", &query, &page).expect("reads").0.remove(0).qualifier
    };
    head(&world, None);
    if let Some((_, player)) = sparse.take_expired() {
        for command in world.view().retirements(&player).expect("reads") {
            world.apply(Body::RetireCells(command));
        }
        head(&world, None);
    }
    compact_reported_ranges(&world);
    assert_eq!(head(&world, Some(Hlc::from_millis(1_001))), "000000", "the history is kept");

    let read = visited_keys(|| assert_eq!(head(&world, None), format!("{dead:06}")));
    world.apply(change_queue(dead + 10..dead + 11, Change::Put(int(1)), Some(1), Vec::new()));
    [read, visited_keys(|| drop(world.apply(change_queue(dead..dead + 1, Change::Put(int(3)), None, row_exists()))))]
}

#[test]
fn the_cost_of_a_queue_does_not_grow_with_its_dead_cells() {
    for has_expired in [false, true] {
        let [few, many] = [2_000, 20_000].map(|dead| cost_of_queue(dead, has_expired));
        assert!(few == many && few.iter().all(|keys| (1..50).contains(keys)), "{few:?} and {many:?}");
    }
}

/// Changes the cells with `numbers` in the family `queue` of the player `p0`.
fn change_queue(numbers: Range<usize>, change: Change, ttl_ms: Option<u64>, preconditions: Vec<Precondition>) -> Body {
    let cell = |number: usize| Mutation {
        family: "queue".to_owned(),
        qualifier: format!("{number:06}"),
        change: Some(change.clone()),
        ttl_ms,
        ..Mutation::default()
    };
    let range = Some(TokenRange::FULL.into());
    let mutations = numbers.map(cell).collect();
    Body::Mutate(MutatePlayer { range, player_id: "p0".to_owned(), mutations, preconditions, ..Default::default() })
}

fn row_exists() -> Vec<Precondition> {
    vec![Precondition { test: Some(Test::Exists(Null::Null.into())), ..Precondition::default() }]
}

fn compact_reported_ranges(world: &World) {
    while let Some((family, range)) = world.engine.take_sparse_range() {
        world.engine.compact(family, Some(&range.start..&range.end)).expect("compacts");
    }
}

#[test]
fn the_cost_of_an_index_does_not_grow_with_its_dead_entries() {
    let cost = |dead: usize, has_expired: bool| {
        let dir = tempfile::tempdir().expect("directory");
        let mut world = World::new(dir.path(), open_rocks(dir.path()), None);
        let columns = vec![index::Column { family: "queue".to_owned(), ..index::Column::default() }];
        let index = Index { id: 1, name: "by_value".to_owned(), columns, ..Index::default() };
        world.apply(Body::DeclareIndexes(Indexes { indexes: vec![index.clone()], revision: 1 }));
        for first in (0..dead).step_by(500) {
            world.apply(change_queue(first..first + 500, Change::Put(int(1)), has_expired.then_some(1), Vec::new()));
            if !has_expired {
                world.apply(change_queue(first..first + 500, Change::Delete(Null::Null.into()), None, Vec::new()));
            }
        }
        world.apply(change_queue(dead..dead + 10, Change::Put(int(2)), None, Vec::new()));

        // The node's background work removes expired entries, and compacts the ranges that reads have reported.
        for step in Planner::default().plan(&world.view(), usize::MAX).expect("plans").steps {
            world.apply(Body::MaintainIndex(step));
        }
        let selection = index_query::Selection::new(&index, &Default::default()).expect("is valid");
        let head = || selection.locations(&[world.view()], 1).expect("reads").remove(0).qualifier;
        head();
        compact_reported_ranges(&world);
        visited_keys(|| assert_eq!(head(), format!("{dead:06}")))
    };
    for has_expired in [false, true] {
        let [few, many] = [2_000, 20_000].map(|dead| cost(dead, has_expired));
        assert!(few == many && many < 50, "{few} and {many}");
    }
}

#[test]
fn few_writes_recount_a_wide_row_whose_cells_keep_expiring() {
    const CELLS: usize = 20_000;
    const WRITES: usize = 1_000;
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), open_rocks(dir.path()), None);
    for first in (0..CELLS).step_by(500) {
        world.apply(change_queue(first..first + 500, Change::Put(int(1)), None, Vec::new()));
    }
    let visited = visited_keys(|| {
        for _ in 0..WRITES {
            let outcome = world.apply(change_queue(0..1, Change::Put(int(2)), Some(1), row_exists()));
            assert!(matches!(outcome.result, Some(outcome::Result::Mutated(_))), "{outcome:?}");
        }
    });
    assert!(visited < (WRITES * CELLS / 25) as u64, "{visited} keys");
    // Each write adds its cell to the count again, until the next recount.
    assert!(world.view().occupancy("p0").expect("reads").0 < (CELLS + WRITES - 10) as u64);
}

#[test]
fn pages_of_the_past_have_the_deleted_cells_in_both_directions() {
    use galoo_storage::{
        engine::Direction,
        view::{CellQuery, PageBounds},
    };

    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let mut apply = |qualifier: &str, change| {
        let (family, qualifier) = ("s".to_owned(), qualifier.to_owned());
        let mutations = vec![Mutation { family, qualifier, change: Some(change), ..Mutation::default() }];
        let (range, player_id) = (Some(TokenRange::FULL.into()), "p0".to_owned());
        world.apply(Body::Mutate(MutatePlayer { range, player_id, mutations, ..MutatePlayer::default() }));
    };
    // The versions of "c" are too many to be skipped one by one.
    let names = ["a", "b", "c", "c\0", "d"];
    names.into_iter().chain(["c"; 50]).for_each(|name| apply(name, Change::Put(int(1))));
    ["a", "c", "c\0"].into_iter().for_each(|name| apply(name, Change::Delete(Null::Null.into())));

    let query = CellQuery { selection: Selection::Row, as_of: Some(Hlc::from_millis(1_020)), versions: 1 };
    for (direction, cells_max) in
        [Direction::Forward, Direction::Backward].into_iter().flat_map(|to| [(to, 1), (to, 9)])
    {
        let mut found: Vec<String> = Vec::new();
        loop {
            let after = found.last().map(|last| ("s", last.as_str()));
            let page = PageBounds { after, direction, cells_max, bytes_max: usize::MAX };
            let (cells, has_more) = world.view().cell_page("p0", &query, &page).expect("reads");
            found.extend(cells.into_iter().map(|cell| cell.qualifier));
            if !has_more {
                break;
            }
        }
        if direction == Direction::Backward {
            found.reverse();
        }
        assert_eq!(found, names);
    }
}
