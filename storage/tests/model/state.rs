//! Model-based tests of player state. The model keeps a snapshot after every command. Across mutations, garbage
//! collection, crashes and replay, every read and every outcome must match it.

use std::{collections::BTreeMap, sync::Arc};

use galoo_harness::tier;
use galoo_proto::{
    Hlc, TokenRange,
    command::{DropFamily, MoveGcTime, MutatePlayer, command::Body, outcome, rejection::Reason},
    value::{
        Cell, FamilyDefinition, IntRange, ListAppend, Mutation, Null, Precondition, Value, mutation::Change,
        precondition::Test, value::Kind,
    },
};
use galoo_storage::{
    Error, cell,
    engine::{Direction, Engine, Family, memory::MemoryEngine, rocks, rocks::RocksEngine},
    key::{self, Selection},
    shard::Checksum,
    view::{self, CellQuery, View},
};
use proptest::prelude::*;

use super::{World, event};

const PLAYERS: u8 = 2;
const FAMILIES: [&str; 2] = ["bag", "s"];
const QUALIFIERS: [&str; 3] = ["gold", "gold\0", "list"];

/// A player's cell, as indexes into `FAMILIES` and `QUALIFIERS`.
pub(super) type CellIndex = (u8, u8);

/// An edit of a cell, with an optional TTL in commands that overrides the family's TTL.
pub(super) type CellEdit = (CellIndex, Edit, Option<u64>);

#[derive(Clone, Debug)]
pub(super) enum Edit {
    Put(i64),
    Delete,
    Increment { by: i64, floor: Option<i64> },
    Append { element: i64, elements_max: u32 },
    SetAdd(i64),
    SetRemove(i64),
    DeleteFamily,
    DeleteRow,
}

#[derive(Clone, Debug)]
pub(super) enum ModelCondition {
    Absent,
    Exists,
    Equals(i64),
    /// The version that the cell or row had after this many commands.
    Version(usize),
    Within(i64, i64),
}

#[derive(Clone, Debug)]
pub(super) enum Step {
    /// Mutates a player, with an optional precondition and event. A precondition without a cell applies to the row.
    Change {
        player: u8,
        precondition: Option<(Option<CellIndex>, ModelCondition)>,
        edits: Vec<CellEdit>,
        with_event: bool,
    },
    /// Declares a family with a version limit and a TTL in commands. A TTL of 0 means no expiry.
    Declare {
        family: u8,
        versions_max: u32,
        ttl_ms: u64,
    },
    /// Drops a family's declaration.
    Undeclare(u8),
    /// Advances the garbage collection time to this many commands ago.
    MoveGcTime(u64),
    /// Moves the expired cells of a player to the history.
    Retire(u8),
    /// Flushes and compacts the engine, which removes dead rows.
    Compact,
    Flush,
    Crash,
    /// Opens a view that stays open during the following steps.
    Look,
}

fn cell_index() -> impl Strategy<Value = CellIndex> {
    // Half of all picks use the same cell, to provoke conflicts.
    prop_oneof![Just((1, 0)), (0..FAMILIES.len() as u8, 0..QUALIFIERS.len() as u8)]
}

fn edit() -> impl Strategy<Value = Edit> {
    prop_oneof![
        3 => (0i64..4).prop_map(Edit::Put),
        2 => Just(Edit::Delete),
        3 => (-3i64..4, prop::option::of(Just(0))).prop_map(|(by, floor)| Edit::Increment { by, floor }),
        2 => (0i64..4, 0u32..3).prop_map(|(element, elements_max)| Edit::Append { element, elements_max }),
        1 => (0i64..4).prop_map(Edit::SetAdd),
        1 => (0i64..4).prop_map(Edit::SetRemove),
        1 => Just(Edit::DeleteFamily),
        1 => Just(Edit::DeleteRow),
    ]
}

fn precondition() -> impl Strategy<Value = (Option<CellIndex>, ModelCondition)> {
    let of_any = || {
        prop_oneof![
            Just(ModelCondition::Absent),
            Just(ModelCondition::Exists),
            (0usize..12).prop_map(ModelCondition::Version)
        ]
    };
    let of_cell = prop_oneof![
        of_any(),
        (0i64..4).prop_map(ModelCondition::Equals),
        (0i64..3, 0i64..3).prop_map(|(min, width)| ModelCondition::Within(min, min + width)),
    ];
    prop_oneof![1 => of_any().prop_map(|precondition| (None, precondition)), 3 => (cell_index().prop_map(Some), of_cell)]
}

