//! Runs `DELETE` and `UPDATE` on `events`.
//!
//! Each becomes a query that returns the player and the sequence number of every affected event, and for `UPDATE` the
//! columns of its replacement. The transaction holds the result until it commits, so a rollback makes it a dry run.

use datafusion::arrow::{
    array::{AsArray, RecordBatch},
    compute::cast as cast_array,
    datatypes::{DataType, Int64Type, TimeUnit, TimestampMillisecondType},
};
use datafusion::sql::sqlparser::ast::Query;
use futures::TryStreamExt;
use galoo_node::EventChange;
use galoo_operations::statements;
use galoo_pgtypes::{Type, sqlstate};
use galoo_proto::{GameId, Seq, access::is_reserved, validate::event_bytes};

use super::{
    Writer,
    convert::datum,
    insert::kinds_of,
    memory::Charge,
    replacement::EventUpdate,
    run::{EVENTS, Found, Run, not_writable},
    state::{EVENT_BYTES, EVENTS_BYTES_MAX},
    unsupported,
    visible::Entries,
};
use crate::{
    SnapshotScope, SqlError,
    access::{Action, Permission},
    catalog::PUBLIC,
    parse::write::{Change, Name},
    trees,
};

/// The columns that identify an event. They come first in the query.
const KEY_COLUMNS: [&str; 3] = ["seq", "player_id", "event_time"];

/// The uncommitted result of a `DELETE` or `UPDATE` on `events`.
#[derive(Debug)]
pub(super) struct Correction {
    game: GameId,
    changes: Vec<EventChange>,
    /// The earliest time of the events, in Unix milliseconds.
    earliest_ms: i64,
    is_update: bool,
    charge: Charge,
}

impl Correction {
    /// Adds the events of a query's rows. `columns` builds the replacements of an `UPDATE`.
    fn add(
        &mut self,
        run: &Run<'_>,
        (batch, kinds): (&RecordBatch, &[Type]),
        columns: Option<&EventUpdate>,
    ) -> Result<(), SqlError> {
        let seqs = cast_array(batch.column(0), &DataType::Int64)?;
        let players = cast_array(batch.column(1), &DataType::Utf8View)?;
        let times = cast_array(batch.column(2), &DataType::Timestamp(TimeUnit::Millisecond, None))?;
        let times = times.as_primitive::<TimestampMillisecondType>().values();
        self.earliest_ms = times.iter().copied().fold(self.earliest_ms, i64::min);

        let mut bytes = batch.num_rows() * size_of::<EventChange>();
        for (row, seq) in seqs.as_primitive::<Int64Type>().values().iter().enumerate() {
            let mut replacement = None;
            if let Some(columns) = columns {
                let values = batch.columns().iter().zip(kinds).skip(1);
                let values = values.map(|(array, kind)| datum(array.as_ref(), row, *kind));
                let event = columns.event(values.collect::<Result<_, _>>()?, &run.zone)?;
                bytes += event_bytes(&event) + EVENT_BYTES;
                replacement = Some(Box::new(event));
            }
            let player = players.as_string_view().value(row);
            self.changes.push(EventChange::new(player, Seq(seq.cast_unsigned()), replacement));
        }

        if self.charge.bytes() + bytes > EVENTS_BYTES_MAX {
            let message = format!("the events that one statement changes may take at most {EVENTS_BYTES_MAX} bytes");
            return Err(SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message)
                .with_hint("nothing was changed; divide the statement, for example by event_time"));
        }
        self.charge.grow(bytes)
    }
}

