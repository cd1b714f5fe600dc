//! A player's history and rollback plans. Each command advances the clock by 1 ms, starting at 1,000.

use galoo_proto::{
    admin::{CellChange, player_history_response::Limit},
    command::MoveGcTime,
    limits::CELL_BYTES_MAX,
    value::FamilyDefinition,
};
use galoo_storage::{cell::NEVER, engine::WriteBatch, view::HistoryQuery};

use super::*;

fn new_world(dir: &Path) -> World {
    World::new(dir, open_rocks(dir), None)
}

/// Puts or deletes the cell `s:QUALIFIER` of p0.
fn write(world: &mut World, qualifier: &str, value: Option<Value>, ttl_ms: Option<u64>) {
    let change = Some(value.map_or(Change::Delete(Null::Null.into()), Change::Put));
    let mutation = Mutation { family: "s".into(), qualifier: qualifier.into(), change, ttl_ms, ..Mutation::default() };
    let (range, player_id) = (Some(TokenRange::FULL.into()), "p0".to_owned());
    let mutate = MutatePlayer { range, player_id, mutations: vec![mutation], ..MutatePlayer::default() };
    assert!(matches!(world.apply(Body::Mutate(mutate)).result, Some(outcome::Result::Mutated(_))));
}

/// Reads the whole history of p0 in pages of `limit` changes.
fn changes(view: &View, limit: usize) -> Vec<CellChange> {
    changes_of(view, "p0", limit)
}

pub(super) fn changes_of(view: &View, player: &str, limit: usize) -> Vec<CellChange> {
    let mut query = HistoryQuery { selection: Selection::Row, times: Hlc(0)..NEVER, cursor: None, limit };
    let mut all = Vec::new();
    loop {
        let page = view.history(player, &query).expect("reads");
        assert!(page.changes.len() <= limit);
        all.extend(page.changes);
        query.cursor = page.next;
        if query.cursor.is_none() {
            return all;
        }
    }
}

fn number(value: Option<&Value>) -> Option<i64> {
    if let Some(Kind::Int(int)) = value?.kind { Some(int) } else { None }
}

fn describe(changes: &[CellChange]) -> Vec<String> {
    let text = |value: Option<&Value>| number(value).map_or_else(|| "-".to_owned(), |int| int.to_string());
    let line = |change: &CellChange| {
        let (time, kind) = (Hlc(change.version).millis(), change.kind().as_str_name());
        let (old, new) = (text(change.old_value.as_ref()), text(change.new_value.as_ref()));
        format!("{time} {kind} {} {old} {new} {}", change.qualifier, change.expires_ms)
    };
    changes.iter().map(line).collect()
}

#[test]
fn deletes_and_expiries_stay_distinct_after_later_writes() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    write(&mut world, "a", Some(int(1)), None);
    write(&mut world, "b", Some(int(2)), Some(2));
    write(&mut world, "a", Some(int(3)), Some(100));
    write(&mut world, "b", Some(int(4)), Some(3));
    write(&mut world, "a", None, None);
    write(&mut world, "c", Some(int(5)), None);
    write(&mut world, "a", Some(int(6)), None);
    let expected = [
        "1000 PUT a - 1 0",
        "1001 PUT b - 2 1003",
        "1002 PUT a 1 3 1102",
        "1003 EXPIRY b 2 - 0",
        "1003 PUT b - 4 1006",
        "1004 DELETE a 3 - 0",
        "1005 PUT c - 5 0",
        "1006 EXPIRY b 4 - 0",
        "1006 PUT a - 6 0",
    ];
    for limit in [1, 2, 1_000] {
        assert_eq!(describe(&changes(&world.view(), limit)), expected, "pages of {limit}");
    }
    let times = Hlc::from_millis(1_002)..Hlc::from_millis(1_006);
    let query = HistoryQuery { selection: Selection::Cell("s", "a"), times, cursor: None, limit: 10 };
    assert_eq!(describe(&world.view().history("p0", &query).expect("reads").changes), [expected[2], expected[5]]);

    // The old `a` keeps its expiry time, and the old `b` has expired since.
    let plan = |world: &World, to_ms| world.view().plan_rollback("p0", &Selection::Row, Hlc::from_millis(to_ms));
    let planned = plan(&world, 1_002).expect("plans");
    assert_eq!(describe(&planned.changes), ["0 PUT a 6 3 1102", "0 DELETE c 5 - 0"]);
    assert_eq!(planned.row_version, Hlc::from_millis(1_006).0);

    let to = Hlc::from_millis(1_003);
    world.apply(Body::MoveGcTime(MoveGcTime { to: to.0 }));
    assert_eq!(describe(&changes(&world.view(), 2)), expected[5..]);
    assert_eq!(world.view().history_start("p0").expect("reads"), (to, Limit::Retention));
    assert!(plan(&world, 1_002).is_err() && plan(&world, 1_003).is_ok());
}

