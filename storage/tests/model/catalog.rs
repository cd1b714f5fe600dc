//! The property catalog. In every tier, a property column contains the values that fit its declared or inferred type,
//! and the catalog's counts match the stored values.

use arrow::array::{Array, AsArray};
use galoo_proto::{
    command::PropertiesDeclared,
    value::{PropertyDeclarations, PropertyDefinition, ValueKind},
};
use galoo_storage::{
    properties::{ColumnType, Kinds, Property, exact_float},
    view::{Catalog, KindCounts},
};

use super::*;

/// Builds declarations for four properties. Two bits of `choice` select the kind of each.
pub(super) fn declaration(choice: u8, revision: u64) -> PropertyDeclarations {
    let kinds = [ValueKind::Any, ValueKind::Int, ValueKind::Float, ValueKind::String];
    let property = |(position, name): (usize, &str)| PropertyDefinition {
        name: name.to_owned(),
        kind: kinds[usize::from(choice >> (2 * position)) % 4].into(),
    };
    let all = ["name", "never", "ok", "x"].into_iter().enumerate().map(property);
    PropertyDeclarations {
        properties: all.filter(|definition| definition.kind() != ValueKind::Any).collect(),
        revision,
        indexed: Vec::new(),
    }
}

pub(super) fn declare(world: &mut World, choice: u8) {
    let revision = world.log.len() as u64 + 1;
    let outcome = world.apply(Body::DeclareProperties(declaration(choice, revision)));
    let declared = |changed| Some(outcome::Result::PropertiesDeclared(PropertiesDeclared { changed }));
    assert_eq!(outcome.result, declared(true));
    // A declaration with a stale revision changes nothing.
    let late = world.apply(Body::DeclareProperties(declaration(!choice, revision)));
    assert_eq!(late.result, declared(false));
}

/// Returns the text of `value` in a column of this type, or `None` if it reads as null.
fn shown(column_type: ColumnType, value: &Property<'_>) -> Option<String> {
    match (column_type, value) {
        (_, Property::Null) => None,
        (ColumnType::Bool, Property::Bool(value)) => Some(value.to_string()),
        (ColumnType::Int, Property::Int(value)) => Some(value.to_string()),
        (ColumnType::Float, Property::Float(value)) => Some(format!("{value:?}")),
        (ColumnType::Float, Property::Int(value)) => exact_float(*value).map(|value| format!("{value:?}")),
        (ColumnType::Text, value) => Some(value.text().into_owned()),
        _ => None,
    }
}

pub(super) fn check(view: &View, model: &Model, readable: &[(u64, Event)]) {
    let catalog = Catalog::of(std::slice::from_ref(view)).expect("reads");
    let mut columns = vec![Column::Seq];
    let named = catalog.iter().map(|(name, entry)| (name.to_owned(), entry.column_type)).collect::<Vec<_>>();
    columns.extend(
        named.iter().map(|(name, column_type)| Column::Property { name: name.clone(), column_type: *column_type }),
    );
    let (columns, filter) = (columns.into(), Arc::new(EventFilter::default()));
    let mut found: BTreeMap<u64, Vec<Option<String>>> = BTreeMap::new();
    for source in view.sources().expect("reads") {
        for batch in view.source_batches(source, &columns, &filter).expect("reads") {
            let batch = batch.expect("reads");
            for row in 0..batch.num_rows() {
                let text = |(position, (_, column_type)): (usize, &(String, ColumnType))| {
                    let column = batch.column(position + 1);
                    column.is_valid(row).then(|| match column_type {
                        ColumnType::Bool => column.as_boolean().value(row).to_string(),
                        ColumnType::Int => column.as_primitive::<arrow::datatypes::Int64Type>().value(row).to_string(),
                        ColumnType::Float => {
                            format!("{:?}", column.as_primitive::<arrow::datatypes::Float64Type>().value(row))
                        }
                        ColumnType::Decimal => unreachable!("the model's commands list only kinds"),
                        ColumnType::Text => column.as_string_view().value(row).to_owned(),
                    })
                };
                let seq = batch.column(0).as_primitive::<arrow::datatypes::Int64Type>().value(row);
                found.insert(seq.cast_unsigned(), named.iter().enumerate().map(text).collect());
            }
        }
    }
    let mut counts: BTreeMap<(String, u8), u64> = BTreeMap::new();
    let mut expected = BTreeMap::new();
    for (seq, event) in readable {
        let mut row = vec![None; named.len()];
        for member in properties::members(&event.properties) {
            let (name, raw) = member.expect("JSON");
            let value = Property::parse(raw).expect("a value");
            let position = named.iter().position(|(listed, _)| *listed == name).expect("in the catalog");
            row[position] = shown(named[position].1, &value);
            *counts.entry((name.into_owned(), value.kind().0)).or_default() += 1;
        }
        expected.insert(*seq, row);
    }
    assert_eq!(found, expected, "{named:?}");
    if model.from_ms == 0 && model.forgotten.is_empty() {
        let mut counted: BTreeMap<String, KindCounts> = BTreeMap::new();
        view.count_properties(&mut counted).expect("reads");
        for (name, of) in &counted {
            for bit in 0..8 {
                let expected = counts.remove(&(name.clone(), 1 << bit)).unwrap_or_default();
                assert_eq!(of.of(Kinds(1 << bit)), expected, "{name} {:?}", Kinds(1 << bit));
            }
        }
        assert!(counts.is_empty(), "not counted: {counts:?}");
    }
}