pub(super) fn step() -> impl Strategy<Value = Step> {
    let ttl_ms = prop_oneof![4 => Just(None), 1 => (0u64..6).prop_map(Some)];
    let edits = prop::collection::vec((cell_index(), edit(), ttl_ms), 1..4);
    let ttls_ms = prop_oneof![Just(0), 1u64..8];
    prop_oneof![
        2 => (0..FAMILIES.len() as u8, 1u32..5, ttls_ms)
            .prop_map(|(family, versions_max, ttl_ms)| Step::Declare { family, versions_max, ttl_ms }),
        1 => (0..FAMILIES.len() as u8).prop_map(Step::Undeclare),
        12 => (0..PLAYERS, prop::option::of(precondition()), edits, any::<bool>())
            .prop_map(|(player, precondition, edits, with_event)| Step::Change { player, precondition, edits, with_event }),
        3 => (0u64..8).prop_map(Step::MoveGcTime),
        3 => (0..PLAYERS).prop_map(Step::Retire),
        4 => Just(Step::Compact),
        1 => Just(Step::Flush),
        1 => Just(Step::Crash),
        2 => Just(Step::Look),
    ]
}

#[derive(Clone, Debug, PartialEq)]
enum Content {
    Int(i64),
    List(Vec<i64>),
}

/// One version of a cell, with its write time and expiry time.
#[derive(Clone, Debug, PartialEq)]
struct ModelValue {
    version: u64,
    expires: u64,
    content: Content,
}

/// A player's cells, each with its versions from newest to oldest.
type Row = BTreeMap<CellIndex, Vec<ModelValue>>;

/// Returns a cell's newest version, unless it has expired at time `at`.
fn newest(row: &Row, cell_index: CellIndex, at: u64) -> Option<&ModelValue> {
    row.get(&cell_index)?.first().filter(|newest| newest.expires > at)
}

/// Returns a row without the cells that have expired at time `at`.
fn living(row: &Row, at: u64) -> Row {
    row.iter()
        .filter(|(cell_index, _)| newest(row, **cell_index, at).is_some())
        .map(|(at, stored)| (*at, stored.clone()))
        .collect()
}

/// The rows and row versions of all players after a command.
#[derive(Clone, Debug, Default)]
struct ModelSnapshot {
    hlc: u64,
    rows: [Row; PLAYERS as usize],
    /// The time of each row's last write.
    versions: [u64; PLAYERS as usize],
    /// The version that a read returned for each row.
    read_versions: [u64; PLAYERS as usize],
}

impl ModelSnapshot {
    /// Returns the time of a row's last write, or 0 if it has no live cell at time `at`.
    fn row_version(&self, player: usize, at: u64) -> u64 {
        if living(&self.rows[player], at).is_empty() { 0 } else { self.versions[player] }
    }
}

#[derive(Default)]
struct Model {
    /// The version limit and TTL of each declared family.
    families: [Option<(usize, u64)>; FAMILIES.len()],
    /// The state after each command, preceded by the initial empty state.
    moments: Vec<ModelSnapshot>,
    gc: u64,
    events: u64,
}

/// A view, the number of model snapshots that it can see, and its garbage collection time.
type OpenView = (View, usize, u64);

fn int(value: i64) -> Value {
    Value { kind: Some(Kind::Int(value)) }
}

fn value(content: &Content) -> Value {
    match content {
        Content::Int(value) => int(*value),
        Content::List(elements) => {
            let text: Vec<_> = elements.iter().map(i64::to_string).collect();
            Value { kind: Some(Kind::Json(format!("[{}]", text.join(",")))) }
        }
    }
}

