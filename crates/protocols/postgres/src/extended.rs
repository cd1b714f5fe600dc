//! The extended query protocol: prepared statements and portals.
//!
//! `Parse` only parses. A statement is planned when the plan is first needed: for parameter types at `Bind` or
//! `Describe`, for columns at `Describe`, or for rows. A portal keeps and executes its plan, so the usual `Parse Bind
//! Describe Execute Sync` sequence creates one DataFusion context. A prepared statement caches its types, and a named
//! one may cache its plan, but never a read snapshot, so each execution reads a new one. A portal holds its read
//! snapshot and lives until its transaction ends.

pub(crate) mod cursors;
mod result_type;
mod statements;

use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use datafusion::{arrow::datatypes::SchemaRef, common::ParamValues};
use galoo_pgtypes::sqlstate;
use galoo_sql::{
    Columns, SqlError,
    parse::{Declare, Kind, Parsed, Statement},
    plan::{self, Planned},
    session::{no_statement, text_batch},
};
use pgwire::api::results::FieldInfo;

pub(crate) use self::result_type::routine_of;
use self::result_type::{Reported, check_unchanged};
use super::{
    connection::{CommandResult, Connection, tag_of},
    link::Failure,
    params::{self, Parameter},
    rows::{Cursor, Describe, Progress, result_formats},
    wire::Bind,
};

/// A prepared statement.
pub(super) struct Prepared {
    /// Its query, if it is `DECLARE`.
    statement: Statement,
    /// The cursor to open over the query, if the statement is `DECLARE`.
    declares: Option<Declare>,
    /// The parameter types that SQL's `PREPARE` declared.
    argument_types: Vec<String>,
    /// The parameter type OIDs that the client specified. 0 means unspecified.
    oids: Vec<u32>,
    /// The parameters and columns that `Describe` reported to the client. Later results must match them.
    described: Mutex<Option<(Vec<Parameter>, Columns)>>,
    /// The columns of the last `Describe` of the statement or of one of its portals.
    reported: Reported,
    /// The parameters of a write, once they have been inferred.
    write_parameters: OnceLock<Vec<Parameter>>,
}

/// A prepared statement with bound parameter values, ready to run or running.
pub(super) struct Portal {
    prepared: Arc<Prepared>,
    values: Option<ParamValues>,
    formats: Vec<i16>,
    /// The columns of the plan, before the values were bound. `None` without a plan.
    unbound_columns: Option<SchemaRef>,
    state: State,
}

enum State {
    Bound,
    Planned(Box<Planned>, Columns, Arc<Vec<FieldInfo>>),
    Running(Box<Cursor>),
    Done,
}

