//! A connection's temporary tables, uncommitted writes and savepoints.
//!
//! Tables are copied on write, so a savepoint and the last commit each hold only references.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::ControlFlow,
    sync::{Arc, Mutex, PoisonError},
};

use datafusion::{common::ParamValues, sql::sqlparser::ast::Statement};
use galoo_pgtypes::sqlstate;
use galoo_proto::{meta::LookupChange, validate::event_bytes, value::Event};
use galoo_query::{schemas::stored_name, spelled, visit::visit_relations};

use super::{
    TEMP_SCHEMA,
    correct::Correction,
    memory::Charge,
    table::{OnCommit, Table},
    unsupported,
    visible::{Entries, Entry, VisibleTables},
};
use crate::parse::Write;
use crate::{SqlError, catalog::PUBLIC, definitions::Edit};

/// Maximum memory of a transaction's uncommitted events.
pub(super) const EVENTS_BYTES_MAX: usize = 256 << 20;
/// The memory that an event takes besides its text.
pub(super) const EVENT_BYTES: usize = 160;
/// Maximum number of savepoints in a transaction. A further one releases the oldest.
const SAVEPOINTS_MAX: usize = 1_000;
/// Maximum number of statements that a commit repeats after a conflict.
const LOG_MAX: usize = 100;

/// A lookup table that the transaction has opened for writing.
#[derive(Debug, Clone)]
pub(super) struct Opened {
    /// The revision that was read, or 0 if the table did not exist.
    pub(super) revision: u64,
    /// `None` if the table does not exist.
    pub(super) table: Option<Arc<Table>>,
    pub(super) is_changed: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Tables {
    pub(super) temp: BTreeMap<String, Arc<Table>>,
    pub(super) lookups: BTreeMap<String, Opened>,
    /// The changes to views, schemas and comments, oldest first.
    pub(super) edits: Vec<Edit>,
}

impl Tables {
    /// Returns whether the commit has anything to store in the meta group.
    pub(super) fn has_shared_changes(&self) -> bool {
        !self.lookups.is_empty() || !self.edits.is_empty()
    }
}

/// A statement that has run, with its parameter values and its command tag.
#[derive(Debug)]
pub(super) struct Logged {
    pub(super) write: Arc<Write>,
    pub(super) values: Option<ParamValues>,
    pub(super) search_path: crate::search_path::SearchPath,
    pub(super) tag: String,
}

#[derive(Debug, Clone)]
struct Savepoint {
    name: String,
    tables: Tables,
    /// The number of uncommitted events.
    events: usize,
    has_correction: bool,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) tables: Tables,
    /// The temporary tables at the last commit.
    committed: BTreeMap<String, Arc<Table>>,
    savepoints: VecDeque<Savepoint>,
    /// The deletion or update of events. It precedes `events`, because its query cannot follow uncommitted ones.
    pub(super) correction: Option<Correction>,
    /// The warnings of writes that the client has not received. They outlast the transaction.
    pub(super) warnings: Vec<SqlError>,
    events: Vec<Event>,
    pub(super) events_charge: Charge,
    /// The number of events that the transaction has stored already.
    pub(super) stored_events: usize,
    /// The events and the rows of lookup tables that have not been counted against the rate limits.
    pub(super) uncounted_rows: u64,
    /// Counts changes of temporary tables.
    pub(super) temp_changes: u64,
    /// Counts the statements that have changed a job or an index of the game. A commit must not repeat them.
    pub(super) immediate_statements: u64,
    /// The name of the job that the running statement may have started, until the statement knows its outcome.
    pub(super) started_job: Option<String>,
    /// The statements that changed the lookup tables, or `None` if they cannot be repeated.
    log: Option<Vec<Logged>>,
}

impl State {
    /// Returns whether the transaction has uncommitted changes to events.
    pub(super) fn has_events(&self) -> bool {
        self.has_new_events() || self.correction.is_some()
    }

    pub(super) fn has_new_events(&self) -> bool {
        !self.events.is_empty()
    }