fn mutation(((family, qualifier), edit, ttl_ms): &CellEdit) -> Mutation {
    let null = i32::from(Null::Null);
    let (mut family, mut qualifier) =
        (FAMILIES[usize::from(*family)].to_owned(), QUALIFIERS[usize::from(*qualifier)].to_owned());
    let mut lowest = None;
    let change = match edit {
        Edit::Put(value) => Change::Put(int(*value)),
        Edit::Delete => Change::Delete(null),
        Edit::Increment { by, floor } => {
            lowest = *floor;
            Change::Increment(*by)
        }
        Edit::Append { element, elements_max } => {
            Change::Append(ListAppend { value: Some(int(*element)), elements_max: *elements_max })
        }
        Edit::SetAdd(element) => Change::SetAdd(int(*element)),
        Edit::SetRemove(element) => Change::SetRemove(int(*element)),
        Edit::DeleteFamily => {
            qualifier.clear();
            Change::DeleteFamily(null)
        }
        Edit::DeleteRow => {
            family.clear();
            qualifier.clear();
            Change::DeleteRow(null)
        }
    };
    Mutation { family, qualifier, change: Some(change), floor: lowest, ttl_ms: *ttl_ms, ..Mutation::default() }
}

/// Returns a cell's content after an edit, or `None` if the edit conflicts with the current content.
fn edited(current: Option<&Content>, edit: &Edit) -> Option<Option<Content>> {
    let list = || match current {
        None => Some(Vec::new()),
        Some(Content::List(elements)) => Some(elements.clone()),
        Some(Content::Int(_)) => None,
    };
    Some(match edit {
        Edit::Put(value) => Some(Content::Int(*value)),
        Edit::Delete | Edit::DeleteFamily | Edit::DeleteRow => None,
        Edit::Increment { by, floor } => match current {
            Some(Content::List(_)) => return None,
            current => {
                let new = by + current.map_or(0, |current| if let Content::Int(value) = current { *value } else { 0 });
                if floor.is_some_and(|floor| new < floor) {
                    return None;
                }
                Some(Content::Int(new))
            }
        },
        Edit::Append { element, elements_max } => {
            let mut list = list()?;
            list.push(*element);
            let surplus = list.len().saturating_sub(*elements_max as usize);
            Some(Content::List(if *elements_max == 0 { list } else { list.split_off(surplus) }))
        }
        Edit::SetAdd(element) => {
            let mut set = list()?;
            if !set.contains(element) {
                set.push(*element);
            }
            Some(Content::List(set))
        }
        Edit::SetRemove(element) => {
            let mut set = list()?;
            set.retain(|member| member != element);
            Some(Content::List(set))
        }
    })
}

impl Model {
    /// Records a command that changed no player state.
    fn pass(&mut self, world: &World) {
        let hlc = Hlc::from_millis(999 + world.log.len() as u64).0;
        self.record(world, ModelSnapshot { hlc, ..self.now().clone() });
    }

    /// Adds the state after a command. A row's version must change if it is written or a cell expires. Otherwise it may
    /// change only once its last write has left the history.
    fn record(&mut self, world: &World, mut moment: ModelSnapshot) {
        for player in 0..usize::from(PLAYERS) {
            let read = world.view().row_version(&player_id(player)).expect("reads").0;
            let state = |moment: &ModelSnapshot| {
                (moment.row_version(player, moment.hlc), living(&moment.rows[player], moment.hlc).len())
            };
            let (written, _) = state(&moment);
            assert!(read == written || (written != 0 && written != moment.hlc), "{read} after a write at {written}");
            for earlier in &self.moments {
                if state(earlier) != state(&moment) {
                    assert_ne!(earlier.read_versions[player], read);
                } else if written >= self.gc {
                    assert_eq!(earlier.read_versions[player], read);
                }
            }
            moment.read_versions[player] = read;
        }
        self.moments.push(moment);
    }

    fn now(&self) -> &ModelSnapshot {
        self.moments.last().expect("a first moment")
    }

    /// Returns the version that a precondition expects, and whether the precondition holds now.
    fn holds(
        &self,
        world: &World,
        player: usize,
        hlc: u64,
        cell_index: Option<CellIndex>,
        precondition: &ModelCondition,
    ) -> (u64, bool) {
        let of = |moment: &ModelSnapshot, at| match cell_index {
            None => moment.row_version(player, at),
            Some(cell_index) => newest(&moment.rows[player], cell_index, at).map_or(0, |stored| stored.version),
        };
        let content = cell_index
            .and_then(|cell_index| newest(&self.now().rows[player], cell_index, hlc))
            .map(|stored| &stored.content);
        let mut found = of(self.now(), hlc);
        if cell_index.is_none() && found != 0 {
            found = world.view().at(Hlc(hlc)).row_version(&player_id(player)).expect("reads").0;
        }
        let expected = match precondition {
            ModelCondition::Version(after) => {
                let moment = &self.moments[(*after).min(self.moments.len() - 1)];
                if cell_index.is_none() { moment.read_versions[player] } else { of(moment, moment.hlc) }
            }
            _ => 0,
        };
        let holds = match precondition {
            ModelCondition::Absent => found == 0,
            ModelCondition::Exists => found != 0,
            ModelCondition::Equals(value) => content == Some(&Content::Int(*value)),
            ModelCondition::Version(_) => found == expected,
            ModelCondition::Within(min, max) => {
                matches!(content, Some(Content::Int(value)) if (min..=max).contains(&value))
            }
        };
        (expected, holds)
    }