impl Prepared {
    fn described(&self) -> Option<(Vec<Parameter>, Columns)> {
        self.described.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Connection {
    /// Prepares a statement, and checks that it can be stored under `name`.
    fn prepare(&mut self, name: &str, mut statement: Statement, mut oids: Vec<u32>) -> Result<Prepared, Failure> {
        self.begin_statement(&statement)?;
        oids.resize(oids.len().max(statement.parameter_count), 0);

        // `DECLARE` has the parameters and the plan of its query.
        let mut declares = None;
        if let Kind::Declare(declare) = &statement.kind {
            declares = Some(declare.clone());
            statement.kind = Kind::Query(declare.query.clone());
        }
        statement.kind = match statement.kind {
            Kind::Refused(error) => return Err(error.into()),
            Kind::Query(parsed) => {
                let parsed = params::declare(Arc::unwrap_or_clone(parsed), &oids);
                Kind::Query(Arc::new(if name.is_empty() { parsed } else { parsed.prepared() }))
            }
            other => other,
        };

        // The unnamed statement replaces its predecessor, so it cannot collide or accumulate.
        if !name.is_empty() {
            if self.objects.statements.contains_key(name) {
                return Err(SqlError::new(
                    sqlstate::DUPLICATE_PREPARED_STATEMENT,
                    format!("prepared statement \"{name}\" already exists"),
                )
                .into());
            }
            let max = self.shared.sql.limits.prepared_statements_max;
            if self.objects.statements.len() >= max {
                return Err(SqlError::new(
                    sqlstate::PROGRAM_LIMIT_EXCEEDED,
                    format!("a connection may prepare at most {max} statements"),
                )
                .with_hint("release unused prepared statements with DEALLOCATE")
                .into());
            }
        }
        Ok(Prepared {
            statement,
            declares,
            argument_types: Vec::new(),
            oids,
            described: Mutex::new(None),
            reported: Reported::default(),
            write_parameters: OnceLock::new(),
        })
    }

    pub(super) async fn bind(&mut self, bind: Bind) -> Result<(), Failure> {
        let prepared =
            self.objects.statements.get(&bind.statement).cloned().ok_or_else(|| no_statement(&bind.statement))?;
        self.begin_statement(&prepared.statement)?;
        let prepared = self.expanded(prepared).await?;

        // Binding the unnamed portal replaces it.
        self.objects.portals.retain(|name, _| !name.is_empty() || !bind.portal.is_empty());
        if self.objects.portals.contains_key(&bind.portal) {
            return Err(SqlError::new(
                sqlstate::DUPLICATE_CURSOR,
                format!("cursor \"{}\" already exists", bind.portal),
            )
            .into());
        }
        let max = self.shared.sql.limits.portals_max;
        if self.objects.portals.len() >= max {
            return Err(SqlError::new(
                sqlstate::PROGRAM_LIMIT_EXCEEDED,
                format!("a connection may open at most {max} portals"),
            )
            .into());
        }
        let mut portal = Portal {
            prepared: prepared.clone(),
            values: None,
            formats: bind.result_formats.clone(),
            unbound_columns: None,
            state: State::Bound,
        };

        // Plan only if the parameter types are unknown, and then reuse that plan for the execution.
        let mut planned = None;
        let parameters = if prepared.statement.parameter_count == 0 && prepared.oids.is_empty() {
            Vec::new()
        } else if params::are_named(&prepared.oids, prepared.statement.parameter_count) {
            params::named(&prepared.oids)
        } else if let Some((parameters, _)) = prepared.described() {
            parameters
        } else if let Kind::Query(parsed) = &prepared.statement.kind {
            let fresh = self.plan(parsed, true).await?;
            let parameters = params::of_plan(&fresh.plan, &prepared.oids, &parsed.oid_lists)?;
            planned = Some(fresh);
            parameters
        } else {
            self.other_parameters(&prepared).await?
        };

        let zone = self.settings().time_zone();
        let values = params::decode(&bind, &parameters, &zone)?;
        if !parameters.is_empty() {
            portal.values = Some(values);
        }
        if let (Some(planned), Kind::Query(parsed)) = (planned, &prepared.statement.kind) {
            portal.ready(planned, parsed)?;
        }

        self.objects.portals.insert(bind.portal, portal);
        self.sender.outbox.bind_complete();
        Ok(())
    }

    pub(super) async fn describe_statement(&mut self, name: &str) -> Result<(), Failure> {
        let prepared = self.objects.statements.get(name).cloned().ok_or_else(|| no_statement(name))?;
        self.begin_statement(&prepared.statement)?;
        let prepared = self.expanded(prepared).await?;
        match &prepared.statement.kind {
            Kind::Query(parsed) => {
                let planned = self.plan(parsed, false).await?;
                let parameters = params::of_plan(&planned.plan, &prepared.oids, &parsed.oid_lists)?;
                let columns = Columns::of_query(&planned.plan, parsed);
                let oids: Vec<u32> = parameters.iter().map(|parameter| parameter.kind.oid()).collect();
                self.sender.outbox.parameter_description(&oids);
                match parsed.copy {
                    Some(_) => self.sender.outbox.no_data(),
                    None if prepared.declares.is_some() => self.sender.outbox.no_data(),
                    None => self.sender.outbox.row_description(&columns.describe(&[])?),
                }
                prepared.reported.set(planned.plan.schema().inner());
                *prepared.described.lock().unwrap_or_else(PoisonError::into_inner) = Some((parameters, columns));
            }
            kind => {
                let parameters = self.other_parameters(&prepared).await?;
                let oids: Vec<u32> = parameters.iter().map(|parameter| parameter.kind.oid()).collect();
                self.sender.outbox.parameter_description(&oids);
                self.describe_other(kind, &[])?;
            }
        }
        Ok(())
    }

    pub(super) async fn describe_portal(&mut self, name: &str) -> Result<(), Failure> {
        let mut portal = self.objects.portals.remove(name).ok_or_else(|| no_portal(name))?;
        let prepared = portal.prepared.clone();
        self.begin_statement(&prepared.statement)?;
        match &prepared.statement.kind {
            Kind::Query(parsed) => {
                if matches!(portal.state, State::Bound) {
                    let planned = self.plan(parsed, true).await?;
                    portal.ready(planned, parsed)?;
                }
                if let Some(columns) = &portal.unbound_columns {
                    prepared.reported.set(columns);
                }
                match &portal.state {
                    _ if parsed.copy.is_some() => self.sender.outbox.no_data(),
                    State::Planned(_, _, fields) => self.sender.outbox.row_description(fields),
                    State::Running(cursor) => self.sender.outbox.row_description(cursor.fields()),
                    State::Bound | State::Done => self.sender.outbox.no_data(),
                }
            }
            kind => self.describe_other(kind, &portal.formats)?,
        }
        self.objects.portals.insert(name.to_owned(), portal);
        Ok(())
    }

    /// Returns the parameters of a statement that is not a query. Only a write has any.
    async fn other_parameters(&mut self, prepared: &Prepared) -> Result<Vec<Parameter>, Failure> {
        let Kind::Write(write) = &prepared.statement.kind else { return Ok(Vec::new()) };
        if params::are_named(&prepared.oids, prepared.statement.parameter_count) {
            return Ok(params::named(&prepared.oids));
        }
        if let Some(parameters) = prepared.write_parameters.get() {
            return Ok(parameters.clone());
        }
        let parameters = self.write_parameters(write, &prepared.oids).await?;
        Ok(prepared.write_parameters.get_or_init(|| parameters).clone())
    }

    /// Describes a statement that is not a query. Only `SHOW` and `FETCH` return columns.
    fn describe_other(&mut self, kind: &Kind, formats: &[i16]) -> Result<(), SqlError> {
        let names: &[&str] = match kind {
            Kind::Fetch(fetch) => return self.describe_cursor(&fetch.name, Some(formats)),
            Kind::Show(name) => &[name.as_str()],
            Kind::ShowAll => &["name", "setting", "description"],
            _ => {
                self.sender.outbox.no_data();
                return Ok(());
            }
        };
        let columns: Vec<(&str, Vec<String>)> = names.iter().map(|name| (*name, Vec::new())).collect();
        let cursor = self.cursor_of(text_batch(&columns)?, formats)?;
        self.sender.outbox.row_description(cursor.fields());
        Ok(())
    }

    pub(super) async fn execute(&mut self, name: &str, rows_max: usize) -> Result<(), Failure> {
        // Remove the portal while it runs: its own COMMIT may clear the map, and an error must close it.
        let mut portal = self.objects.portals.remove(name).ok_or_else(|| no_portal(name))?;
        let prepared = portal.prepared.clone();
        let kind = &prepared.statement.kind;
        let is_suspended = matches!(portal.state, State::Running(_));
        self.begin_execution(&prepared.statement, is_suspended).await?;

        match &prepared.statement.kind {
            _ if *kind == Statement::EMPTY.kind => self.sender.outbox.empty_query(),
            Kind::Query(parsed) => self.execute_query(&mut portal, parsed, rows_max).await?,
            Kind::Write(write) => {
                if matches!(std::mem::replace(&mut portal.state, State::Done), State::Done) {
                    return Err(SqlError::new(
                        sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE,
                        format!("portal \"{name}\" cannot be run again"),
                    )
                    .into());
                }
                let tag = self.run_write(write, portal.values.as_ref()).await?;
                self.sender.outbox.command_complete(&tag);
            }
            _ => match self.run_other(&prepared.statement).await? {
                CommandResult::Tag(tag) => self.sender.outbox.command_complete(&tag),
                CommandResult::Rows(batch, tag) => {
                    let mut cursor = self.cursor_of(*batch, &portal.formats)?;
                    cursor.send(&mut self.link, &mut self.sender, usize::MAX).await?;
                    self.sender.outbox.command_complete(tag);
                }
            },
        }

        // The end of a transaction closes all portals, including its own.
        if !matches!(kind, Kind::Commit { .. } | Kind::Rollback { .. }) {
            self.objects.portals.insert(name.to_owned(), portal);
        }
        Ok(())
    }

    async fn execute_query(&mut self, portal: &mut Portal, parsed: &Parsed, rows_max: usize) -> Result<(), Failure> {
        if matches!(portal.state, State::Bound) {
            let planned = self.plan(parsed, true).await?;
            portal.ready(planned, parsed)?;
        }
        let mut cursor = match std::mem::replace(&mut portal.state, State::Done) {
            State::Planned(planned, columns, fields) => {
                if let Some(own) = &portal.unbound_columns {
                    portal.prepared.reported.check(own, parsed)?;
                }
                planned.warnings().iter().for_each(|warning| self.sender.outbox.warning(warning));
                let stream = self.link.guard(async { Ok(plan::execute(&self.shared.sql, *planned).await?) }).await?;
                Box::new(self.cursor(parsed, columns, fields, stream))
            }
            State::Running(cursor) => cursor,
            State::Bound | State::Done => {
                self.sender.outbox.command_complete(&tag_of(parsed.tag, 0));
                return Ok(());
            }
        };
        match cursor.send(&mut self.link, &mut self.sender, rows_max).await? {
            Progress::Done(rows) => self.sender.outbox.command_complete(&tag_of(parsed.tag, rows)),
            Progress::Suspended => {
                self.sender.outbox.portal_suspended();
                portal.state = State::Running(cursor);
            }
        }
        Ok(())
    }
}

impl Portal {
    /// Attaches a plan to the portal, substitutes the parameter values and fixes the result columns.
    fn ready(&mut self, planned: Planned, parsed: &Parsed) -> Result<(), SqlError> {
        let mut planned = planned;
        let described = self.prepared.described().map(|(_, columns)| columns);
        if let Some(described) = &described {
            check_unchanged(described, &Columns::of_query(&planned.plan, parsed))?;
        }
        self.unbound_columns = Some(planned.plan.schema().inner().clone());
        if let Some(values) = &self.values {
            planned.bind(values)?;
        }

        // The values can change a type, but the client decodes the rows with those that `Describe` reported.
        let columns = described.unwrap_or_else(|| Columns::of_query(&planned.plan, parsed));
        let fields = columns.describe(result_formats(parsed, &self.formats))?;
        self.state = State::Planned(Box::new(planned), columns, fields);
        Ok(())
    }
}

fn no_portal(name: &str) -> SqlError {
    SqlError::new(sqlstate::INVALID_CURSOR_NAME, format!("portal \"{name}\" does not exist"))
}
