//! The size limit of a player's row, and the compaction of rows with many deleted cells.

use galoo_proto::{
    command::{MoveGcTime, rejection::Reason},
    limits::{CELL_BYTES_MAX, CELLS_READ_BYTES_MAX, ROW_BYTES_MAX},
    value::ListAppend,
};
use galoo_storage::{engine::Family, view::SparseRanges};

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

/// A read reports a row with many dead cells as a sparse range, and compacting that range removes them.
#[test]
fn a_row_with_many_deleted_cells_is_swept() {
    let dir = tempfile::tempdir().expect("directory");
    let engine = RocksEngine::open(&dir.path().join("rocks"), &rocks::Options::default()).expect("opens");
    let mut world = World::new(dir.path(), Arc::new(engine), None);
    let mut apply = |change: &dyn Fn(usize) -> Mutation, count: usize| {
        let mutations = (0..count).map(change).collect();
        let (range, player_id) = (Some(TokenRange::FULL.into()), "p0".to_owned());
        world.apply(Body::Mutate(MutatePlayer { range, player_id, mutations, ..MutatePlayer::default() }));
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
