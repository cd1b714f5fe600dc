//! Runs `INSERT`, and collects the rows of every statement that adds some.

use std::{borrow::Cow, sync::Arc};

use datafusion::{
    arrow::{
        array::{Array, ArrayRef, RecordBatch, new_empty_array},
        compute::{cast as cast_array, concat},
        datatypes::{DataType, Field, Schema, SchemaRef},
    },
    common::ScalarValue,
    sql::sqlparser::ast::Query,
};
use futures::{FutureExt, TryStreamExt};
use galoo_pgtypes::{Type, Value, Zone, parse, sqlstate};

use super::{
    convert::{self, Datum, assign, datum, limited, scalar},
    events::{self, DEFAULT_COLUMNS, EventColumns},
    large::PartWriter,
    memory::Charge,
    run::{EVENTS, Handle, Run},
    table::{TABLE_BYTES_MAX, batch_of, bytes_of, too_large},
    unsupported,
    visible::Entries,
};
use crate::{
    SessionRequest, SqlError,
    parse::{
        syntax_error,
        write::{Cell, Conflict, Name, Source},
    },
    plan::Planned,
    scalars::array_of,
    trees,
};

/// The number of `VALUES` expressions that one query evaluates.
const EXPRESSIONS_PER_QUERY: usize = 256;
/// The memory of buffered values at which they are converted to an array.
const PENDING_BYTES_MAX: usize = 256 << 10;

/// The new values of one column of a table.
pub(super) struct ColumnBuilder {
    handle: Handle,
    /// The column's position in the table.
    pub(super) column: usize,
    pub(super) kind: Type,
    pending: Vec<ScalarValue>,
    pending_bytes: usize,
    arrays: Vec<ArrayRef>,
    charge: Charge,
}

impl ColumnBuilder {
    pub(super) fn new(handle: &Handle, column: usize) -> Result<Self, SqlError> {
        let field = handle.definition.schema.field(column);
        let kind = convert::type_of(field)?;
        let arrays = vec![new_empty_array(field.data_type())];
        let handle = handle.clone();
        let charge = Charge::default();
        Ok(Self { handle, column, kind, pending: Vec::new(), pending_bytes: 0, arrays, charge })
    }

    /// Adds a value with an assignment cast.
    pub(super) fn push(&mut self, datum: Datum<'_>, zone: &Zone) -> Result<(), SqlError> {
        let definition = &self.handle.definition;
        let field = definition.schema.field(self.column);
        let value = limited(assign(datum, self.kind, field.name(), zone)?, &definition.constraints.rules[self.column])?;
        let value = scalar(value, field.data_type())?;
        self.pending_bytes += value.size();
        self.pending.push(value);
        if self.pending_bytes >= PENDING_BYTES_MAX { self.seal() } else { Ok(()) }
    }

    fn seal(&mut self) -> Result<(), SqlError> {
        if !self.pending.is_empty() {
            let array = array_of(std::mem::take(&mut self.pending))?;
            self.charge.grow(bytes_of(&array))?;
            self.arrays.push(array);
            self.pending_bytes = 0;
        }
        if self.charge.bytes() > TABLE_BYTES_MAX { Err(too_large()) } else { Ok(()) }
    }

    /// Adds the values of an array of type `kind`, without converting them one by one if they need no check.
    pub(super) fn extend(&mut self, array: &ArrayRef, kind: Type, zone: &Zone) -> Result<(), SqlError> {
        let definition = self.handle.definition.clone();
        let rule = &definition.constraints.rules[self.column];
        let data_type = definition.schema.field(self.column).data_type();
        let is_plain = rule.length.is_none() && rule.precision.is_none() && !matches!(kind, Type::Json | Type::Jsonb);
        let is_same = array.data_type() == data_type || (kind == Type::Text && array.data_type().is_string());
        if !(kind == self.kind && is_plain && is_same) {
            return (0..array.len()).try_for_each(|row| self.push(datum(array.as_ref(), row, kind)?, zone));
        }
        self.seal()?;
        let array = cast_array(array.as_ref(), data_type)?;
        self.charge.grow(bytes_of(&array))?;
        self.arrays.push(array);
        Ok(())
    }

    /// Returns the memory of the values that have been converted to arrays.
    pub(super) fn bytes(&self) -> usize {
        self.charge.bytes()
    }

