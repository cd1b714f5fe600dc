//! The column catalog: each kind of entity gets exactly the columns of its rows, and a read skips wide families.

use std::collections::BTreeSet;

use galoo_proto::limits::ID_PREFIXES_MAX;
use galoo_storage::{
    columns::{Columns, attribution_steps},
    engine::WriteBatch,
    inspect::Inspector,
    properties::Kinds,
    shard::{
        FORMAT_VERSION,
        recount::{Pass, Scope, Witnesses},
    },
    view::Ids,
};

use super::*;

const FORMAT_11: u32 = 11;

fn new_world(dir: &Path) -> World {
    World::new(dir, Arc::new(MemoryEngine::default()), None)
}

/// Writes a value to cells that are named `family:qualifier`.
fn put(world: &mut World, format: u32, id: &str, cells: &[&str], value: &Value) {
    let mutation = |cell: &&str| {
        let (family, qualifier) = cell.split_once(':').expect("a family and a qualifier");
        let change = Some(Change::Put(value.clone()));
        Mutation { family: family.to_owned(), qualifier: qualifier.to_owned(), change, ..Mutation::default() }
    };
    let range = Some(TokenRange::FULL.into());
    let mutations = cells.iter().map(mutation).collect();
    let mutate = MutatePlayer { range, player_id: id.to_owned(), mutations, ..Default::default() };
    world.apply_in_format(format, Body::Mutate(mutate));
}

fn text() -> Value {
    Value { kind: Some(Kind::String("a".to_owned())) }
}

/// Applies the steps that precede a declaration, and returns the number of rounds that had any.
fn attribute(world: &mut World, prefix: &str) -> usize {
    for round in 0..3 {
        let steps = attribution_steps(&world.view(), prefix).expect("reads");
        if steps.is_empty() {
            return round;
        }
        for step in steps {
            world.apply(Body::AttributeColumns(step));
        }
    }
    panic!("the attribution does not end");
}

fn columns_of(world: &World, ids: &Ids) -> BTreeMap<String, Kinds> {
    let views = [world.view()];
    let columns = Columns::read(&views, ids, usize::MAX).expect("reads");
    let mut found = BTreeMap::new();
    for (family, qualifiers) in columns.narrow() {
        found.extend(
            qualifiers.iter().map(|(qualifier, column)| (format!("{family}:{qualifier}"), column.past_kinds())),
        );
    }
    found
}

fn expected(columns: &[(&str, Kinds)]) -> BTreeMap<String, Kinds> {
    columns.iter().map(|(name, kinds)| ((*name).to_owned(), *kinds)).collect()
}

fn guilds() -> Ids {
    Ids::With("guild:".to_owned())
}

fn players() -> Ids {
    Ids::Without(vec!["guild:".to_owned()])
}

#[test]
fn a_kind_needs_no_scan_if_its_columns_were_recorded() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    put(&mut world, FORMAT_VERSION, "ann", &["s:level"], &int(1));
    put(&mut world, FORMAT_VERSION, "steam:7", &["s:gold"], &int(1));
    put(&mut world, FORMAT_VERSION, "guild:1", &["s:level", "s:motto"], &text());

    assert_eq!(attribute(&mut world, "guild:"), 0);
    assert_eq!(attribute(&mut world, "match:"), 1);
    assert_eq!(columns_of(&world, &guilds()), expected(&[("s:level", Kinds::STRING), ("s:motto", Kinds::STRING)]));
    assert_eq!(columns_of(&world, &players()), expected(&[("s:gold", Kinds::INT), ("s:level", Kinds::INT)]));
    assert_eq!(columns_of(&world, &Ids::All)["s:level"], Kinds::INT.with(Kinds::STRING));
}

#[test]
fn a_scan_finds_the_columns_that_a_kind_wrote_before_the_upgrade() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    put(&mut world, FORMAT_11, "ann", &["s:level", "s:gold"], &int(1));
    put(&mut world, FORMAT_11, "guild:1", &["s:level", "_galoo.own:x"], &text());
    put(&mut world, FORMAT_VERSION, "guild:2", &["s:bank"], &int(1));

    assert_eq!(attribute(&mut world, "guild:"), 1);
    assert_eq!(attribute(&mut world, "guild:"), 0);
    assert_eq!(columns_of(&world, &guilds()), expected(&[("s:bank", Kinds::INT), ("s:level", Kinds::STRING)]));
    let as_before = expected(&[("s:gold", Kinds::INT), ("s:level", Kinds::INT.with(Kinds::STRING))]);
    assert_eq!(columns_of(&world, &players()), as_before);
}