impl Run<'_> {
    /// Returns whether a statement's target is `events`.
    pub(super) async fn is_events(&self, name: &Name) -> Result<bool, SqlError> {
        Ok(name.table == EVENTS && matches!(self.find(self.schema_of(name)?, EVENTS).await?, Found::Events))
    }

    /// Authorizes a correction, and returns its query. For an `UPDATE`, it also returns the meaning of the columns
    /// after the first. Unless the query `runs`, it casts the new values, which gives parameters their types.
    pub(super) async fn correction_query(
        &self,
        change: &Change,
        runs: bool,
    ) -> Result<(Query, Option<EventUpdate>), SqlError> {
        let verb = if change.assignments.is_empty() { "DELETE" } else { "UPDATE" };
        let Some(filter) = &change.filter else {
            let hint = "add a WHERE clause; to change all events, write WHERE true";
            return Err(not_writable(&format!("{verb} without WHERE"), EVENTS).with_hint(hint));
        };
        let rule = statements::correction(&self.writer.identity.database, !change.assignments.is_empty(), None);
        self.writer.identity.access.authorize(&rule).await?;
        self.check_writable(verb)?;

        let is_assigned = |column: &str| change.assignments.iter().any(|(name, _)| name == column);
        if let Some(column) = KEY_COLUMNS.into_iter().chain(["ingest_time"]).find(|column| is_assigned(column)) {
            return Err(unsupported(&format!("updating the {column} of events"))
                .with_hint("only event_type and properties can change; insert new events and delete the old ones"));
        }

        let mut items = Vec::from(KEY_COLUMNS.map(|name| trees::qualified(&change.alias, name)));
        let mut columns = None;
        if !change.assignments.is_empty() {
            let names: Vec<String> = change.assignments.iter().map(|(name, _)| name.clone()).collect();
            let schema = self.event_schema(&names).await?;
            let update = EventUpdate::new(change, &schema, runs, self.writer)?;
            items.extend(update.items.iter().cloned());
            columns = Some(update);
        }

        // The schema keeps a query of the `WITH` clause from taking the table's place.
        let mut from = trees::only(trees::table(&[PUBLIC, EVENTS], Some(&change.alias)));
        from.extend(change.from.iter().cloned());
        Ok((trees::select(trees::numbered(items), from, Some(filter.as_ref().clone())), columns))
    }

    /// Chooses the events of a correction, leaves it to the commit, and returns their number.
    pub(super) async fn correct(&self, change: &Change) -> Result<usize, SqlError> {
        let (query, columns) = self.correction_query(change, true).await?;
        let backend = self.writer.backend()?;
        let name = &self.writer.identity.database;

        // Sequence numbers are valid only in the game that the query reads, which a restore can replace. A
        // transaction's snapshot may be older than this statement.
        let mut game = backend.begin_correction(name).await?;
        let planned = self.plan_change(query, Entries::new()).await?;
        if let SnapshotScope::Transaction(snapshot) = self.writer.scope()
            && let Some(view) = snapshot.0.get().and_then(|views| views.first())
        {
            game = GameId(view.state().game);
        }

        let mut correction = Correction {
            game,
            changes: Vec::new(),
            earliest_ms: i64::MAX,
            is_update: !change.assignments.is_empty(),
            charge: Charge::default(),
        };
        // Only the plan tells JSON from text.
        let kinds = kinds_of(planned.plan.schema().as_arrow())?;
        let mut stream = self.stream(planned).await?;
        while let Some(batch) = stream.try_next().await? {
            correction.add(self, (&batch, &kinds), columns.as_ref())?;
        }
        drop(stream);

        // As in PostgreSQL, an event that joins several rows is changed once.
        correction.changes.sort_unstable_by_key(EventChange::position);
        correction.changes.dedup_by_key(|change| change.position());
        let count = correction.changes.len();
        if count > 0 {
            let warnings = backend.screen(name, &mut correction.changes).await?;
            let receipt = backend.correction_receipt(name, correction.earliest_ms).await?;
            self.writer.state(|state| {
                state.warnings.extend(receipt.into_iter().map(|line| SqlError::new(sqlstate::WARNING, line)));
                state.warnings.extend(columns.iter().flat_map(EventUpdate::warnings));
                state.warnings.extend(warnings);
                state.correction = Some(correction);
            });
        }
        Ok(count)
    }
}

impl Writer<'_> {
    /// Applies and audits the transaction's correction, if it has one.
    pub(super) async fn apply_correction(self) -> Result<(), SqlError> {
        let Some(correction) = self.state(|state| state.correction.take()) else { return Ok(()) };
        let Correction { game, changes, is_update, charge: _charge, .. } = correction;
        let access = &self.identity.access;
        let name = &self.identity.database;
        access.authorize(&statements::correction(name, is_update, None)).await?;
        if changes.iter().filter_map(|change| change.replacement.as_deref()).any(is_reserved) {
            access.require(Permission::Game(name, Action::Write)).await?;
        }

        let count = changes.len();
        let rule = statements::correction(name, is_update, Some(count));
        let skipped = access.audited(&rule, self.backend()?.correct(name, game, changes)).await?;
        self.state(|state| {
            state.stored_events += count - skipped;
            if skipped > 0 {
                let message =
                    format!("{skipped} of {count} events were skipped: they were deleted first, or have expired");
                state.warnings.push(SqlError::new(sqlstate::WARNING, message));
            }
        });
        Ok(())
    }
}