    /// Removes and returns the values.
    pub(super) fn take(&mut self) -> Result<ArrayRef, SqlError> {
        self.seal()?;
        let arrays: Vec<&dyn Array> = self.arrays.iter().map(|array| array.as_ref()).collect();
        let values = concat(&arrays)?;
        self.arrays.truncate(1);
        self.charge = Charge::default();
        Ok(values)
    }
}

pub(super) enum Sink {
    Events(EventColumns),
    Table(Handle, Vec<ColumnBuilder>),
}

/// The destination of a statement's rows. Events go to the transaction at once, and table rows in [`Run::finish`].
/// Before that, many rows go to the shards as a part.
pub(super) struct Loader {
    pub(super) sink: Sink,
    pub(super) rows: usize,
    /// The number of rows that are not in `part` yet.
    pub(super) buffered_rows: usize,
    pub(super) part: Option<PartWriter>,
    /// Whether the statement lists its columns. Otherwise its rows may omit trailing columns.
    is_listed: bool,
}

impl Loader {
    pub(super) fn of_table(handle: Handle, names: &[String]) -> Result<Self, SqlError> {
        let columns = match names {
            [] => (0..handle.definition.schema.fields().len()).collect(),
            names => handle.definition.positions(&handle.name, names)?,
        };
        let builders = columns.into_iter().map(|at| ColumnBuilder::new(&handle, at)).collect::<Result<_, _>>()?;
        Ok(Self {
            sink: Sink::Table(handle, builders),
            rows: 0,
            buffered_rows: 0,
            part: None,
            is_listed: !names.is_empty(),
        })
    }

    pub(super) fn of_events(columns: EventColumns, is_listed: bool) -> Self {
        Self { sink: Sink::Events(columns), rows: 0, buffered_rows: 0, part: None, is_listed }
    }

    /// Returns the number of target columns.
    pub(super) fn width(&self) -> usize {
        match &self.sink {
            Sink::Events(columns) => columns.count(),
            Sink::Table(_, builders) => builders.len(),
        }
    }

    /// Returns the type of a target column, or `None` for a new property.
    pub(super) fn kind(&self, at: usize) -> Option<Type> {
        match &self.sink {
            Sink::Events(columns) => columns.kind(at),
            Sink::Table(_, builders) => Some(builders[at].kind),
        }
    }

    /// Checks the number of values per row.
    fn fit(&mut self, width: usize) -> Result<(), SqlError> {
        if width > self.width() {
            return Err(SqlError::new(sqlstate::SYNTAX_ERROR, "INSERT has more expressions than target columns"));
        }
        if width < self.width() && self.is_listed {
            return Err(SqlError::new(sqlstate::SYNTAX_ERROR, "INSERT has more target columns than expressions"));
        }
        if let Sink::Table(_, builders) = &mut self.sink {
            builders.truncate(width);
        }
        Ok(())
    }

    /// Replaces `DEFAULT` with the default of a table's column.
    fn resolved<'c>(&self, cell: &'c Cell, at: usize) -> Result<Cow<'c, Cell>, SqlError> {
        match (&self.sink, cell) {
            (Sink::Table(handle, builders), Cell::Default) => {
                let rule = &handle.definition.constraints.rules[builders[at].column];
                Ok(Cow::Owned(Cell::of_default(rule.default.as_deref())?))
            }
            _ => Ok(Cow::Borrowed(cell)),
        }
    }

    /// Returns the queries that evaluate the expressions among `rows`, in order.
    fn queries(&self, rows: &[Vec<Cell>], has_parameters: bool) -> Result<Vec<Query>, SqlError> {
        let mut items = Vec::new();
        let is_table = matches!(self.sink, Sink::Table(..));
        for (at, cell) in rows.iter().flat_map(|row| row.iter().enumerate()) {
            let cell = self.resolved(cell, at)?;
            // `ColumnBuilder::push` checks JSON and lengths after the cast.
            let kind = match *cell {
                Cell::Expression(_) => self.kind(at).filter(|_| is_table),
                Cell::Parameter(_) if has_parameters => self.kind(at),
                _ => continue,
            };
            items.push(trees::assigned(cell.to_expr(), kind));
        }
        let query = |items: &[_]| trees::select(trees::numbered(items.to_vec()), Vec::new(), None);
        Ok(items.chunks(EXPRESSIONS_PER_QUERY).map(query).collect())
    }
}