    /// Returns the row after the edits and the new value from each edit, or the index of the first conflicting edit.
    fn edited(&self, player: usize, hlc: u64, edits: &[CellEdit]) -> Result<(Row, Vec<Value>), u32> {
        let mut row = living(&self.now().rows[player], hlc);
        let mut values = Vec::new();
        for (at, (cell_index, edit, ttl_ms)) in edits.iter().enumerate() {
            let current = row.get(cell_index).and_then(|stored| stored.first());
            let content = edited(current.map(|stored| &stored.content), edit).ok_or(at as u32)?;
            values.push(content.as_ref().map_or(Value { kind: Some(Kind::Null(Null::Null.into())) }, value));
            match (edit, content) {
                (Edit::DeleteRow, _) => row.clear(),
                (Edit::DeleteFamily, _) => row.retain(|(family, _), _| *family != cell_index.0),
                (_, None) => drop(row.remove(cell_index)),
                (_, Some(content)) => {
                    let (versions_max, of_family) = self.families[usize::from(cell_index.0)].unwrap_or((1, 0));
                    let expires = match ttl_ms.unwrap_or(of_family) {
                        0 => u64::MAX,
                        ttl_ms => Hlc::from_millis(Hlc(hlc).millis() + ttl_ms).0,
                    };
                    let stored = row.entry(*cell_index).or_default();
                    stored.retain(|older| older.version != hlc);
                    stored.truncate(stored.iter().take_while(|older| older.expires > hlc).count());
                    stored.insert(0, ModelValue { version: hlc, expires, content });
                    stored.truncate(versions_max);
                }
            }
        }
        Ok((row, values))
    }
}

fn player_id(player: usize) -> String {
    format!("p{player}")
}

fn change(world: &mut World, model: &mut Model, step: &Step) {
    let Step::Change { player, precondition, edits, with_event } = step else { return };
    let player = usize::from(*player);
    let hlc = Hlc::from_millis(1_000 + world.log.len() as u64).0;
    let mut preconditions = Vec::new();
    let mut is_refused = false;
    if let Some((cell_index, precondition)) = precondition {
        let (version, holds) = model.holds(world, player, hlc, *cell_index, precondition);
        is_refused = !holds;
        let null = i32::from(Null::Null);
        let test = match precondition {
            ModelCondition::Absent => Test::Absent(null),
            ModelCondition::Exists => Test::Exists(null),
            ModelCondition::Equals(value) => Test::Equals(int(*value)),
            ModelCondition::Version(_) => Test::Version(version),
            ModelCondition::Within(min, max) => Test::Within(IntRange { min: Some(*min), max: Some(*max) }),
        };
        let name = |names: &[&str], position: u8| names[usize::from(position)].to_owned();
        let (family, qualifier) = cell_index.map_or_else(Default::default, |(family, qualifier)| {
            (name(&FAMILIES, family), name(&QUALIFIERS, qualifier))
        });
        preconditions.push(Precondition { family, qualifier, test: Some(test) });
    }
    let events = with_event.then(|| event((player as u8, hlc as i64 % 40, 1)));
    let outcome = world.apply(Body::Mutate(MutatePlayer {
        range: Some(TokenRange::FULL.into()),
        player_id: player_id(player),
        preconditions,
        mutations: edits.iter().map(mutation).collect(),
        events: events.into_iter().collect(),
        ..MutatePlayer::default()
    }));
    let mut moment = ModelSnapshot { hlc, ..model.now().clone() };
    match (is_refused, model.edited(player, hlc, edits), outcome.result) {
        (true, _, Some(outcome::Result::Rejected(rejection))) => {
            assert_eq!(rejection.reason(), Reason::PreconditionFailed);
        }
        (false, Err(at), Some(outcome::Result::Rejected(rejection))) => {
            assert_eq!((rejection.reason(), rejection.index), (Reason::CellConflict, at));
        }
        (false, Ok((row, values)), Some(outcome::Result::Mutated(mutated))) => {
            let first_seq = if *with_event { model.events + 1 } else { 0 };
            assert_eq!((mutated.values, mutated.version, mutated.first_seq), (values, hlc, first_seq));
            model.events += u64::from(*with_event);
            // The row version does not change if the edits touch only cells that are absent both before and after.
            let touches = |(cell_index, edit, _): &CellEdit, cell: &CellIndex| match edit {
                Edit::DeleteRow => true,
                Edit::DeleteFamily => cell_index.0 == cell.0,
                _ => cell_index == cell,
            };
            let before = living(&moment.rows[player], hlc);
            let mut touched = before.keys().chain(row.keys());
            if touched.any(|cell| edits.iter().any(|edit| touches(edit, cell))) {
                moment.versions[player] = hlc;
            }
            moment.rows[player] = row;
        }
        (is_refused, expected, found) => panic!("{found:?} where refused is {is_refused}, {expected:?}"),
    }
    model.record(world, moment);
}

