//! Overflow families, and counts of families with many deleted cells.

use galoo_proto::{Token, limits::CELL_BYTES_MAX, overflow::family_of};

use super::*;

fn mutation(family: &str, qualifier: impl ToString, change: Change) -> Mutation {
    Mutation { family: family.to_owned(), qualifier: qualifier.to_string(), change: Some(change), ..Default::default() }
}

fn write(world: &mut World, player: &str, mutations: Vec<Mutation>) {
    let range = Some(TokenRange::FULL.into());
    let mutate = MutatePlayer { range, player_id: player.to_owned(), mutations, ..Default::default() };
    let outcome = world.apply(Body::Mutate(mutate));
    assert!(matches!(outcome.result, Some(outcome::Result::Mutated(_))), "{outcome:?}");
}

fn stored_rows(world: &World, family: Family, range: &std::ops::Range<Vec<u8>>) -> usize {
    let mut rows = world.engine.rows(family, &range.start..&range.end, Direction::Forward).expect("reads");
    let mut count = 0;
    while rows.next().expect("reads").is_some() {
        count += 1;
    }
    count
}

#[test]
fn overflow_cells_follow_the_other_cells_of_their_row() {
    let family = family_of("_galoo.x");
    let row = key::row(KEYSPACE, "p0");
    let expected = [&row[..row.len() - 1], &[2], family.as_bytes(), &[0, 1, b'q', 0, 1]].concat();
    assert_eq!(key::cell(KEYSPACE, "p0", &family, "q"), expected);
}

#[test]
fn overflow_cells_are_outside_the_row_and_its_history() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let family = family_of("_galoo.a");
    for player in ["p0", "p1"] {
        write(&mut world, player, vec![mutation("_galoo.z", "key", Change::Put(int(1)))]);
        write(&mut world, player, vec![mutation(&family, 0, Change::Put(int(1)))]);
    }
    let version = world.view().row_version("p0").expect("reads");
    let large = Value { kind: Some(Kind::Bytes(vec![7; CELL_BYTES_MAX])) };
    write(&mut world, "p0", (0..20).map(|number| mutation(&family, number, Change::Put(large.clone()))).collect());
    write(&mut world, "p0", vec![mutation(&family, 5, Change::Delete(0))]);

    let view = world.view();
    assert!(view.row_version("p0").expect("reads") > version);
    assert!(view.has_overflow("p0").expect("reads") && view.occupancy("p0").expect("reads").0 <= 1);
    assert_eq!(view.cells("p0", &Selection::Cell(&family, "0").into()).expect("reads")[0].value, Some(large));
    assert_eq!(stored_rows(&world, Family::Cells, &key::overflow_cells(KEYSPACE, "p0")), 19);
    assert_eq!(stored_rows(&world, Family::History, &key::player(KEYSPACE, "p0")), 0);

    // Readers of whole rows see one cell of each player.
    assert_eq!(view.cells("p0", &Selection::Row.into()).expect("reads").len(), 1);
    assert_eq!(view.family_page("_galoo.z", Token(0), 10).expect("reads").cells.len(), 2);
    let rows = view.state_rows(None, None, 1).expect("reads").flat_map(|page| page.expect("reads"));
    assert_eq!(rows.map(|row| row.cells.len()).collect::<Vec<_>>(), [1, 1]);
}

