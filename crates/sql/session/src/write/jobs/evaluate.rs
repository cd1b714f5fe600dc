//! Computes the writes of a job's rows from their stored inputs and their current cells.
//!
//! Each write has preconditions on everything that it was computed from, so it never replaces a concurrent write. An
//! addition needs none on its cell: it becomes an increment, which succeeds however often the game writes that cell.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, Mutex},
};

use datafusion::{
    arrow::{
        array::{AsArray, RecordBatch},
        datatypes::{DataType, Field, Int64Type, Schema, SchemaRef},
    },
    common::{ParamValues, ScalarValue},
};
use futures::TryStreamExt;
use galoo_pgtypes::{Type, Value as SqlValue, Zone, parse, sqlstate};
use galoo_proto::{
    job::{Column, Program, Row, column::Attribute, program::Verb, verdict::Outcome},
    state,
    value::{
        IntRange, Mutation, Null, PlayerWrite, Precondition, Value, mutation::Change, precondition::Test, value::Kind,
    },
};
use galoo_storage::view::JobCells;

use super::{
    attributes::CellParts,
    cells::{self, kind_of},
    compile::{INPUT_TEXT, ROW, ROWS, fixed_type, key_columns},
    is_transient,
};
use crate::{
    Shared, SqlError,
    access::Access,
    parse::stored_query,
    scalars::array_of,
    session::{Identity, Scope, Settings},
    transaction::TransactionSnapshot,
    write::{
        Writer, convert,
        run::Run,
        visible::{Entries, Entry},
    },
};

/// What a row needs.
pub(super) enum Decision {
    Write(PlayerWrite),
    /// The row is finished without a write. The text is the reason of a rejection.
    Verdict(Outcome, String),
}

/// The result of one assignment for one row.
struct Assigned {
    /// `None` deletes the cell.
    value: Option<Value>,
    /// Whether the expression has an integer type, so that no rounding took place.
    is_integer: bool,
}

/// A pending row that exists, and its values in the table of the program's query.
struct Candidate<'a> {
    /// The row's position in its page.
    index: usize,
    row: &'a Row,
    cells: &'a JobCells,
    values: Vec<ScalarValue>,
}

/// The assignments of the rows that still match, or their errors, by position in the page.
type Matches = BTreeMap<usize, Result<Vec<Assigned>, SqlError>>;

/// Runs one job's program.
pub(super) struct Evaluator {
    shared: Shared,
    identity: Identity,
    settings: Arc<Mutex<Settings>>,
    job: u64,
    pub(super) program: Program,
    input_types: Vec<Type>,
    zone: Zone,
    /// The columns of the table that the program's query reads.
    schema: SchemaRef,
}

fn rejected(reason: &str) -> Decision {
    Decision::Verdict(Outcome::Rejected, reason.to_owned())
}

fn skipped() -> Decision {
    Decision::Verdict(Outcome::Skipped, String::new())
}

fn mutation(column: &Column, row: &Row, change: Change) -> Mutation {
    let (family, qualifier) = column.cell(row);
    let keep_expiry = !matches!(change, Change::Delete(_));
    Mutation {
        family: family.to_owned(),
        qualifier: qualifier.to_owned(),
        change: Some(change),
        keep_expiry,
        ..Mutation::default()
    }
}

/// Makes a mutation change the cell of a row in a table of cells.
fn of_row(row: &Row, mutation: Mutation) -> Mutation {
    Mutation { family: row.family.clone(), qualifier: row.qualifier.clone(), ..mutation }
}

impl Evaluator {
    /// Prepares to run a program of the job with the id `job`.
    pub(super) fn new(shared: &Shared, game: &str, job: u64, program: Program) -> Result<Self, SqlError> {
        let unknown = |name: &String| SqlError::new(sqlstate::UNDEFINED_OBJECT, format!("type {name} does not exist"));
        let types = program.input_types.iter().map(|name| Type::named(name).ok_or_else(|| unknown(name)));
        let input_types = types.collect::<Result<Vec<_>, _>>()?;

        let mut fields = vec![Field::new(ROW, DataType::Int64, true)];
        fields.extend(key_columns(program.is_per_cell).iter().map(|key| Field::new(*key, DataType::Utf8, true)));
        for column in &program.columns {
            let data_type = convert::storage_type(fixed_type(column).unwrap_or(Type::Text));
            fields.push(Field::new(column.name.as_str(), data_type, true));
        }
        fields.extend((0..input_types.len()).map(|at| Field::new(format!("{INPUT_TEXT}{at}"), DataType::Utf8, true)));

        // The query reads no table of the game, so it needs neither a snapshot nor permissions.
        let mut settings = Settings::default().with_snapshot(TransactionSnapshot::empty());
        settings.set(Scope::Session, "TimeZone", &program.time_zone)?;
        let identity = Identity {
            user: "job".to_owned(),
            database: game.to_owned(),
            is_game: true,
            pid: 0,
            access: Access::unchecked(),
        };
        Ok(Self {
            shared: shared.clone(),
            identity,
            zone: settings.time_zone(),
            settings: Arc::new(Mutex::new(settings)),
            job,
            program,
            input_types,
            schema: Arc::new(Schema::new(fields)),
        })
    }

