//! SQL cursors: `DECLARE`, `FETCH`, `MOVE` and `CLOSE`.
//!
//! A cursor is a running query that only moves forward. Like a suspended portal, it holds a read snapshot and one batch
//! until its last row is read. It holds batches and not encoded rows, because each `FETCH` chooses its own format. The
//! protocol's `Describe`, `Execute` and `Close` accept a cursor's name as a portal's.

use std::{collections::HashMap, sync::Arc};

use datafusion::{
    arrow::{array::RecordBatch, datatypes::SchemaRef},
    error::DataFusionError,
    execution::SendableRecordBatchStream,
    physical_plan::stream::RecordBatchStreamAdapter,
};
use futures::{StreamExt, stream};
use galoo_pgtypes::sqlstate;
use galoo_sql::{
    Columns, SqlError,
    parse::{Declare, Direction, Fetch, Kind, Statement},
    plan::{self, Planned},
    session::no_cursor,
};
use tokio::sync::Mutex;

use super::{Portal, State};
use crate::{
    connection::Connection,
    link::Failure,
    rows::{Cursor, Describe, Progress},
};

/// The open cursors of a connection.
#[derive(Default)]
pub(crate) struct Cursors {
    open: HashMap<String, Declared>,
    /// The number of cursors declared so far, and that number at the start of the transaction.
    count: u64,
    count_at_start: u64,
}

struct Declared {
    /// The value of [`Cursors::count`] before the declaration.
    number: u64,
    is_held: bool,
    /// The format codes that apply unless a `Bind` chooses others.
    formats: [i16; 1],
    columns: Columns,
    schema: SchemaRef,
    rows: Arc<Mutex<Rows>>,
}

/// The unread rows of a cursor.
struct Rows {
    /// `None` once a read has passed the last row.
    stream: Option<SendableRecordBatchStream>,
    batch: RecordBatch,
    /// The number of rows read so far.
    position: usize,
}

impl Rows {
    /// Reads between 1 and `count` rows, or returns `None` at the end.
    async fn read(&mut self, count: usize) -> Result<Option<RecordBatch>, DataFusionError> {
        while self.batch.num_rows() == 0 {
            let Some(stream) = &mut self.stream else { return Ok(None) };
            match stream.next().await.transpose()? {
                Some(batch) => self.batch = batch,
                None => self.stream = None,
            }
        }
        let count = count.min(self.batch.num_rows());
        let first = self.batch.slice(0, count);
        self.batch = self.batch.slice(count, self.batch.num_rows() - count);
        self.position += count;
        Ok(Some(first))
    }

    /// Discards up to `count` rows, and returns their number.
    async fn skip(&mut self, count: usize) -> Result<usize, SqlError> {
        let mut left = count;
        while left > 0 {
            let Some(batch) = self.read(left).await? else { break };
            left -= batch.num_rows();
        }
        Ok(count - left)
    }

    fn is_on_row(&self) -> bool {
        self.position > 0 && self.stream.is_some()
    }

    /// Returns how many rows to skip and how many to read after them, or `None` if that requires going back.
    fn steps(&self, direction: Direction) -> Option<(usize, usize)> {
        match direction {
            Direction::Forward(0) | Direction::Relative(0) => (!self.is_on_row()).then_some((0, 0)),
            Direction::Forward(count) => Some((0, count)),
            Direction::Relative(distance) => Some((distance - 1, 1)),
            Direction::Absolute(0) => (self.position == 0).then_some((0, 0)),
            Direction::Absolute(row) => Some((row.checked_sub(self.position + 1)?, 1)),
            Direction::Backward => None,
        }
    }
}

impl Cursors {
    /// Returns the number of cursors declared so far, for [`Self::close_since`].
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Closes the cursors that were declared after the first `count`.
    pub(crate) fn close_since(&mut self, count: u64) {
        self.open.retain(|_, cursor| cursor.number < count);
    }

    /// Closes a cursor, and returns whether it existed.
    pub(crate) fn close(&mut self, name: &str) -> bool {
        self.open.remove(name).is_some()
    }

    /// Closes the cursors that the transaction declared.
    pub(crate) fn roll_back(&mut self) {
        self.close_since(self.count_at_start);
    }

    /// Closes the cursors without `WITH HOLD`.
    pub(crate) fn end_transaction(&mut self) {
        self.open.retain(|_, cursor| cursor.is_held);
        self.count_at_start = self.count;
    }

    /// Whether no cursor is open.
    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Whether a cursor still holds a read snapshot.
    pub(crate) fn is_reading(&self) -> bool {
        self.open.values().any(|cursor| cursor.rows.try_lock().is_ok_and(|rows| rows.stream.is_some()))
    }

    fn get(&self, name: &str) -> Result<&Declared, SqlError> {
        self.open.get(name).ok_or_else(|| no_cursor(name))
    }
}

impl Connection {
    /// Runs `DECLARE` in a simple query. A query of several statements counts as a transaction block.
    pub(crate) async fn run_declare(&mut self, declare: &Declare, is_alone: bool) -> Result<(), Failure> {
        self.check_declare(declare, is_alone)?;
        let planned = self.plan(&declare.query, true).await?;
        let columns = Columns::of_query(&planned.plan, &declare.query);
        self.open_cursor(declare, planned, columns).await
    }