    pub(super) fn add_event(&mut self, event: Event) -> Result<(), SqlError> {
        let bytes = event_bytes(&event) + EVENT_BYTES;
        if self.events_charge.bytes() + bytes > EVENTS_BYTES_MAX {
            let message = format!("a transaction may hold at most {EVENTS_BYTES_MAX} bytes of events");
            return Err(SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message)
                .with_hint("commit more often, or use galoo import"));
        }
        self.events_charge.grow(bytes)?;
        self.events.push(event);
        self.uncounted_rows += 1;
        Ok(())
    }

    pub(super) fn take_events(&mut self) -> (Vec<Event>, Charge) {
        (std::mem::take(&mut self.events), std::mem::take(&mut self.events_charge))
    }

    /// Removes and returns the statements that lead to the current lookup tables, if they can be repeated.
    pub(super) fn take_log(&mut self) -> Option<Vec<Logged>> {
        let log = self.log.take();
        if self.tables.lookups.is_empty() { Some(Vec::new()) } else { log }
    }

    pub(super) fn extend_log(&mut self, log: Option<Vec<Logged>>, next: Logged) {
        self.log = log.filter(|log| log.len() < LOG_MAX);
        if let Some(log) = &mut self.log {
            log.push(next);
        }
    }

    /// Forgets the lookup tables that a statement opened and did not change, so that later ones read them again.
    pub(super) fn release_unchanged(&mut self) {
        self.tables.lookups.retain(|_, opened| opened.is_changed);
    }

    pub(super) fn lookup_changes(&self) -> Result<Vec<LookupChange>, SqlError> {
        let exists = |opened: &Opened| opened.revision != 0 || opened.table.is_some();
        let changed = self.tables.lookups.iter().filter(|(_, opened)| opened.is_changed && exists(opened));
        let change = |(name, opened): (&String, &Opened)| -> Result<LookupChange, SqlError> {
            let table = opened.table.as_ref().map(|table| table.encode(name)).transpose()?;
            Ok(LookupChange { name: name.clone(), expected_revision: opened.revision, table })
        };
        changed.map(change).collect()
    }

    /// Ends a transaction whose lookup tables and events have been stored.
    pub(super) fn commit(&mut self) {
        let mut temp = std::mem::take(&mut self.tables.temp);
        temp.retain(|_, table| table.on_commit != OnCommit::Drop);
        for table in temp.values_mut().filter(|table| table.on_commit == OnCommit::DeleteRows) {
            *table = Arc::new(table.emptied());
        }
        self.begin(temp);
    }

    fn begin(&mut self, temp: BTreeMap<String, Arc<Table>>) {
        let tables = Tables { temp: temp.clone(), ..Tables::default() };
        *self = Self { tables, committed: temp, warnings: std::mem::take(&mut self.warnings), ..Self::default() };
    }

    fn savepoint(&self, name: &str) -> Result<usize, SqlError> {
        let found = self.savepoints.iter().rposition(|savepoint| savepoint.name == name);
        found.ok_or_else(|| {
            SqlError::new(sqlstate::INVALID_SAVEPOINT_SPECIFICATION, format!("savepoint \"{name}\" does not exist"))
        })
    }
}

/// The temporary tables and uncommitted writes of one connection. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct SessionWrites {
    state: Arc<Mutex<State>>,
    /// The extra tables of a query that is part of a write. `None` for a client's query.
    scratch: Option<Entries>,
}