#[test]
fn a_kind_is_exact_even_if_player_ids_have_too_many_prefixes() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    for account in 0..2 * ID_PREFIXES_MAX {
        put(&mut world, FORMAT_VERSION, &format!("account{account}:hero"), &["s:gold"], &int(1));
    }
    put(&mut world, FORMAT_VERSION, "guild:1", &["s:motto"], &text());
    assert_eq!(columns_of(&world, &guilds()), expected(&[]));

    assert_eq!(attribute(&mut world, "guild:"), 2);
    put(&mut world, FORMAT_VERSION, "guild:1", &["s:gold"], &text());
    assert_eq!(columns_of(&world, &guilds()), expected(&[("s:gold", Kinds::STRING), ("s:motto", Kinds::STRING)]));
    assert_eq!(columns_of(&world, &players())["s:gold"], Kinds::INT);
}

/// A corrupt row fails only the reads that reach it.
#[test]
fn a_read_skips_most_of_a_wide_family() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    put(&mut world, FORMAT_11, "bob", &["mail:a", "mail:b", "mail:c", "mail:e"], &int(1));
    put(&mut world, FORMAT_VERSION, "ann", &["mail:e", "mail:f", "stats:level"], &text());
    let mut batch = WriteBatch::default();
    batch.put(Family::Meta, key::qualifier(KEYSPACE, "mail", "d"), Vec::new());
    world.engine.write(batch).expect("writes");

    let views = [world.view()];
    assert!(Columns::read(&views, &Ids::All, 3).is_err());
    let columns = Columns::read(&views, &Ids::All, 2).expect("reads");
    assert!(columns.wide().iter().eq(["mail"]) && columns.narrow().keys().eq(["stats"]));
    let found = columns.look_up(&BTreeSet::from(["e", "f", "level"])).expect("reads");
    let found: Vec<_> =
        found.iter().map(|(name, column)| (name.1.as_str(), column.past_kinds(), column.first_written.0 > 0)).collect();
    assert_eq!(found, [("e", Kinds::INT.with(Kinds::STRING), false), ("f", Kinds::STRING, true)]);
}

#[test]
fn columns_match_their_golden_bytes() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    put(&mut world, FORMAT_11, "guild:1", &["s:one\0two"], &int(1));
    put(&mut world, FORMAT_VERSION, "ann", &["s:level"], &int(1));
    put(&mut world, FORMAT_VERSION, "match:1", &["s:map"], &text());
    attribute(&mut world, "guild:");

    let inspector = Inspector::open(world.engine.clone(), [KEYSPACE]).expect("opens");
    let mut kinds = BTreeSet::new();
    let mut lines: Vec<_> = world.log.iter().map(hex::encode).collect();
    for (family, key, value) in formats::rows(world.engine.as_ref()) {
        let kind = inspector.row(family, &key, &value).expect("decodes").kind;
        if formats::COLUMN_ROWS.contains(&kind) {
            kinds.insert(kind);
            lines.push(format!("{} {}", hex::encode(key), hex::encode(value)));
        }
    }
    assert_eq!(kinds, BTreeSet::from(formats::COLUMN_ROWS));
    formats::expect_lines("columns.txt", &lines);
}

/// Begins a recount, and returns the commands that would end it.
fn begin_recount(world: &mut World) -> Vec<galoo_proto::command::Recount> {
    world.apply(Body::Recount(Default::default()));
    let view = world.view();
    let scope = Scope { has_properties: true, has_cells: true, has_format_14: true, ..Scope::default() };
    let mut pass = Pass::new(&view, &scope, &Witnesses::default()).expect("reads");
    while !pass.step(&view).expect("reads") {}
    pass.commands(view.state().recount_hlc)
}

fn end_recount(world: &mut World, commands: Vec<galoo_proto::command::Recount>) {
    assert!(!commands.is_empty());
    for command in commands {
        world.apply(Body::Recount(command));
    }
}

fn forget(world: &mut World, player: &str) {
    let range = Some(TokenRange::FULL.into());
    world.apply(Body::ForgetPlayer(galoo_proto::command::ForgetPlayer {
        range,
        player_id: player.to_owned(),
        ..Default::default()
    }));
}