#[test]
fn pages_of_overflow_cells_return_each_cell_of_one_player_once() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let families = [family_of("_galoo.a"), family_of("_galoo.b")];
    let mut expected = Vec::new();
    for family in &families {
        for qualifier in ["q", "q\0", "qq"] {
            for player in ["p0", "p1"] {
                let puts = [family.as_str(), "z"].map(|family| mutation(family, qualifier, Change::Put(int(1))));
                write(&mut world, player, puts.into());
            }
            expected.push((family.clone(), qualifier.to_owned()));
        }
    }

    let view = world.view();
    for (bytes_max, page_count) in [(0, 6), (usize::MAX, 1)] {
        let mut pages = Vec::new();
        let mut page = view.overflow_page("p0", None, bytes_max).expect("reads");
        while !page.is_empty() {
            let next = view.overflow_page("p0", page.last(), bytes_max).expect("reads");
            pages.push(std::mem::replace(&mut page, next));
        }
        assert_eq!(pages.len(), page_count);
        assert_eq!(pages.into_iter().flatten().map(|cell| (cell.family, cell.qualifier)).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn deletions_and_erasures_leave_no_overflow_cell() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let family = family_of("_galoo.a");
    let other = family_of("_galoo.b");
    let remaining = |world: &World| stored_rows(world, Family::Cells, &key::overflow_cells(KEYSPACE, "p0"));
    write(&mut world, "p1", vec![mutation(&family, 0, Change::Put(int(1)))]);

    // A small family is deleted cell by cell, and a large one as a range.
    for count in [3, 2_000] {
        let puts: Vec<_> = (0..count).map(|number| mutation(&family, number, Change::Put(int(1)))).collect();
        write(&mut world, "p0", puts.clone());
        let replacement = vec![
            mutation(&other, "kept", Change::Put(int(1))),
            mutation(&family, "deleted", Change::Put(int(1))),
            mutation(&family, "", Change::DeleteFamily(0)),
            mutation(&family, 1, Change::Put(int(2))),
        ];
        write(&mut world, "p0", replacement);
        assert_eq!(remaining(&world), 2);

        write(&mut world, "p0", puts.clone());
        write(&mut world, "p0", vec![mutation("", "", Change::DeleteRow(0))]);
        assert_eq!(remaining(&world), 0);

        write(&mut world, "p0", puts);
        world.apply(Body::ForgetPlayer(ForgetPlayer {
            range: Some(TokenRange::FULL.into()),
            player_id: "p0".to_owned(),
            ..Default::default()
        }));
        assert_eq!(remaining(&world), 0);
    }
    assert!(world.view().has_overflow("p1").expect("reads"));
}

/// The writes of a transaction to one player are merged, so each can repeat a deletion.
#[test]
fn a_repeated_deletion_removes_the_cells_written_since_the_last_one() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let put = |family, qualifier: &str| mutation(family, qualifier, Change::Put(int(1)));
    let (family, row) = (mutation("m", "", Change::DeleteFamily(0)), mutation("", "", Change::DeleteRow(0)));
    let counts = |world: &World| ["m", "z"].map(|family| world.view().count_family("p0", family, 9).expect("reads"));

    write(&mut world, "p0", vec![put("m", "a"), put("m", "b"), put("z", "a")]);
    write(
        &mut world,
        "p0",
        vec![family.clone(), put("m", "a"), put("m", "c"), put("z", "b"), family.clone(), put("m", "d")],
    );
    assert_eq!(counts(&world), [1, 2]);
    write(&mut world, "p0", vec![row.clone(), put("m", "a"), family, put("m", "b"), put("z", "a"), row, put("z", "c")]);
    assert_eq!(counts(&world), [0, 1]);
}

#[test]
fn deleted_cells_neither_fill_a_row_nor_count() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let value = Value { kind: Some(Kind::Bytes(vec![7; 100 << 10])) };
    write(&mut world, "p0", ["a", "z"].map(|family| mutation(family, "q", Change::Put(int(1)))).into());
    for number in 0..200 {
        write(&mut world, "p0", vec![mutation("m", number, Change::Put(value.clone()))]);
        write(&mut world, "p0", vec![mutation("m", number, Change::Delete(0))]);
    }
    assert!(world.view().occupancy("p0").expect("reads").1 < 1 << 20);
    assert_eq!(world.view().count_family("p0", "m", 9).expect("reads"), 0);

    write(&mut world, "p0", ["0", "x", "y"].map(|name| mutation("m", name, Change::Put(int(1)))).into());
    assert_eq!([2, 9].map(|count_max| world.view().count_family("p0", "m", count_max).expect("reads")), [2, 3]);
    let (cells, unread) = world.view().read_ahead("p0", ("m", ""), 2, usize::MAX).expect("reads");
    assert_eq!((cells.len(), unread.as_deref()), (2, Some("y")));

    // The header still counts a cell that has expired.
    write(&mut world, "p0", vec![Mutation { ttl_ms: Some(1), ..mutation("m", "w", Change::Put(int(1))) }]);
    (0..3).for_each(|_| write(&mut world, "p1", vec![mutation("a", "q", Change::Put(int(1)))]));
    assert_eq!(world.view().count_family("p0", "m", 9).expect("reads"), 3);
}
