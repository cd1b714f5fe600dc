//! One write statement: resolves its tables, and runs the queries that compute its values.

use std::sync::{Arc, Mutex};

use datafusion::{
    common::{DFSchema, ParamValues},
    execution::SendableRecordBatchStream,
    logical_expr::{LogicalPlan, Union},
    sql::sqlparser::ast::{Query, SetExpr, With},
};
use futures::FutureExt;
use galoo_pgtypes::{Zone, sqlstate};
use galoo_query::schemas::is_user_schema;

use super::{Relation, TEMP_SCHEMA, Writer, definition::Definition, state::Opened, table::Table, visible::Entries};
use crate::{
    Columns, SqlError,
    access::{self, Permission},
    catalog::PUBLIC,
    parse::{
        Parsed,
        write::{Action, Name, create::Contents},
    },
    plan::{self, Planned},
};

pub(super) const EVENTS: &str = "events";

/// A temporary table, or a lookup table that the transaction has opened.
#[derive(Debug, Clone)]
pub(super) struct Handle {
    pub(super) name: String,
    pub(super) is_temp: bool,
    pub(super) definition: Arc<Definition>,
}

/// The table that a statement names.
pub(super) enum Found {
    Missing,
    Events,
    Table(Handle),
    /// A relation that SQL cannot write.
    Other,
}

/// The context of one write statement.
pub(super) struct Run<'a> {
    pub(super) writer: Writer<'a>,
    pub(super) values: Option<&'a ParamValues>,
    pub(super) zone: Zone,
    /// The statement's `WITH` clause.
    pub(super) with: Option<&'a With>,
}

pub(super) fn missing(name: &str) -> SqlError {
    SqlError::new(sqlstate::UNDEFINED_TABLE, format!("relation \"{name}\" does not exist"))
}

/// Returns the error (25006) for a relation that the statement `verb` cannot change.
pub(super) fn not_writable(verb: &str, name: &str) -> SqlError {
    let hint = "SQL can change events, lookup tables and temporary tables; for player state, use INSERT, UPDATE, DELETE \
                or `galoo import --state`";
    SqlError::new(sqlstate::READ_ONLY_SQL_TRANSACTION, format!("cannot execute {verb} on \"{name}\"")).with_hint(hint)
}

impl<'a> Run<'a> {
    pub(super) fn new(
        writer: Writer<'a>,
        with: Option<&'a With>,
        values: Option<&'a ParamValues>,
    ) -> Result<Self, SqlError> {
        let zone = writer.settings().get("TimeZone").unwrap_or_default();
        Ok(Self { writer, values, zone: Zone::for_session(&zone)?, with })
    }

    /// Runs a statement and returns its command tag.
    pub(super) async fn execute(self, action: &Action) -> Result<String, SqlError> {
        Ok(match action {
            Action::CreateJob(definition, change) => self.create_job(definition, change).boxed().await?,
            Action::ControlJob(control, name) => self.control_job(*control, name).boxed().await?,
            _ if self.changes_state(action).await? => self.change_state(action).boxed().await?,
            Action::Create(create) => self.create(create).await?,
            Action::Index(statement) => {
                self.create_index(statement).boxed().await?;
                "CREATE INDEX".to_owned()
            }
            Action::DropIndex { index, if_exists } => {
                self.drop_index(index, *if_exists).boxed().await?;
                "DROP INDEX".to_owned()
            }
            Action::Relations(statement) => self.change_relations(statement).boxed().await?.to_owned(),
            Action::Drop { tables, if_exists, cascade } => {
                self.drop_tables(tables, *if_exists, *cascade).await?;
                "DROP TABLE".to_owned()
            }
            Action::Truncate(tables) => {
                for table in tables {
                    let handle = self.table(table, "TRUNCATE").await?;
                    self.replace(&handle.name, handle.is_temp, Some(self.read(&handle)?.emptied()));
                }
                "TRUNCATE TABLE".to_owned()
            }
            Action::Insert { table, columns, source, conflict } => {
                format!("INSERT 0 {}", self.insert(table, columns, source, conflict.as_ref()).await?)
            }
            Action::Update(table, change) if self.is_events(table).await? => {
                format!("UPDATE {}", self.correct(change).await?)
            }
            Action::Delete(table, change) if self.is_events(table).await? => {
                format!("DELETE {}", self.correct(change).await?)
            }
            Action::Update(table, change) => {
                format!("UPDATE {}", self.modify(&self.table(table, "UPDATE").await?, change).await?)
            }
            Action::Delete(table, change) => {
                format!("DELETE {}", self.modify(&self.table(table, "DELETE").await?, change).await?)
            }
            Action::DiscardTemp => {
                self.writer.state(|state| {
                    state.tables.temp.clear();
                    state.temp_changes += 1;
                });
                "DISCARD TEMP".to_owned()
            }
            Action::Copy { .. } => {
                return Err(SqlError::new(sqlstate::INTERNAL_ERROR, "COPY FROM STDIN was run without its data"));
            }
        })
    }