    fn check_declare(&self, declare: &Declare, needs_block: bool) -> Result<(), SqlError> {
        if needs_block && !declare.is_held && !self.session.is_in_block() {
            return Err(SqlError::new(
                sqlstate::NO_ACTIVE_SQL_TRANSACTION,
                "DECLARE CURSOR can only be used in transaction blocks",
            ));
        }
        if self.objects.cursors.open.contains_key(&declare.name) || self.objects.portals.contains_key(&declare.name) {
            return Err(SqlError::new(
                sqlstate::DUPLICATE_CURSOR,
                format!("cursor \"{}\" already exists", declare.name),
            ));
        }
        let max = self.shared.sql.limits.portals_max;
        if self.objects.cursors.open.len() + self.objects.portals.len() >= max {
            return Err(SqlError::new(
                sqlstate::PROGRAM_LIMIT_EXCEEDED,
                format!("a connection may open at most {max} cursors and portals"),
            )
            .with_hint("release unused cursors with CLOSE"));
        }
        Ok(())
    }

    async fn open_cursor(&mut self, declare: &Declare, planned: Planned, columns: Columns) -> Result<(), Failure> {
        planned.warnings().iter().for_each(|warning| self.sender.outbox.warning(warning));
        let stream =
            self.link.guard(async { Ok(plan::execute(&self.shared.sql, planned.without_retry()).await?) }).await?;
        let schema = stream.schema();
        let rows = Rows { stream: Some(stream), batch: RecordBatch::new_empty(schema.clone()), position: 0 };
        let declared = Declared {
            number: self.objects.cursors.count,
            is_held: declare.is_held,
            formats: [i16::from(declare.is_binary)],
            columns,
            schema,
            rows: Arc::new(Mutex::new(rows)),
        };
        self.objects.cursors.count += 1;
        self.objects.cursors.open.insert(declare.name.clone(), declared);
        self.sender.outbox.command_complete("DECLARE CURSOR");
        Ok(())
    }

    /// Runs `FETCH` in a simple query.
    pub(crate) async fn run_fetch(&mut self, fetch: &Fetch) -> Result<(), Failure> {
        let mut result = self.begin_fetch(fetch, None).await?;
        self.sender.outbox.row_description(result.fields());
        self.send_fetched(&fetch.name, &mut result, usize::MAX).await.map(drop)
    }

    /// Runs `MOVE`, and returns the number of rows that the same `FETCH` would return.
    pub(crate) async fn run_move(&mut self, fetch: &Fetch) -> Result<usize, Failure> {
        if matches!(fetch.direction, Direction::Forward(0) | Direction::Relative(0)) {
            let rows = self.objects.cursors.get(&fetch.name)?.rows.clone();
            let is_on_row = rows.lock().await.is_on_row();
            return Ok(usize::from(is_on_row));
        }
        let count = self.seek(fetch).await?;
        self.skip(&fetch.name, count).await
    }

    /// Moves a cursor to the rows that `fetch` reads, and returns their maximum number.
    async fn seek(&mut self, fetch: &Fetch) -> Result<usize, Failure> {
        let rows = self.objects.cursors.get(&fetch.name)?.rows.clone();
        let steps = rows.lock().await.steps(fetch.direction);
        let (skipped, count) = steps.ok_or_else(|| {
            SqlError::new(sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE, "cursor can only scan forward")
                .with_hint("galoo does not support scrolling: declare the cursor again")
        })?;
        self.skip(&fetch.name, skipped).await?;
        Ok(count)
    }

    async fn skip(&mut self, name: &str, count: usize) -> Result<usize, Failure> {
        let rows = self.objects.cursors.get(name)?.rows.clone();
        let work = async move {
            let mut rows = rows.lock().await;
            let skipped = rows.skip(count).await;
            skipped.map_err(Failure::from)
        };
        let skipped = self.link.guard(work).await;
        self.close_if_failed(name, skipped)
    }

    /// Closes a cursor after a failed read, because its position is then unknown to the client.
    fn close_if_failed<T>(&mut self, name: &str, result: Result<T, Failure>) -> Result<T, Failure> {
        if result.is_err() {
            self.objects.cursors.close(name);
        }
        result
    }

    /// Returns the result of a `FETCH`, in the given formats or else in the cursor's.
    async fn begin_fetch(&mut self, fetch: &Fetch, formats: Option<&[i16]>) -> Result<Box<Cursor>, Failure> {
        let count = self.seek(fetch).await?;
        let declared = self.objects.cursors.get(&fetch.name)?;
        let fields = declared.columns.describe(formats.unwrap_or(&declared.formats))?;
        let batches = stream::try_unfold((declared.rows.clone(), count), next_batch);
        let batches = Box::pin(RecordBatchStreamAdapter::new(declared.schema.clone(), batches));
        let zone = self.settings().time_zone();
        let result = Cursor::new(declared.columns.clone(), fields, batches).in_zone(zone);
        Ok(Box::new(result.limited(self.shared.sql.limits.rows_max)))
    }