/// Returns the cell versions of `row` that a read at time `at` should return.
fn cells(row: &Row, at: u64, versions: usize, takes: impl Fn(&str, &str) -> bool) -> Vec<Cell> {
    let living = living(row, at);
    let values = living.iter().flat_map(|(cell_index, stored)| {
        let stored = stored.iter().take_while(|stored| stored.expires > at).take(versions);
        stored.map(|stored| Cell {
            family: FAMILIES[usize::from(cell_index.0)].to_owned(),
            qualifier: QUALIFIERS[usize::from(cell_index.1)].to_owned(),
            value: Some(value(&stored.content)),
            version: stored.version,
            expires_ms: if stored.expires == u64::MAX { 0 } else { Hlc(stored.expires).millis() },
        })
    });
    values.filter(|cell| takes(&cell.family, &cell.qualifier)).collect()
}

/// Returns a player's cells as read by a scan of all players.
fn scanned(view: &View, player: &str, as_of: Option<Hlc>, versions: usize) -> Vec<Cell> {
    let pages: Vec<_> =
        view.state_rows(None, as_of, versions).expect("opens").map(|page| page.expect("reads")).collect();
    pages.concat().into_iter().filter(|row| row.player == player).flat_map(|row| row.cells).collect()
}

/// Checks current and `as_of` reads of a view against the model's snapshots.
fn check(view: &View, moments: &[ModelSnapshot], gc: u64) {
    check_many(view, moments);
    let now = moments.last().expect("a moment");
    for player in 0..usize::from(PLAYERS) {
        let id = player_id(player);
        let row = &now.rows[player];
        // Cells expire by the clock, without another command.
        for later_ms in [0, 1, 4] {
            let at = Hlc(now.hlc).millis() + later_ms;
            let at = if later_ms == 0 { now.hlc } else { Hlc::from_millis(at).0 };
            let later = view.clone().at(Hlc(at));
            let found = |selection: Selection<'_>| later.cells(&id, &selection.into()).expect("reads");
            let expected = |takes: &dyn Fn(&str, &str) -> bool| cells(row, at, 1, takes);
            assert_eq!(found(Selection::Row), expected(&|_, _| true));
            for family in FAMILIES {
                assert_eq!(found(Selection::Family(family)), expected(&|of, _| of == family));
                let prefixed = expected(&|of, name| of == family && name.starts_with("gold"));
                assert_eq!(found(Selection::Prefix(family, "gold")), prefixed);
                let from = expected(&|of, name| of == family && ("gold\0".."m").contains(&name));
                assert_eq!(found(Selection::Range(family, "gold\0".."m")), from);
                for qualifier in QUALIFIERS {
                    let single = expected(&|of, name| of == family && name == qualifier);
                    assert_eq!(found(Selection::Cell(family, qualifier)), single);
                }
            }
            assert_eq!(scanned(&later, &id, None, 1), expected(&|_, _| true));
        }
        for (moment, versions) in moments.iter().flat_map(|moment| [1, 2, 100].map(|versions| (moment, versions))) {
            let read = |selection| {
                let found = view.cells(&id, &CellQuery { selection, as_of: Some(Hlc(moment.hlc)), versions });
                // The expiry time of a replaced version is not stored.
                found.map(|cells| cells.into_iter().map(|cell| Cell { expires_ms: 0, ..cell }).collect::<Vec<_>>())
            };
            let was = read(Selection::Row);
            if moment.hlc < gc {
                assert!(matches!(was, Err(Error::HistoryExpired { .. })), "{was:?}");
                continue;
            }
            let expected = |takes: &dyn Fn(&str, &str) -> bool| {
                let cells = cells(&moment.rows[player], moment.hlc, versions, takes);
                cells.into_iter().map(|cell| Cell { expires_ms: 0, ..cell }).collect::<Vec<_>>()
            };
            assert_eq!(was.expect("reads"), expected(&|_, _| true), "{id} as of {}", moment.hlc);
            let scanned = scanned(view, &id, Some(Hlc(moment.hlc)), versions).into_iter();
            let scanned: Vec<_> = scanned.map(|cell| Cell { expires_ms: 0, ..cell }).collect();
            assert_eq!(scanned, expected(&|_, _| true), "{id} as of {} in a scan", moment.hlc);
            let single = read(Selection::Cell("s", "gold")).expect("reads");
            assert_eq!(single, expected(&|of, name| (of, name) == ("s", "gold")), "{id} as of {}", moment.hlc);
        }
    }
}