/// A declared type also applies to events that are already stored. A mismatched value stays in its event, and new
/// segments store it outside the typed columns.
#[test]
fn values_that_violate_their_declaration_are_stored_and_counted() {
    let dir = tempfile::tempdir().expect("directory");
    let memory = MemoryEngine::default();
    let mut world = World::new(dir.path(), Arc::new(memory.clone()), Some(memory));
    let seal = |world: &mut World| {
        world.seal();
        world.build();
    };
    let with = |values: &[&str]| {
        let of = |(at, value): (usize, &&str)| Event {
            properties: format!(r#"{{"x":{value},"y":1}}"#),
            ..event((0, at as i64, 0))
        };
        append(None, values.iter().enumerate().map(of).collect())
    };
    let values = ["1", "2.5", "\"three\"", "null", "9007199254740993"];
    world.apply(with(&values));
    seal(&mut world);
    let types = |world: &World| Catalog::of(&[world.view()]).expect("reads").get("x").map(|entry| entry.column_type);
    assert_eq!(types(&world), Some(ColumnType::Text));
    let float = PropertyDefinition { name: "x".into(), kind: ValueKind::Float.into() };
    world.apply(Body::DeclareProperties(PropertyDeclarations {
        properties: vec![float],
        revision: 1,
        indexed: vec![],
    }));
    assert_eq!(types(&world), Some(ColumnType::Float));
    world.apply(with(&values));
    seal(&mut world);
    world.apply(with(&values));
    let read = |world: &World| {
        let (view, mut texts) = (world.view(), Vec::new());
        let columns =
            [Column::Property { name: "x".into(), column_type: ColumnType::Float }, Column::Properties].into();
        for source in view.sources().expect("reads") {
            for batch in view.source_batches(source, &columns, &Arc::default()).expect("reads") {
                let batch = batch.expect("reads");
                let floats = batch.column(0).as_primitive::<arrow::datatypes::Float64Type>();
                texts.extend(floats.iter().zip(batch.column(1).as_string_view()).map(|(float, all)| {
                    (float, serde_json::from_str::<serde_json::Value>(all.expect("never null")).expect("JSON"))
                }));
            }
        }
        texts
    };
    let all = |times: usize| -> Vec<_> {
        let floats = [Some(1.0), Some(2.5), None, None, None];
        let of = |at: usize| serde_json::from_str(&format!(r#"{{"x":{},"y":1}}"#, values[at])).expect("JSON");
        (0..times).flat_map(|_| (0..5).map(|at| (floats[at], of(at)))).collect()
    };
    let counts = |world: &World| {
        let mut counts = BTreeMap::new();
        world.view().count_properties(&mut counts).expect("reads");
        let (x, fits): (KindCounts, _) = (counts["x"], ColumnType::Float.kinds());
        assert_eq!(counts["y"].of(Kinds::INT), x.of(Kinds(0xff)));
        (x.of(fits), x.of(Kinds(!fits.0)))
    };
    let columns = |world: &World, position: usize| {
        let segment = &merges::segments(world)[position];
        let file = std::fs::File::open(world.files.path(KEYSPACE, galoo_proto::SegmentId(segment.id))).expect("opens");
        let reader = parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder::try_new(file).expect("reads");
        let names = reader.schema().fields().iter().map(|field| field.name().clone()).skip(6);
        names.collect::<Vec<_>>().join(" ")
    };
    assert_eq!(read(&world), all(3));
    assert_eq!(counts(&world), (9, 6));
    assert_eq!(
        (columns(&world, 0), columns(&world, 1)),
        ("i:x f:x s:x j:x i:y".into(), "i:x f:x j:x i:y extra".into())
    );
    let segments = merges::segments(&world);
    assert!(merges::merge(&mut world, &segments));
    world.crash();
    let mut merged = read(&world);
    merged.sort_by_key(|(_, all)| all.to_string());
    let mut expected = all(3);
    expected.sort_by_key(|(_, all)| all.to_string());
    assert_eq!(merged, expected);
    assert_eq!(counts(&world), (9, 6));
}

/// A shard's catalog has a limit on property names. A full shard may contain values of another type for an unlisted name,
/// even one that another shard lists as an integer, and these values must not read as null (P7, never silently
/// wrong). The same limit applies to a game's columns.
#[test]
fn a_full_catalog_hides_no_value() {
    let dir = tempfile::tempdir().expect("directory");
    let shard = |name: &str| {
        let memory = MemoryEngine::default();
        World::new(&dir.path().join(name), Arc::new(memory.clone()), Some(memory))
    };
    let (mut small, mut full) = (shard("small"), shard("full"));
    let with = |properties: String| append(None, vec![Event { properties, ..event((0, 1, 0)) }]);
    small.apply(with(r#"{"level":7}"#.to_owned()));
    for first in (0..2_000).step_by(250) {
        let members: Vec<_> = (first..first + 250).map(|name| format!(r#""p{name:04}":{name}"#)).collect();
        full.apply(with(format!("{{{}}}", members.join(","))));
    }
    full.apply(with(r#"{"level":"seven"}"#.to_owned()));

    let views = [small.view(), full.view()];
    let catalog = Catalog::of(&views).expect("reads");
    let column_type = catalog.get("level").map(|entry| entry.column_type);
    assert_eq!(column_type, Some(ColumnType::Text));
    let columns = [Column::Property { name: "level".into(), column_type: ColumnType::Text }, Column::Properties].into();
    let (mut levels, mut last) = (Vec::new(), Vec::new());
    for (view, source) in
        views.iter().flat_map(|view| view.sources().expect("reads").iter().map(move |source| (view, source)))
    {
        for batch in view.source_batches(source, &columns, &Arc::default()).expect("reads") {
            let batch = batch.expect("reads");
            levels.extend(batch.column(0).as_string_view().iter().flatten().map(str::to_owned));
            let all = batch.column(1).as_string_view().iter().flatten();
            last.extend(all.filter(|all| all.contains(r#""p1999":1999"#)).map(str::to_owned));
        }
    }
    assert_eq!(levels, ["7", "seven"]);

    // With 2,001 names, the last one has no column regardless of the shard order, but it remains in the events' JSON.
    let names = |catalog: &Catalog| catalog.iter().map(|(name, _)| name.to_owned()).collect::<Vec<_>>();
    assert_eq!((catalog.iter().count(), catalog.get("p1999").is_none(), last.len()), (2_000, true, 1));
    assert_eq!(names(&Catalog::of(&[full.view(), small.view()]).expect("reads")), names(&catalog));
    let int = PropertyDefinition { name: "p1999".into(), kind: ValueKind::Int.into() };
    small.apply(Body::DeclareProperties(PropertyDeclarations { properties: vec![int], revision: 1, indexed: vec![] }));
    let declared = Catalog::of(&[small.view(), full.view()]).expect("reads");
    assert_eq!(declared.get("p1999").map(|entry| entry.column_type), Some(ColumnType::Int));
    assert_eq!((declared.iter().count(), declared.get("p1998").is_none()), (2_000, true));
}

/// Before format 14, a full catalog recorded no further name. A recount adds those.
#[test]
fn a_catalog_that_was_full_in_an_earlier_format_is_completed() {
    use galoo_storage::shard::recount::{Pass, Scope, Witnesses};

    let dir = tempfile::tempdir().expect("directory");
    let shard = |name: &str| {
        let memory = MemoryEngine::default();
        World::new(&dir.path().join(name), Arc::new(memory.clone()), Some(memory))
    };
    let (mut small, mut full) = (shard("small"), shard("full"));
    let with = |properties: String| append(None, vec![Event { properties, ..event((0, 1, 0)) }]);
    small.apply(with(r#"{"level":7,"price":1}"#.to_owned()));
    for first in (0..2_000).step_by(250) {
        let members: Vec<_> = (first..first + 250).map(|name| format!(r#""p{name:04}":{name}"#)).collect();
        full.apply_in_format(13, with(format!("{{{}}}", members.join(","))));
    }
    full.apply_in_format(13, with(r#"{"price":0.5}"#.to_owned()));
    assert_eq!(full.view().state().unlisted_properties, 0);
    let types = |full: &World| {
        let catalog = Catalog::of(&[small.view(), full.view()]).expect("reads");
        ["level", "price"].map(|name| catalog.get(name).expect("is listed").column_type)
    };
    assert_eq!(types(&full), [ColumnType::Text; 2]);

    full.apply(Body::Recount(Default::default()));
    let view = full.view();
    let scope = Scope { has_properties: true, has_format_14: true, ..Scope::default() };
    let mut pass = Pass::new(&view, &scope, &Witnesses::default()).expect("reads");
    while !pass.step(&view).expect("reads") {}
    for command in pass.commands(view.state().recount_hlc) {
        full.apply(Body::Recount(command));
    }
    assert_eq!(types(&full), [ColumnType::Int, ColumnType::Float]);
}