impl SessionWrites {
    pub(super) fn with<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        change(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn set_scratch(&mut self, scratch: Entries) {
        self.scratch = Some(scratch);
    }

    /// Discards the transaction's writes. Returns the number of its events that were stored already and remain.
    pub fn roll_back(&self) -> usize {
        self.with(|state| {
            let stored = state.stored_events;
            let temp = std::mem::take(&mut state.committed);
            state.begin(temp);
            stored
        })
    }

    /// Queues warnings of a query or a definition, which the client receives like those of writes.
    pub(crate) fn warn(&self, messages: Vec<String>) {
        self.with(|state| {
            // A statement may plan its query more than once.
            for message in messages {
                if state.warnings.iter().all(|warning| warning.message != message) {
                    state.warnings.push(SqlError::new(sqlstate::WARNING, message));
                }
            }
        });
    }

    /// Removes and returns the warnings of writes, oldest first.
    pub fn take_warnings(&self) -> Vec<SqlError> {
        self.with(|state| std::mem::take(&mut state.warnings))
    }

    /// Drops all temporary tables, outside a transaction block.
    pub fn discard_temp(&self) {
        self.with(|state| state.tables.temp.clear());
    }

    /// Whether the transaction has created, changed or dropped a lookup table, or has edited a definition.
    pub fn has_changed_lookups(&self) -> bool {
        self.with(|state| state.tables.has_shared_changes())
    }

    /// Runs `SAVEPOINT`.
    pub fn savepoint(&self, name: &str) {
        self.with(|state| {
            if state.savepoints.len() == SAVEPOINTS_MAX {
                state.savepoints.pop_front();
            }
            state.savepoints.push_back(Savepoint {
                name: name.to_owned(),
                tables: state.tables.clone(),
                events: state.events.len(),
                has_correction: state.correction.is_some(),
            });
        });
    }

    /// Runs `RELEASE SAVEPOINT`.
    pub fn release(&self, name: &str) -> Result<(), SqlError> {
        self.with(|state| state.savepoint(name).map(|at| state.savepoints.truncate(at)))
    }

    /// Runs `ROLLBACK TO SAVEPOINT`.
    pub fn roll_back_to(&self, name: &str) -> Result<(), SqlError> {
        self.with(|state| {
            let at = state.savepoint(name)?;
            state.savepoints.truncate(at + 1);
            let Savepoint { tables, events, has_correction, .. } = state.savepoints[at].clone();
            state.correction.take_if(|_| !has_correction);
            let first = events.min(state.events.len());
            let bytes: usize = state.events.drain(first..).map(|event| event_bytes(&event) + EVENT_BYTES).sum();
            state.events_charge.shrink(bytes);
            (state.tables, state.log) = (tables, None);
            Ok(())
        })
    }

    /// Returns whether a name is that of a temporary table, or of a table that the running write has made.
    pub(crate) fn is_temporary(&self, name: &str) -> bool {
        self.scratch.as_ref().is_some_and(|scratch| scratch.contains_key(name))
            || self.with(|state| state.tables.temp.contains_key(name))
    }

    /// Returns the connection's own tables as a query sees them. `runs` is false if the query is only described.
    pub(crate) fn visible(&self, statement: Option<&Statement>, runs: bool) -> Result<VisibleTables, SqlError> {
        let mut relations = BTreeSet::<String>::new();
        let mut qualified = Vec::<String>::new();
        if let Some(statement) = statement {
            let _all = visit_relations(statement, |name| {
                let mut parts = name.0.iter().rev().filter_map(|part| part.as_ident().map(spelled));
                match (parts.next(), parts.next().as_deref()) {
                    (None, _) | (_, Some("galoo" | TEMP_SCHEMA)) => {}
                    (Some(table), schema) => {
                        qualified.extend((schema == Some(PUBLIC)).then(|| table.clone()));
                        relations.insert(stored_name(schema.unwrap_or(PUBLIC), &table));
                    }
                }
                ControlFlow::<()>::Continue(())
            });
        }
        self.with(|state| {
            let Tables { temp, lookups, edits } = &state.tables;
            let edits = edits.clone();
            if let Some(name) = qualified.iter().find(|name| temp.contains_key(*name)) {
                return Err(unsupported(&format!("reading public.{name} while a temporary table has that name")));
            }
            let mut own: Entries = temp.iter().map(|(name, table)| (name.clone(), Entry::of(table))).collect();
            own.extend(self.scratch.clone().unwrap_or_default());
            relations.retain(|name| !own.contains_key(name));
            let lookups = lookups.iter().map(|(name, opened)| (name.clone(), opened.table.as_deref().map(Entry::of)));
            let lookups: BTreeMap<_, _> = lookups.collect();
            if self.scratch.is_none() && !relations.is_empty() {
                // The client may see the changed rows, so its statements can no longer be repeated unnoticed.
                state.log = None;
            }
            let is_private = self.scratch.is_some() || !own.is_empty() || !lookups.is_empty() || state.has_events();
            let is_private = is_private || !edits.is_empty();
            let hides_events = runs && state.has_events();
            Ok(VisibleTables { temp: own, lookups, edits, relations, hides_events, is_private })
        })
    }
}