/// Returns the value of a cell that is a literal.
fn literal<'c>(cell: &'c Cell, zone: &Zone) -> Result<Option<Datum<'c>>, SqlError> {
    Ok(Some(match cell {
        Cell::Null => (Value::Null, Type::Text),
        Cell::Bool(value) => (Value::Bool(*value), Type::Bool),
        Cell::Text(text) => (Value::Text(Cow::Borrowed(text.as_str())), Type::Text),
        Cell::Number(text) => match text.parse() {
            Ok(integer) => (Value::Int(integer), Type::Int8),
            Err(_) => (parse(text, Type::Numeric, zone)?, Type::Numeric),
        },
        Cell::Default | Cell::Parameter(_) | Cell::Expression(_) => return Ok(None),
    }))
}

/// Returns the types of a result's columns.
pub(super) fn kinds_of(schema: &Schema) -> Result<Vec<Type>, SqlError> {
    schema.fields().iter().map(|field| convert::type_of(field)).collect()
}

impl Run<'_> {
    /// Returns the columns that `events` lists now, and its others among `names`.
    pub(super) async fn event_schema(&self, names: &[String]) -> Result<SchemaRef, SqlError> {
        let backend = &self.writer.shared.backend;
        let game = &self.writer.identity.database;
        let context = backend.context(game, SessionRequest::default()).await?;
        let table = context.table_provider(EVENTS).await?;
        Ok(match table.downcast_ref::<galoo_query::EventsTable>() {
            Some(events) => events::schema_of(&events.with_columns(names)?),
            None => events::schema_of(table.as_ref()),
        })
    }

    /// Resolves the target and the columns of a statement that adds rows.
    pub(super) async fn loader(&self, table: &Name, names: &[String], verb: &str) -> Result<Loader, SqlError> {
        if let Some(handle) = self.target(table, verb).await? {
            return Loader::of_table(handle, names);
        }
        let has_properties = names.iter().any(|name| !DEFAULT_COLUMNS.contains(&name.as_str()));
        let schema = if has_properties { self.event_schema(names).await? } else { Arc::new(Schema::empty()) };
        let all = DEFAULT_COLUMNS.map(str::to_owned);
        let listed = if names.is_empty() { &all[..] } else { names };
        let columns = EventColumns::new(listed, &schema, false, self.writer)?;
        Ok(Loader::of_events(columns, !names.is_empty()))
    }

    /// Returns the queries that contain the parameters of an `INSERT`.
    pub(super) async fn insert_queries(
        &self,
        table: &Name,
        names: &[String],
        source: &Source,
        conflict: Option<&Conflict>,
    ) -> Result<Vec<(Query, Entries)>, SqlError> {
        let mut loader = self.loader(table, names, "INSERT").await?;
        let sources = match source {
            Source::Values(rows) => {
                loader.fit(rows.first().map_or(0, Vec::len))?;
                loader.queries(rows, true)?
            }
            Source::Query(query) => vec![query.as_ref().clone()],
        };
        let mut queries: Vec<_> = sources.into_iter().map(|query| (query, Entries::new())).collect();
        if let (Sink::Table(handle, _), Some(change)) =
            (&loader.sink, conflict.and_then(|clause| clause.update.as_ref()))
        {
            queries.push(handle.described(change, true)?);
        }
        Ok(queries)
    }

    /// Runs an `INSERT` and returns the number of rows that it added or updated.
    pub(super) async fn insert(
        &self,
        table: &Name,
        names: &[String],
        source: &Source,
        conflict: Option<&Conflict>,
    ) -> Result<usize, SqlError> {
        let mut loader = self.loader(table, names, "INSERT").await?;
        if conflict.is_some() && matches!(loader.sink, Sink::Events(_)) {
            return Err(unsupported("ON CONFLICT on events"));
        }
        self.begin_load(&mut loader).await?;
        match source {
            Source::Values(rows) => self.load_values(&mut loader, rows).await?,
            Source::Query(query) => {
                let planned = self.plan_source(&mut loader, query).await?;
                self.load(&mut loader, planned).await?;
            }
        }
        self.finish(loader, conflict).await
    }

    async fn plan_source(&self, loader: &mut Loader, query: &Query) -> Result<Planned, SqlError> {
        let is_table = matches!(loader.sink, Sink::Table(..));
        let source = || if is_table { trees::with_exact_constants(query.clone()) } else { query.clone() };
        let (planned, columns) = self.plan_query(source(), true).await?;
        loader.fit(columns.fields.len())?;
        // Only the planner knows whether a `Float64` is a `numeric` or a `double precision`, which round differently.
        let rounded = |at: usize| {
            let is_float = is_table && *columns.fields[at].data_type() == DataType::Float64;
            loader.kind(at).filter(|kind| is_float && matches!(kind, Type::Int2 | Type::Int4 | Type::Int8))
        };
        let kinds: Vec<Option<Type>> = (0..columns.fields.len()).map(rounded).collect();
        if kinds.iter().all(Option::is_none) {
            return Ok(planned);
        }
        drop(planned);
        let names: Vec<_> = (0..kinds.len()).map(|at| format!("c{at}")).collect();
        let items = names.iter().zip(kinds).map(|(name, kind)| trees::assigned(trees::column(name), kind));
        let from = trees::only(trees::derived(source(), "source", &names));
        Ok(self.plan_query(trees::select(trees::numbered(items), from, None), true).await?.0)
    }

    async fn load_values(&self, loader: &mut Loader, rows: &[Vec<Cell>]) -> Result<(), SqlError> {
        loader.fit(rows.first().map_or(0, Vec::len))?;
        let mut computed: Vec<(ArrayRef, Type)> = Vec::new();
        let mut charge = Charge::default();
        for query in loader.queries(rows, false)? {
            let (planned, _) = self.plan(query, Entries::new(), true).await?;
            let kinds = kinds_of(planned.plan.schema().as_arrow())?;
            let mut stream = self.stream(planned).await?;
            let mut count = 0;
            while let Some(batch) = stream.try_next().await?.filter(|_| count <= 1) {
                count += batch.num_rows();
                if batch.num_rows() == 1 {
                    charge.grow(batch.columns().iter().map(bytes_of).sum())?;
                    computed.extend(batch.columns().iter().cloned().zip(kinds.iter().copied()));
                }
            }
            if count != 1 {
                return Err(unsupported("a set-returning function in VALUES"));
            }
        }
        let mut computed = computed.iter();
        for row in rows {
            let cells = row.iter().enumerate().map(|(at, cell)| loader.resolved(cell, at));
            let cells = cells.collect::<Result<Vec<_>, _>>()?;
            let parameters = cells.iter().map(|cell| self.parameter(cell)).collect::<Result<Vec<_>, _>>()?;
            let mut values = Vec::with_capacity(cells.len());
            for (at, (cell, parameter)) in cells.iter().zip(&parameters).enumerate() {
                values.push(match (literal(cell, &self.zone)?, &loader.sink) {
                    (Some(value), _) => value,
                    (None, Sink::Events(columns)) if **cell == Cell::Default => columns.default_of(at),
                    (None, _) => {
                        let found = parameter.as_ref().or_else(|| computed.next());
                        let (array, kind) = found.ok_or_else(|| syntax_error("DEFAULT is not allowed here"))?;
                        datum(array.as_ref(), 0, *kind)?
                    }
                });
            }
            self.push(loader, values)?;
        }
        Ok(())
    }

    /// Returns the value of a cell that is a parameter, as an array of one element.
    fn parameter(&self, cell: &Cell) -> Result<Option<(ArrayRef, Type)>, SqlError> {
        let Cell::Parameter(name) = cell else { return Ok(None) };
        let value = self.values.and_then(|values| values.get_placeholders_with_values(name).ok());
        let value = value
            .ok_or_else(|| SqlError::new(sqlstate::UNDEFINED_PARAMETER, format!("there is no parameter {name}")))?;
        let field = Field::new(name, value.value.data_type(), true);
        let field = match &value.metadata {
            Some(metadata) => metadata.add_to_field(field),
            None => field,
        };
        Ok(Some((value.value.to_array()?, convert::type_of(&field)?)))
    }

    /// Adds the rows of a query.
    pub(super) async fn load(&self, loader: &mut Loader, planned: Planned) -> Result<(), SqlError> {
        let kinds = kinds_of(planned.plan.schema().as_arrow())?;
        let mut stream = self.stream(planned).await?;
        while let Some(batch) = stream.try_next().await? {
            self.push_batch(loader, &batch, &kinds)?;
            self.flush_if_full(loader).await?;
        }
        Ok(())
    }

    /// Adds rows whose columns have the types `kinds`.
    pub(super) fn push_batch(&self, loader: &mut Loader, batch: &RecordBatch, kinds: &[Type]) -> Result<(), SqlError> {
        let columns = || batch.columns().iter().zip(kinds);
        if let Sink::Table(_, builders) = &mut loader.sink {
            loader.rows += batch.num_rows();
            loader.buffered_rows += batch.num_rows();
            let mut pairs = builders.iter_mut().zip(columns());
            return pairs.try_for_each(|(builder, (array, kind))| builder.extend(array, *kind, &self.zone));
        }
        for row in 0..batch.num_rows() {
            let values = columns().map(|(array, kind)| datum(array.as_ref(), row, *kind));
            self.push(loader, values.collect::<Result<_, _>>()?)?;
        }
        Ok(())
    }

    pub(super) fn push(&self, loader: &mut Loader, row: Vec<Datum<'_>>) -> Result<(), SqlError> {
        loader.rows += 1;
        loader.buffered_rows += 1;
        match &mut loader.sink {
            Sink::Events(columns) => {
                let event = columns.event(row, &self.zone)?;
                self.writer.state(|state| state.add_event(event))
            }
            Sink::Table(_, builders) => {
                builders.iter_mut().zip(row).try_for_each(|(builder, value)| builder.push(value, &self.zone))
            }
        }
    }

    /// Evaluates a column's default for a number of rows.
    pub(super) async fn defaults(&self, handle: &Handle, column: usize, rows: usize) -> Result<ArrayRef, SqlError> {
        let default = handle.definition.constraints.rules[column].default.as_deref();
        let cell = Cell::of_default(default)?;
        let mut builder = ColumnBuilder::new(handle, column)?;
        if let Some(value) = literal(&cell, &self.zone)? {
            (0..rows).try_for_each(|_| builder.push(value.clone(), &self.zone))?;
            return builder.take();
        }
        let series = trees::table_function("generate_series", vec![trees::number(1), trees::number(rows)]);
        let value = trees::assigned(cell.to_expr(), Some(builder.kind));
        let query = trees::select(trees::numbered([value]), trees::only(series), None);
        let (planned, _) = self.plan(query, Entries::new(), true).await?;
        let kind = convert::type_of(planned.plan.schema().field(0))?;
        let mut stream = self.stream(planned).await?;
        while let Some(batch) = stream.try_next().await? {
            for row in 0..batch.num_rows() {
                builder.push(datum(batch.column(0).as_ref(), row, kind)?, &self.zone)?;
            }
        }
        builder.take()
    }

    /// Removes the `rows` collected rows from the builders, and completes them with the other columns' defaults.
    pub(super) async fn take_batch(
        &self,
        handle: &Handle,
        builders: &mut [ColumnBuilder],
        rows: usize,
    ) -> Result<RecordBatch, SqlError> {
        let mut given: Vec<Option<ArrayRef>> = vec![None; handle.definition.schema.fields().len()];
        for builder in builders {
            let column = builder.column;
            given[column] = Some(builder.take()?);
        }
        let mut columns = Vec::new();
        for (column, array) in given.into_iter().enumerate() {
            columns.push(match array {
                Some(array) => array,
                None => self.defaults(handle, column, rows).await?,
            });
        }
        batch_of(&handle.name, &handle.definition.schema, columns)
    }

    /// Adds the collected rows to their table, and returns the statement's row count.
    pub(super) async fn finish(&self, loader: Loader, conflict: Option<&Conflict>) -> Result<usize, SqlError> {
        if self.needs_part(&loader)? {
            return self.finish_part(loader, conflict).boxed().await;
        }
        let Loader { sink, rows, .. } = loader;
        let Sink::Table(handle, mut builders) = sink else { return Ok(rows) };
        let batch = self.take_batch(&handle, &mut builders, rows).await?;
        self.count_rows(&handle, rows);
        match conflict {
            Some(conflict) => self.upsert(&handle, &batch, conflict).await,
            None if rows == 0 => Ok(0),
            None => self.edit(&handle, |table| table.append(batch)).map(|()| rows),
        }
    }
}