/// Checks that reading a cell's newest version directly from the engine agrees with a view.
fn check_newest(world: &World) {
    let now = world.view();
    for (player, family) in
        (0..usize::from(PLAYERS)).flat_map(|player| FAMILIES.map(|family| (player_id(player), family)))
    {
        for qualifier in QUALIFIERS {
            let seen = now.cells(&player, &Selection::Cell(family, qualifier).into()).expect("reads");
            let newest =
                view::newest(world.engine.as_ref(), super::KEYSPACE, &player, family, qualifier).expect("reads");
            assert!(newest.as_ref().is_none_or(|newest| *newest == seen), "{player} {family}:{qualifier} is {seen:?}");
            assert!(newest.is_some() || seen.iter().all(|cell| cell.expires_ms > 0), "{seen:?} needs no view");
        }
    }
}

/// Checks that a multi-player read equals individual reads, including unknown and repeated players.
fn check_many(view: &View, moments: &[ModelSnapshot]) {
    let players = ["p1", "nobody", "p0", "p1"];
    for selection in [Selection::Cell("s", "gold"), Selection::Family("s")] {
        for as_of in [None, moments.get(moments.len() / 2).map(|moment| Hlc(moment.hlc))] {
            let query = CellQuery { selection: selection.clone(), as_of, versions: 3 };
            let one_by_one: Result<Vec<_>, _> = players.iter().map(|player| view.cells(player, &query)).collect();
            match (view.cells_of_many(&players, &query), one_by_one) {
                (Ok(many), Ok(one_by_one)) => assert_eq!(many, one_by_one, "{query:?}"),
                (Err(Error::HistoryExpired { .. }), Err(Error::HistoryExpired { .. })) => {}
                other => panic!("{query:?}: {other:?}"),
            }
        }
    }
}

/// Counts the rows of a column family that are unreadable at the garbage collection time `gc`.
pub(super) fn dead_rows(engine: &dyn Engine, family: Family, gc: u64) -> usize {
    let all = key::keyspace_range(super::KEYSPACE);
    let mut rows = engine.rows(family, &all.start..&all.end, Direction::Forward).expect("reads");
    let mut dead = 0;
    while let Some((_, row)) = rows.next().expect("reads") {
        dead += usize::from(!cell::is_readable(family, row, Hlc(gc)));
    }
    dead
}