    async fn send_fetched(&mut self, name: &str, result: &mut Cursor, rows_max: usize) -> Result<Progress, Failure> {
        let sent = result.send(&mut self.link, &mut self.sender, rows_max).await;
        let progress = self.close_if_failed(name, sent)?;
        match progress {
            Progress::Done(rows) => self.sender.outbox.command_complete(&format!("FETCH {rows}")),
            Progress::Suspended => self.sender.outbox.portal_suspended(),
        }
        Ok(progress)
    }

    /// Describes the rows of a cursor, in the given formats or else in its own.
    pub(super) fn describe_cursor(&mut self, name: &str, formats: Option<&[i16]>) -> Result<(), SqlError> {
        match self.objects.cursors.open.get(name) {
            Some(declared) => {
                let fields = declared.columns.describe(formats.unwrap_or(&declared.formats))?;
                self.sender.outbox.row_description(&fields);
            }
            None => self.sender.outbox.no_data(),
        }
        Ok(())
    }

    fn is_cursor(&self, name: &str) -> bool {
        self.objects.cursors.open.contains_key(name) && !self.objects.portals.contains_key(name)
    }

    /// Handles a `Describe` message for a portal or a cursor.
    pub(crate) async fn describe_portal_or_cursor(&mut self, name: &str) -> Result<(), Failure> {
        if self.is_cursor(name) {
            self.describe_cursor(name, None)?;
        } else if self.objects.portals.get(name).is_some_and(|portal| portal.prepared.declares.is_some()) {
            self.sender.outbox.no_data();
        } else {
            self.describe_portal(name).await?;
        }
        Ok(())
    }

    /// Handles an `Execute` message for a portal or a cursor.
    pub(crate) async fn execute_portal_or_cursor(&mut self, name: &str, rows_max: usize) -> Result<(), Failure> {
        if self.is_cursor(name) {
            let fetch = Fetch { name: name.to_owned(), direction: Direction::Forward(rows_max) };
            self.begin_execution(&Statement::fetch(fetch.clone()), false).await?;
            let mut result = self.begin_fetch(&fetch, None).await?;
            let sent = result.send(&mut self.link, &mut self.sender, usize::MAX).await;
            match self.close_if_failed(name, sent)? {
                Progress::Done(rows) if rows < rows_max => {
                    self.sender.outbox.command_complete(&format!("SELECT {rows}"))
                }
                _ => self.sender.outbox.portal_suspended(),
            }
            return Ok(());
        }
        let uses_cursor = self.objects.portals.get(name).is_some_and(|portal| {
            portal.prepared.declares.is_some() || matches!(portal.prepared.statement.kind, Kind::Fetch(_))
        });
        let Some(mut portal) = uses_cursor.then(|| self.objects.portals.remove(name)).flatten() else {
            return self.execute(name, rows_max).await;
        };
        Box::pin(self.execute_on_cursor(name, &mut portal, rows_max)).await?;
        self.objects.portals.insert(name.to_owned(), portal);
        Ok(())
    }

    /// Executes the portal of a `DECLARE` or `FETCH` statement.
    async fn execute_on_cursor(&mut self, name: &str, portal: &mut Portal, rows_max: usize) -> Result<(), Failure> {
        let prepared = portal.prepared.clone();
        let is_suspended = matches!(portal.state, State::Running(_));
        self.begin_execution(&prepared.statement, is_suspended).await?;
        if let (Some(declare), Kind::Query(parsed)) = (&prepared.declares, &prepared.statement.kind) {
            self.check_declare(declare, true)?;
            if matches!(portal.state, State::Bound) {
                let planned = self.plan(parsed, true).await?;
                portal.ready(planned, parsed)?;
            }
            if let State::Planned(planned, columns, _) = std::mem::replace(&mut portal.state, State::Done) {
                return self.open_cursor(declare, *planned, columns).await;
            }
        } else if let Kind::Fetch(fetch) = &prepared.statement.kind {
            let mut result = match std::mem::replace(&mut portal.state, State::Done) {
                State::Bound => self.begin_fetch(fetch, Some(portal.formats.as_slice())).await?,
                State::Running(result) => result,
                _ => {
                    self.sender.outbox.command_complete("FETCH 0");
                    return Ok(());
                }
            };
            if self.send_fetched(&fetch.name, &mut result, rows_max).await? == Progress::Suspended {
                portal.state = State::Running(result);
            }
            return Ok(());
        }
        Err(SqlError::new(sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE, format!("portal \"{name}\" cannot be run again"))
            .into())
    }
}

/// A cursor's rows, and how many of them a `FETCH` may still read.
type Remaining = (Arc<Mutex<Rows>>, usize);

async fn next_batch((rows, left): Remaining) -> Result<Option<(RecordBatch, Remaining)>, DataFusionError> {
    if left == 0 {
        return Ok(None);
    }
    let Some(batch) = rows.lock().await.read(left).await? else { return Ok(None) };
    let left = left - batch.num_rows();
    Ok(Some((batch, (rows, left))))
}