    /// Returns the union of the plans of a statement's queries.
    pub(super) async fn describe(self, action: &Action) -> Result<LogicalPlan, SqlError> {
        let queries = match action {
            Action::CreateJob(_, change) => vec![(self.describe_job(change).boxed().await?, Entries::new())],
            _ if self.changes_state(action).await? => vec![(self.describe_job(action).boxed().await?, Entries::new())],
            Action::Create(create) => match &create.contents {
                Contents::Query { query, .. } => vec![(query.as_ref().clone(), Entries::new())],
                Contents::Columns(_) => Vec::new(),
            },
            Action::Insert { table, columns, source, conflict } => {
                self.insert_queries(table, columns, source, conflict.as_ref()).await?
            }
            Action::Update(table, change) | Action::Delete(table, change) if self.is_events(table).await? => {
                vec![(self.correction_query(change, false).await?.0, Entries::new())]
            }
            Action::Update(table, change) => vec![self.table(table, "UPDATE").await?.described(change, false)?],
            Action::Delete(table, change) => vec![self.table(table, "DELETE").await?.described(change, false)?],
            _ => Vec::new(),
        };
        let mut inputs = Vec::new();
        for (query, scratch) in queries {
            inputs.push(Arc::new(self.plan(query, scratch, false).await?.0.plan));
        }
        Ok(LogicalPlan::Union(Union { inputs, schema: Arc::new(DFSchema::empty()) }))
    }

    /// Plans a query that also sees the `scratch` tables. If it `runs`, its parameters are substituted.
    pub(super) async fn plan(
        &self,
        query: Query,
        scratch: Entries,
        runs: bool,
    ) -> Result<(Planned, Columns), SqlError> {
        self.plan_parsed(self.parsed(query)?.without_assumed_types(), scratch, runs).await
    }

    /// Plans the query that fills a table, as if the client had sent it alone.
    pub(super) async fn plan_query(&self, query: Query, runs: bool) -> Result<(Planned, Columns), SqlError> {
        let (planned, columns) = self.plan_parsed(self.parsed(query)?, Entries::new(), runs).await?;
        planned.check_complete()?;
        planned.queue_warnings();
        Ok((planned, columns))
    }

    /// Plans the query that chooses the rows of an `UPDATE` or a `DELETE`.
    pub(super) async fn plan_change(&self, query: Query, scratch: Entries) -> Result<Planned, SqlError> {
        let (planned, _) = self.plan(query, scratch, true).await?;
        planned.check_order()?;
        Ok(planned)
    }

    /// Prepares a query of the statement, which sees its `WITH` clause.
    fn parsed(&self, mut query: Query) -> Result<Parsed, SqlError> {
        if let Some(with) = self.with {
            if query.with.is_some() {
                query = galoo_query::semantics::build::query(SetExpr::Query(Box::new(query)));
            }
            query.with = Some(with.clone());
        }
        Parsed::of(query)
    }

    async fn plan_parsed(&self, parsed: Parsed, scratch: Entries, runs: bool) -> Result<(Planned, Columns), SqlError> {
        let parsed = parsed.with_parameter_types(crate::queries::types_of(self.values));
        // This fixes the isolation level in the connection's own settings.
        self.writer.scope();
        let mut settings = self.writer.settings().clone();
        settings.writes_mut().set_scratch(scratch);
        let (Writer { shared, identity, .. }, settings) = (self.writer, Arc::new(Mutex::new(settings)));
        let mut planned = plan::plan(shared, identity, &settings, &parsed, runs).await?;
        if let Some(values) = self.values.filter(|_| runs) {
            planned.bind(values)?;
        }
        let columns = Columns::of_query(&planned.plan, &parsed);
        Ok((planned, columns))
    }

    pub(super) async fn stream(&self, planned: Planned) -> Result<SendableRecordBatchStream, SqlError> {
        plan::execute(self.writer.shared, planned).await
    }