#[test]
fn a_page_is_limited_in_bytes() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    for byte in 0..3 {
        write(&mut world, "a", Some(Value { kind: Some(Kind::Bytes(vec![byte; CELL_BYTES_MAX])) }), None);
    }
    let query = HistoryQuery { selection: Selection::Row, times: Hlc(0)..NEVER, cursor: None, limit: 10 };
    assert_eq!(world.view().history("p0", &query).expect("reads").changes.len(), 1);
    assert_eq!(changes(&world.view(), 10).len(), 3);
}

#[test]
fn the_history_starts_at_an_erasure_even_after_its_entry_is_gone() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    let forget = |world: &mut World, player: &str| {
        world.apply(Body::ForgetPlayer(ForgetPlayer {
            range: Some(TokenRange::FULL.into()),
            player_id: player.into(),
            ..Default::default()
        }))
    };
    let start = |world: &World| {
        let (time, limit) = world.view().history_start("p0").expect("reads");
        (time.millis(), limit)
    };
    write(&mut world, "a", Some(int(1)), None);
    assert_eq!(start(&world), (0, Limit::Retention));
    forget(&mut world, "p0");
    write(&mut world, "a", Some(int(2)), None);
    write(&mut world, "a", Some(int(3)), None);
    assert_eq!(start(&world), (1_001, Limit::Erasure));
    assert_eq!(describe(&changes(&world.view(), 10)), ["1002 PUT a - 2 0", "1003 PUT a 2 3 0"]);

    let mut purge = WriteBatch::default();
    purge.delete(Family::Meta, key::erasure(KEYSPACE, "p0"));
    world.engine.write(purge).expect("writes");
    assert_eq!(start(&world), (1_001, Limit::PossibleErasure));
    forget(&mut world, "p1");
    assert_eq!(start(&world), (1_002, Limit::PossibleErasure), "the oldest version is older than this erasure");
}

/// Returns the values of p0 at a time, by qualifier.
fn state_at(view: &View, time: Hlc) -> BTreeMap<String, i64> {
    let query = galoo_storage::view::CellQuery { selection: Selection::Row, as_of: Some(time), versions: 1 };
    let cells = view.cells("p0", &query).expect("reads");
    cells.into_iter().map(|cell| (cell.qualifier, number(cell.value.as_ref()).expect("an integer"))).collect()
}

fn replay<'a>(state: &mut BTreeMap<String, i64>, changes: impl Iterator<Item = &'a CellChange>) {
    for change in changes {
        let old = match number(change.new_value.as_ref()) {
            Some(new) => state.insert(change.qualifier.clone(), new),
            None => state.remove(&change.qualifier),
        };
        assert_eq!(old, number(change.old_value.as_ref()), "{change:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Replaying the history gives the result of a read of the past, and so does applying a rollback plan.
    #[test]
    fn history_and_rollback_agree_with_reads_of_the_past(
        versions_max in 1u32..4,
        limit in 1usize..5,
        writes in prop::collection::vec((0u8..3, prop::option::of(0i64..3), prop::option::of(1u64..5)), 1..24),
    ) {
        let dir = tempfile::tempdir().expect("directory");
        let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
        let family = FamilyDefinition { name: "s".into(), versions_max, revision: 1, ..Default::default() };
        world.apply(Body::DefineFamily(family));
        for (cell, value, ttl_ms) in &writes {
            // Only cell 0 expires, so a rollback restores the other cells exactly.
            write(&mut world, &cell.to_string(), value.map(int), ttl_ms.filter(|_| *cell == 0 && value.is_some()));
        }
        let view = world.view();
        let history = changes(&view, limit);
        for time in (1_000..=view.hlc().millis()).map(Hlc::from_millis) {
            let (mut replayed, mut past) = (BTreeMap::new(), state_at(&view, time));
            replay(&mut replayed, history.iter().filter(|change| change.version <= time.0));
            prop_assert_eq!(&replayed, &past);

            let mut restored = state_at(&view, view.hlc());
            replay(&mut restored, view.plan_rollback("p0", &Selection::Row, time).expect("plans").changes.iter());
            if !restored.contains_key("0") {
                past.remove("0");
            }
            prop_assert_eq!(restored, past);
        }
    }
}