pub(super) fn run(steps: &[Step], world: &mut World) {
    let mut model = Model { moments: vec![ModelSnapshot::default()], ..Model::default() };
    let mut looking: Option<OpenView> = None;
    for step in steps {
        match step {
            Step::Change { .. } => change(world, &mut model, step),
            Step::Declare { family, versions_max, ttl_ms } => {
                let (name, revision) = (FAMILIES[usize::from(*family)].to_owned(), world.log.len() as u64 + 1);
                model.families[usize::from(*family)] = Some((*versions_max as usize, *ttl_ms));
                let (versions_max, ttl_ms) = (*versions_max, *ttl_ms);
                let family = FamilyDefinition { name, versions_max, ttl_ms, revision, ..Default::default() };
                world.apply(Body::DefineFamily(family.clone()));
                model.pass(world);
                // A declaration with a stale revision must be ignored.
                let late = FamilyDefinition { versions_max: 100, ttl_ms: 1, revision: revision - 1, ..family };
                world.apply(Body::DefineFamily(late));
                model.pass(world);
            }
            Step::Undeclare(family) => {
                model.families[usize::from(*family)] = None;
                let (name, revision) = (FAMILIES[usize::from(*family)].to_owned(), world.log.len() as u64);
                world.apply(Body::DropFamily(DropFamily { name, revision }));
                model.pass(world);
            }
            Step::MoveGcTime(back) => {
                let now = Hlc::from_millis(1_000 + world.log.len() as u64).0;
                let to = Hlc::from_millis((1_000 + world.log.len() as u64).saturating_sub(*back)).0;
                model.gc = model.gc.max(to.min(now - 1));
                match world.apply(Body::MoveGcTime(MoveGcTime { to })).result {
                    Some(outcome::Result::GcTimeMoved(moved)) => assert_eq!(moved.gc_hlc, model.gc),
                    other => panic!("{other:?}"),
                }
                model.pass(world);
            }
            Step::Retire(_) | Step::Compact if world.log.is_empty() => {}
            Step::Retire(player) => {
                let player = player_id(usize::from(*player));
                let time = world.view().hlc();
                let history = super::history::changes_of(&world.view(), &player, 3);
                for command in world.view().retirements(&player).expect("reads") {
                    world.apply(Body::RetireCells(command));
                    model.pass(world);
                }
                let mut after = super::history::changes_of(&world.view(), &player, 3);
                after.retain(|change| change.version <= time.0);
                assert_eq!(after, history);
            }
            Step::Compact => {
                world.engine.flush().expect("flushes");
                world.shard.persisted().expect("reads");
                for family in [Family::Cells, Family::History] {
                    world.engine.compact(family, None).expect("compacts");
                }
                for family in [Family::Cells, Family::History].into_iter().filter(|_| looking.is_none()) {
                    assert_eq!(
                        dead_rows(world.engine.as_ref(), family, model.gc),
                        0,
                        "what may go of {family:?} is there"
                    );
                }
            }
            Step::Flush => world.engine.flush().expect("flushes"),
            Step::Crash => {
                looking = None;
                world.crash();
            }
            Step::Look if world.log.is_empty() => {}
            Step::Look => looking = Some((world.view(), model.moments.len(), model.gc)),
        }
        if !world.log.is_empty() {
            check(&world.view(), &model.moments, model.gc);
            check_newest(world);
        }
        if let Some((view, count, gc)) = &looking {
            check(view, &model.moments[..*count], *gc);
        }
    }
}

/// Replays a world's log with several commands per entry on an engine that is never compacted. The outcomes and content
/// must match the original.
fn check_replica(world: &World, dir: &std::path::Path) {
    let mut other = World::new(&dir.join("other"), Arc::new(MemoryEngine::default()), None);
    let mut outcomes = Vec::new();
    for (at, entry) in world.log.chunks(3).enumerate() {
        let commands: Vec<_> = entry.iter().map(Vec::as_slice).collect();
        outcomes.extend(other.shard.apply(at as u64 + 1, &commands).expect("applies"));
    }
    assert_eq!(outcomes, world.outcomes);
    if !world.log.is_empty() {
        let sum = |world: &World| Checksum::of(&world.view()).expect("sums").sum;
        assert_eq!(sum(&other), sum(world), "replicas that dropped other rows differ");
    }
}

/// A row whose cells were recounted after all had expired is retained as long as an `as_of` read can see it.
#[test]
fn a_row_is_retained_while_its_last_cell_is_readable() {
    let change = |precondition, edits| Step::Change { player: 0, precondition, edits, with_event: false };
    let steps = [
        change(None, vec![((1, 0), Edit::Increment { by: 0, floor: None }, None), ((0, 0), Edit::Put(0), Some(2))]),
        change(None, vec![((1, 0), Edit::Delete, None)]),
        Step::MoveGcTime(1),
        Step::Declare { family: 0, versions_max: 1, ttl_ms: 0 },
        Step::Declare { family: 0, versions_max: 1, ttl_ms: 0 },
        change(Some((None, ModelCondition::Exists)), vec![((1, 0), Edit::Put(0), None)]),
        Step::Compact,
    ];
    let dir = tempfile::tempdir().expect("directory");
    let memory = MemoryEngine::default();
    let mut world = World::new(dir.path(), Arc::new(memory.clone()), Some(memory));
    run(&steps, &mut world);
    check_replica(&world, dir.path());
}