    /// Runs the query without rows, which finds the errors that do not depend on a row.
    pub(super) async fn check(&self) -> Result<(), SqlError> {
        if self.program.query.is_empty() { Ok(()) } else { self.query(&[]).await.map(drop) }
    }

    /// Decides what each row of a page needs.
    pub(super) async fn decide(&self, rows: &[Row], cells: &[JobCells]) -> Result<Vec<Decision>, SqlError> {
        let mut decisions = Vec::with_capacity(rows.len());
        let mut candidates = Vec::new();
        for (index, (row, cells)) in rows.iter().zip(cells).enumerate() {
            let exists = if self.program.is_per_cell { cells.cells[0].is_some() } else { cells.has_state };
            let decision = match (self.program.verb(), exists) {
                (Verb::Update | Verb::Delete, false) | (Verb::InsertOrSkip, true) => Ok(skipped()),
                (Verb::Insert, true) => Ok(rejected("the row already exists")),
                (Verb::Insert | Verb::InsertOrSkip | Verb::InsertOrUpdate, false) => self.insert(row),
                // The row stays skipped unless the query returns it.
                (Verb::Update | Verb::Delete | Verb::InsertOrUpdate, true) => {
                    self.values(index, row, cells).map(|values| {
                        candidates.push(Candidate { index, row, cells, values });
                        skipped()
                    })
                }
            };
            decisions.push(decision.unwrap_or_else(|error| rejected(&error.message)));
        }

        for (index, assigned) in self.matches(&candidates).await? {
            decisions[index] = match assigned {
                Ok(assigned) => self.change(&rows[index], &cells[index], assigned),
                Err(error) => rejected(&error.message),
            };
        }
        Ok(decisions)
    }

    /// Returns a row of the table that the query reads.
    fn values(&self, index: usize, row: &Row, cells: &JobCells) -> Result<Vec<ScalarValue>, SqlError> {
        let mut values = vec![ScalarValue::from(index as i64), ScalarValue::from(row.player_id.clone())];
        if self.program.is_per_cell {
            values.extend([row.family.clone(), row.qualifier.clone()].map(ScalarValue::from));
        }
        for (column, cell) in self.program.columns.iter().zip(&cells.cells) {
            values.push(cells::shown(column, cell.as_ref())?);
        }
        values.extend(row.inputs.iter().map(|input| ScalarValue::Utf8(input.text.clone())));
        Ok(values)
    }