    /// Returns the schema that a name is qualified with, which is `public` or `pg_temp`. A user's schema counts as
    /// `public`, because it is part of the stored name.
    pub(super) fn schema_of<'n>(&self, name: &'n Name) -> Result<Option<&'n str>, SqlError> {
        let schema = match name.qualifiers.as_slice() {
            [] => return Ok(None),
            [schema] => schema,
            [database, schema] if *database == self.writer.identity.database => schema,
            _ => return Err(super::unsupported("a reference to another database")),
        };
        match schema.as_str() {
            PUBLIC | TEMP_SCHEMA => Ok(Some(schema.as_str())),
            "galoo" | "pg_catalog" | "information_schema" => Err(not_writable("this statement", schema)),
            _ if is_user_schema(schema) => self.check_qualified(schema, &name.table).map(|()| Some(PUBLIC)),
            _ => Err(crate::definitions::no_schema(schema)),
        }
    }

    /// Resolves the name of a table to change. A lookup table, or a free name, stays open until the statement ends.
    pub(super) async fn find(&self, schema: Option<&str>, name: &str) -> Result<Found, SqlError> {
        let backend = self.writer.backend()?;
        let found = |is_temp: bool, table: Option<&Arc<Table>>| match table {
            Some(table) => {
                Found::Table(Handle { name: name.to_owned(), is_temp, definition: table.definition.clone() })
            }
            None => Found::Missing,
        };
        let resolved = self.writer.state(|state| match (schema, state.tables.temp.get(name)) {
            (Some(TEMP_SCHEMA), temp) | (None, temp @ Some(_)) => Some(found(true, temp)),
            _ if name == EVENTS => Some(Found::Events),
            _ => state.tables.lookups.get(name).map(|opened| found(false, opened.table.as_ref())),
        });
        if !(schema == Some(TEMP_SCHEMA)
            || matches!(resolved, Some(Found::Events | Found::Table(Handle { is_temp: true, .. }))))
        {
            self.writer.authorize_table(name).await?;
        }
        if let Some(resolved) = resolved {
            return Ok(resolved);
        }
        let scope = self.writer.scope();
        let committed = backend.relation(&self.writer.identity.database, name, &scope).await?;
        let (revision, table) = match self.with_edits(name, committed)? {
            Relation::Other => return Ok(Found::Other),
            Relation::Missing => (0, None),
            Relation::Lookup(stored) => (stored.revision, Some(Arc::new(Table::decode(&stored)?))),
        };
        let result = found(false, table.as_ref());
        let opened = Opened { revision, table, is_changed: false };
        self.writer.state(|state| state.tables.lookups.insert(name.to_owned(), opened));
        Ok(result)
    }

    /// Fails if the transaction is read-only.
    pub(super) fn check_writable(&self, verb: &str) -> Result<(), SqlError> {
        self.writer.settings().check_writable(verb)
    }

    /// Resolves the target of a statement that changes rows. Returns `None` for `events`.
    pub(super) async fn target(&self, name: &Name, verb: &str) -> Result<Option<Handle>, SqlError> {
        match self.find(self.schema_of(name)?, &name.table).await? {
            Found::Missing => Err(missing(&name.table)),
            Found::Other => Err(not_writable(verb, &name.table)),
            Found::Events => {
                let identity = self.writer.identity;
                identity.access.require(Permission::Game(&identity.database, access::Action::Append)).await?;
                self.check_writable(verb).map(|()| None)
            }
            Found::Table(handle) if handle.is_temp => Ok(Some(handle)),
            Found::Table(handle) => self.check_writable(verb).map(|()| Some(handle)),
        }
    }

    /// Like [`Self::target`], for a statement that cannot change `events`.
    pub(super) async fn table(&self, name: &Name, verb: &str) -> Result<Handle, SqlError> {
        self.target(name, verb).await?.ok_or_else(|| not_writable(verb, EVENTS))
    }

    pub(super) fn read(&self, handle: &Handle) -> Result<Arc<Table>, SqlError> {
        let table = self.writer.state(|state| match handle.is_temp {
            true => state.tables.temp.get(&handle.name).cloned(),
            false => state.tables.lookups.get(&handle.name).and_then(|opened| opened.table.clone()),
        });
        table.ok_or_else(|| missing(&handle.name))
    }

    /// Counts written rows of a lookup table, which the commit charges to the rate limits.
    pub(super) fn count_rows(&self, handle: &Handle, rows: usize) {
        if !handle.is_temp {
            self.writer.state(|state| state.uncounted_rows += rows as u64);
        }
    }

    /// Changes a table. It is copied first if a savepoint or the last commit refers to it.
    pub(super) fn edit(
        &self,
        handle: &Handle,
        change: impl FnOnce(&mut Table) -> Result<(), SqlError>,
    ) -> Result<(), SqlError> {
        self.writer.state(|state| {
            state.temp_changes += u64::from(handle.is_temp);
            let table = match handle.is_temp {
                true => state.tables.temp.get_mut(&handle.name),
                false => state.tables.lookups.get_mut(&handle.name).and_then(|opened| {
                    opened.is_changed = true;
                    opened.table.as_mut()
                }),
            };
            change(Arc::make_mut(table.ok_or_else(|| missing(&handle.name))?))
        })
    }

    /// Creates, replaces or drops the table of a name that [`Self::find`] has resolved.
    pub(super) fn replace(&self, name: &str, is_temp: bool, table: Option<Table>) {
        self.writer.state(|state| {
            state.temp_changes += u64::from(is_temp);
            if is_temp {
                state.tables.temp.remove(name);
                state.tables.temp.extend(table.map(|table| (name.to_owned(), Arc::new(table))));
            } else if let Some(opened) = state.tables.lookups.get_mut(name) {
                (opened.table, opened.is_changed) = (table.map(Arc::new), true);
            }
        });
    }
}