/// A row's cells are adjacent in the engine, so one seek finds all of them.
#[test]
fn a_row_of_ten_cells_is_read_in_one_seek() {
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
    let dir = tempfile::tempdir().expect("directory");
    let engine = RocksEngine::open(&dir.path().join("rocks"), &rocks::Options::default()).expect("opens");
    let mut world = World::new(dir.path(), Arc::new(engine), None);
    for player in 0..50 {
        let cells = if player == 25 { 10 } else { 3 };
        let put = |position: usize| Mutation {
            family: "s".to_owned(),
            qualifier: position.to_string(),
            change: Some(Change::Put(int(1))),
            ..Mutation::default()
        };
        let (range, player_id) = (Some(TokenRange::FULL.into()), format!("p{player}"));
        let mutations = (0..cells).map(put).collect();
        world.apply(Body::Mutate(MutatePlayer { range, player_id, mutations, ..MutatePlayer::default() }));
    }
    // Moves all rows from the memtable to an SST file.
    world.engine.flush().expect("flushes");
    let view = world.view();
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut context = PerfContext::default();
    context.reset();
    let cells = view.cells("p25", &Selection::Row.into()).expect("reads");
    let [seeks, gets] =
        [PerfMetric::SeekOnMemtableCount, PerfMetric::GetFromMemtableCount].map(|metric| context.metric(metric));
    set_perf_stats(PerfStatsLevel::Disable);
    assert_eq!((cells.len(), seeks, gets), (10, 1, 0), "{}", context.report(true));
}

/// A compaction filter ignores RocksDB snapshots, so the engine must retain the history that an open view needs. The
/// history is removed after the view is dropped.
#[test]
fn history_is_retained_for_an_open_view() {
    let dir = tempfile::tempdir().expect("directory");
    let engine = RocksEngine::open(&dir.path().join("rocks"), &rocks::Options::default()).expect("opens");
    let mut world = World::new(dir.path(), Arc::new(engine), None);
    let put = |value| Step::Change {
        player: 0,
        precondition: None,
        edits: vec![((1, 0), Edit::Put(value), None)],
        with_event: false,
    };
    let mut model = Model { moments: vec![ModelSnapshot::default()], ..Model::default() };
    for value in 1..4 {
        change(&mut world, &mut model, &put(value));
    }
    let (view, moments) = (world.view(), model.moments.clone());
    let to = Hlc::from_millis(1_003).0;
    world.apply(Body::MoveGcTime(MoveGcTime { to }));
    let collect = |world: &World| {
        world.engine.flush().expect("flushes");
        world.shard.persisted().expect("reads");
        world.engine.compact(Family::History, None).expect("compacts");
        dead_rows(world.engine.as_ref(), Family::History, to)
    };
    assert_eq!(collect(&world), 2);
    check(&view, &moments, 0);
    drop(view);
    assert_eq!(collect(&world), 0);
    check(&world.view(), &moments[3..], to);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier::pick(200, 10_000)))]
    #[test]
    fn state_reads_match_the_model(steps in prop::collection::vec(step(), 1..24)) {
        let dir = tempfile::tempdir().expect("directory");
        let memory = MemoryEngine::default();
        let mut world = World::new(dir.path(), Arc::new(memory.clone()), Some(memory));
        run(&steps, &mut world);
        check_replica(&world, dir.path());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier::pick(12, 300)))]
    /// RocksDB's compaction filter drops all unreadable rows and no readable ones.
    #[test]
    fn the_compaction_filter_drops_only_unreadable_rows(steps in prop::collection::vec(step(), 8..32)) {
        let dir = tempfile::tempdir().expect("directory");
        let mut world = World::on_rocks(dir.path(), super::open_rocks(dir.path()), super::KEYSPACE);
        run(&steps, &mut world);
        check_replica(&world, dir.path());
    }
}