    /// Runs the query over all candidates. If it fails, bisects them to find the rows that cause the error.
    async fn matches(&self, candidates: &[Candidate<'_>]) -> Result<Matches, SqlError> {
        let mut all = Matches::new();
        let mut ranges: Vec<Range<usize>> = Vec::new();
        ranges.extend((!candidates.is_empty()).then_some(0..candidates.len()));
        while let Some(range) = ranges.pop() {
            match self.query(&candidates[range.clone()]).await {
                Ok(matches) => all.extend(matches),
                Err(error) if range.len() > 1 && (!is_transient(&error) || error.code == sqlstate::OUT_OF_MEMORY) => {
                    let middle = range.start + range.len() / 2;
                    ranges.extend([middle..range.end, range.start..middle]);
                }
                Err(error) if is_transient(&error) => return Err(error),
                Err(error) => {
                    all.insert(candidates[range.start].index, Err(error));
                }
            }
        }
        Ok(all)
    }

    fn table(&self, candidates: &[Candidate<'_>]) -> Result<Entries, SqlError> {
        let mut batch = RecordBatch::new_empty(self.schema.clone());
        if !candidates.is_empty() {
            let array = |at: usize| array_of(candidates.iter().map(|row| row.values[at].clone()).collect());
            let arrays = (0..self.schema.fields().len()).map(array).collect::<Result<Vec<_>, _>>()?;
            batch = RecordBatch::try_new(self.schema.clone(), arrays)?;
        }
        Ok(Entries::from([(ROWS.to_owned(), Entry::Memory(self.schema.clone(), vec![batch]))]))
    }

    /// Returns the query's parameters, which are one row's inputs. Those that it uses are the same in every row.
    fn parameters(&self, candidate: Option<&Candidate<'_>>) -> Result<Option<ParamValues>, SqlError> {
        if self.input_types.is_empty() || !self.program.query.contains('$') {
            return Ok(None);
        }
        let mut values = Vec::with_capacity(self.input_types.len());
        for (at, kind) in self.input_types.iter().enumerate() {
            let value = match candidate.and_then(|candidate| candidate.row.inputs[at].text.as_deref()) {
                Some(text) => parse(text, *kind, &self.zone)?,
                None => SqlValue::Null,
            };
            values.push(convert::scalar(value, &convert::storage_type(*kind))?);
        }
        Ok(Some(ParamValues::from(values)))
    }

    /// Runs the query over some candidates, which are ordered by their index.
    async fn query(&self, candidates: &[Candidate<'_>]) -> Result<Matches, SqlError> {
        let parameters = self.parameters(candidates.first())?;
        let writer = Writer { shared: &self.shared, identity: &self.identity, settings: &self.settings };
        let run = Run::new(writer, None, parameters.as_ref())?;
        let (planned, _) = run.plan(*stored_query(&self.program.query)?, self.table(candidates)?, true).await?;
        let types = cells::result_types(planned.plan.schema().as_arrow())?;
        self.check_types(&types[1..])?;

        let mut matches = Matches::new();
        let mut stream = run.stream(planned).await?;
        while let Some(batch) = stream.try_next().await? {
            for (row, index) in batch.column(0).as_primitive::<Int64Type>().values().iter().enumerate() {
                let index = *index as usize;
                let candidate = &candidates[candidates.partition_point(|candidate| candidate.index < index)];
                matches.insert(index, self.assigned(&batch, row, &types, candidate.cells));
            }
        }
        Ok(matches)
    }

    /// Fails if no value of an assignment's type can be stored in its column.
    fn check_types(&self, types: &[cells::ResultType]) -> Result<(), SqlError> {
        for (assignment, (kind, _)) in self.program.assignments.iter().zip(types) {
            let column = &self.program.columns[assignment.column as usize];
            let Some(fixed) = fixed_type(column) else { continue };
            let is_convertible = match fixed {
                Type::TimestampTz => matches!(kind, Type::Date | Type::Timestamp),
                _ => kind.is_number() && fixed.is_number(),
            };
            if !(*kind == fixed || *kind == Type::Text || kind.is_json() || is_convertible) {
                let message = format!("column \"{}\" is of type {fixed} but expression is of type {kind}", column.name);
                return Err(SqlError::new(sqlstate::DATATYPE_MISMATCH, message));
            }
        }
        Ok(())
    }

    /// Converts one row of the query's result.
    fn assigned(
        &self,
        batch: &RecordBatch,
        row: usize,
        types: &[cells::ResultType],
        current: &JobCells,
    ) -> Result<Vec<Assigned>, SqlError> {
        let mut assigned = Vec::new();
        for (at, assignment) in (1..).zip(&self.program.assignments) {
            let column = assignment.column as usize;
            let datum = cells::read(batch.column(at).as_ref(), row, types[at])?;
            let is_integer = match &datum.0 {
                SqlValue::Numeric(number) => number.is_integer(),
                other => matches!(other, SqlValue::Int(_)),
            };
            // An assigned kind replaces that of the old value.
            let old = kind_of(current.cells[column].as_ref()).filter(|_| !self.assigns(&[Attribute::Kind]));
            let value = cells::stored(datum, &self.program.columns[column], old, &self.zone)?;
            assigned.push(Assigned { value, is_integer });
        }
        Ok(assigned)
    }

    /// Returns whether the program assigns one of `attributes` to existing cells.
    fn assigns(&self, attributes: &[Attribute]) -> bool {
        let Program { columns, assignments, .. } = &self.program;
        assignments.iter().any(|assignment| attributes.contains(&columns[assignment.column as usize].attribute()))
    }

    /// Returns the write of a row that does not exist.
    fn insert(&self, row: &Row) -> Result<Decision, SqlError> {
        let mut mutations = Vec::new();
        let mut parts = CellParts::default();
        let columns = &self.program.columns[..self.program.inserted as usize];
        for ((column, input), kind) in columns.iter().zip(&row.inputs).zip(&self.input_types) {
            let value = input.text.as_ref().map_or(Ok(SqlValue::Null), |text| parse(text, *kind, &self.zone))?;
            let value = cells::stored((value, *kind), column, None, &self.zone)?;
            if self.program.is_per_cell {
                parts.set(column, value);
            } else {
                mutations.extend(value.map(|value| mutation(column, row, Change::Put(value))));
            }
        }
        mutations.extend(parts.mutation(None)?.map(|mutation| of_row(row, mutation)));
        if mutations.is_empty() {
            return Ok(Decision::Verdict(Outcome::Unchanged, String::new()));
        }

        // Without a cell's name, the precondition is on the whole row.
        let absent = Precondition {
            family: row.family.clone(),
            qualifier: row.qualifier.clone(),
            test: Some(Test::Absent(Null::Null.into())),
        };
        Ok(self.write(row, vec![absent], mutations))
    }

    /// Returns the write of a row that exists and still matches.
    fn change(&self, row: &Row, current: &JobCells, assigned: Vec<Assigned>) -> Decision {
        let Program { columns, assignments, is_per_cell, .. } = &self.program;
        let version = |column: usize| current.cells[column].as_ref().map_or(0, |cell| cell.version);
        let mut tests: Vec<Test> = (0..columns.len()).map(|column| Test::Version(version(column))).collect();

        let mut mutations = Vec::new();
        let mut parts = self.assigns(&[Attribute::Kind, Attribute::Expiry]).then(CellParts::default);
        let mut selected_versions = row.versions.iter();
        for (assignment, Assigned { value, is_integer }) in assignments.iter().zip(assigned) {
            let at = assignment.column as usize;
            let old = kind_of(current.cells[at].as_ref());
            let new = value.as_ref().and_then(|value| value.kind.as_ref());
            let is_stale = assignment.is_guarded && selected_versions.next() != Some(&version(at));
            if old == new && parts.is_none() {
                continue;
            }
            if is_stale {
                let name = &columns[at].name;
                return rejected(&format!("column \"{name}\" has changed since the selection read its new value"));
            }
            if let Some(parts) = &mut parts {
                parts.is_relative |= assignment.is_relative && columns[at].attribute() == Attribute::Value;
                parts.set(&columns[at], value);
                continue;
            }

            // A relative change is an increment, because a leaderboard that sums up would count a put in full.
            let amount = match (old, new) {
                (Some(Kind::Int(old)), Some(Kind::Int(new))) if assignment.is_relative => new.checked_sub(*old),
                (None, Some(Kind::Int(new))) if assignment.is_relative => Some(*new),
                _ => None,
            };
            if assignment.is_additive && is_integer && amount.is_some() && old.is_some() {
                tests[at] = Test::Within(IntRange::default());
            }
            let summand = if amount.is_none() && assignment.is_relative { state::summand(old, new) } else { None };
            let change = match (amount, value) {
                (Some(amount), _) => Change::Increment(amount),
                (None, Some(value)) => Change::Put(value),
                (None, None) => Change::Delete(Null::Null.into()),
            };
            mutations.push(Mutation { summand, ..mutation(&columns[at], row, change) });
        }

        match parts.map(|parts| parts.mutation(current.cells[0].as_ref())).transpose() {
            Ok(combined) => mutations.extend(combined.flatten().map(|mutation| of_row(row, mutation))),
            Err(error) => return rejected(&error.message),
        }

        match self.program.verb() {
            Verb::Delete if *is_per_cell => {
                mutations.push(mutation(&columns[0], row, Change::Delete(Null::Null.into())))
            }
            Verb::Delete => {
                mutations.push(Mutation { change: Some(Change::DeleteRow(Null::Null.into())), ..Mutation::default() });
            }
            _ if mutations.is_empty() => return Decision::Verdict(Outcome::Unchanged, String::new()),
            _ => {}
        }

        let precondition = |(column, test): (&Column, Test)| {
            let (family, qualifier) = column.cell(row);
            Precondition { family: family.to_owned(), qualifier: qualifier.to_owned(), test: Some(test) }
        };
        let mut preconditions: Vec<Precondition> = columns.iter().zip(tests).map(precondition).collect();
        // Unless the precondition on some cell implies it, this keeps a deleted row from being created again.
        if current.cells.iter().all(Option::is_none) {
            preconditions.push(Precondition { test: Some(Test::Exists(Null::Null.into())), ..Precondition::default() });
        }
        self.write(row, preconditions, mutations)
    }

    fn write(&self, row: &Row, preconditions: Vec<Precondition>, mut mutations: Vec<Mutation>) -> Decision {
        mutations.push(row.marker(self.job));
        Decision::Write(PlayerWrite { player_id: row.player_id.clone(), preconditions, mutations, events: Vec::new() })
    }
}