#[test]
fn a_recount_keeps_the_cells_that_are_written_while_it_runs() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    put(&mut world, FORMAT_11, "odd", &["s:old"], &int(1));
    put(&mut world, FORMAT_VERSION, "ann", &["s:cured", "s:again"], &int(1));
    put(&mut world, FORMAT_VERSION, "odd", &["s:cured", "s:again", "s:dead", "s:revived"], &text());
    forget(&mut world, "odd");
    let current = |world: &World| -> BTreeMap<String, Kinds> {
        let views = [world.view()];
        let columns = Columns::read(&views, &Ids::All, usize::MAX).expect("reads");
        columns.narrow()["s"].iter().map(|(name, column)| (name.clone(), column.current_kinds())).collect()
    };

    // A later recount forgets what was noted for an earlier one, whose results are therefore refused.
    let before = current(&world);
    let overtaken = begin_recount(&mut world);
    let commands = begin_recount(&mut world);
    end_recount(&mut world, overtaken);
    assert_eq!(current(&world), before);

    put(&mut world, FORMAT_VERSION, "bob", &["s:again", "s:revived"], &text());
    end_recount(&mut world, commands);
    let mixed = Kinds::INT.with(Kinds::STRING);
    assert_eq!(current(&world), expected(&[("again", mixed), ("cured", Kinds::INT), ("revived", Kinds::STRING)]));
    assert_eq!(columns_of(&world, &Ids::All)["s:cured"], mixed);

    let views = [world.view()];
    let columns = Columns::read(&views, &Ids::All, usize::MAX).expect("reads");
    let removed = columns.look_up(&BTreeSet::from(["dead", "old", "unknown"])).expect("reads");
    let removed: Vec<_> = removed.iter().map(|((_, name), column)| (name.as_str(), column.current_kinds())).collect();
    assert_eq!(removed, [("dead", Kinds::STRING), ("old", Kinds::INT)]);
}

#[test]
fn a_recount_keeps_the_properties_that_are_written_while_it_runs() {
    use galoo_proto::command::{AppendEvents, PropertyKinds};
    use galoo_storage::{properties::ColumnType, view::Catalog};

    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    let append = |world: &mut World, player: &str, names: &[&str], json: &str, kinds: Kinds| {
        let members: Vec<_> = names.iter().map(|name| format!("{name:?}:{json}")).collect();
        let properties = format!("{{{}}}", members.join(","));
        let event = Event { player_id: player.to_owned(), event_type: "e".to_owned(), properties, ..Event::default() };
        let properties = names.iter().map(|name| PropertyKinds { name: (*name).to_owned(), kinds: kinds.0.into() });
        let range = Some(TokenRange::FULL.into());
        let append =
            AppendEvents { range, events: vec![event], properties: properties.collect(), ..Default::default() };
        world.apply(Body::Append(append));
    };
    append(&mut world, "ann", &["cured", "again", "kept"], "1", Kinds::INT);
    append(&mut world, "odd", &["cured", "again"], r#""x""#, Kinds::STRING);
    append(&mut world, "bob", &["kept"], r#""x""#, Kinds::STRING);
    forget(&mut world, "odd");

    let commands = begin_recount(&mut world);
    append(&mut world, "bob", &["again"], "true", Kinds::BOOL);
    end_recount(&mut world, commands);
    let catalog = Catalog::of(&[world.view()]).expect("reads");
    let types: Vec<_> = catalog.iter().map(|(name, entry)| (name, entry.column_type)).collect();
    assert_eq!(types, [("again", ColumnType::Text), ("cured", ColumnType::Int), ("kept", ColumnType::Text)]);
}

#[test]
fn a_whole_float_widens_a_column_of_integers_only_in_earlier_formats() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut world = new_world(dir.path());
    for (format, cell) in [(13, "s:old"), (14, "s:new")] {
        put(&mut world, format, "ann", &[cell], &Value { kind: Some(Kind::Float(15.0)) });
        put(&mut world, format, "bob", &[cell], &Value { kind: Some(Kind::Int(20)) });
    }
    let found = columns_of(&world, &Ids::All);
    assert_eq!((found["s:old"], found["s:new"]), (Kinds::INT.with(Kinds::FLOAT), Kinds::INT));
}

#[test]
fn a_score_in_a_string_is_stored_only_in_earlier_formats() {
    use galoo_proto::value::{Leaderboard, Leaderboards};

    let dir = tempfile::tempdir().expect("a directory");
    let mut world = new_world(dir.path());
    let (name, family, qualifier) = ("top".to_owned(), "s".to_owned(), "score".to_owned());
    let board = Leaderboard { id: 1, name, family, qualifier, ..Default::default() };
    world.apply(Body::DeclareLeaderboards(Leaderboards {
        revision: 1,
        leaderboards: vec![board],
        ..Default::default()
    }));
    for (format, player) in [(13, "old"), (14, "new")] {
        put(&mut world, format, player, &["s:score"], &Value { kind: Some(Kind::String("9000".to_owned())) });
    }
    let cells = |player: &str| world.view().cells(player, &Selection::Row.into()).expect("reads").len();
    assert_eq!([cells("old"), cells("new")], [1, 0]);
}
