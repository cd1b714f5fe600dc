//! The export of a player: everything that an erasure would remove.

use std::{collections::BTreeSet, sync::Arc};

use futures::{StreamExt, TryStreamExt, stream};
use galoo_proto::{
    Hlc,
    data::{ExportPlayerRequest, ExportedRecord, RollupColumn, RollupRow, ScanResponse},
    meta::LookupTable,
    validate,
    value::{Null, Value, value::Kind},
};
use galoo_storage::{
    cell::NEVER,
    changes::{ChangeFilter, PageLimits},
    engine::Direction,
    key::{Export, RowKind, Selection},
    leaderboard::entries_of_player,
    rollup::{
        definition::versions::RollupVersions,
        read::{Parts, PlayerRows, Slice},
    },
    scan::{Column, EventFilter},
    view::{CellQuery, HistoryPage, HistoryQuery, JobRows, View},
};
use prost::Message;
use serde_json::json;
use tonic::Status;

use super::{PAGE_BYTES_MAX, PAGE_EVENTS_MAX, Pager, Pages, Sink, scan, scan_player};
use crate::{
    NodeError,
    features::rollup::columns::columns,
    service::{
        RequestContext, Service,
        routing::{Scope, data_client},
    },
    transport::Peer,
    writes::quarantine::QuarantinedEvent,
};

/// Collects the items of an export into pages of bounded size.
struct Exporter<'a> {
    sink: &'a Sink,
    view: &'a View,
    player: &'a str,
    page: ScanResponse,
    bytes: usize,
}

fn text(text: impl Into<String>) -> Option<Kind> {
    Some(Kind::String(text.into()))
}

fn number(number: u64) -> Option<Kind> {
    Some(Kind::Int(number.cast_signed()))
}

impl Exporter<'_> {
    /// Sends the current page, if it has any item.
    fn flush(&mut self) -> Result<(), NodeError> {
        if std::mem::take(&mut self.bytes) == 0 {
            return Ok(());
        }
        // The client has disconnected, so the error only ends the export.
        self.sink.blocking_send(Ok(std::mem::take(&mut self.page))).map_err(|_| galoo_storage::Error::Cancelled.into())
    }

    fn push<M: Message>(&mut self, item: M, list: fn(&mut ScanResponse) -> &mut Vec<M>) -> Result<(), NodeError> {
        self.bytes += item.encoded_len() + 1;
        list(&mut self.page).push(item);
        if self.bytes >= PAGE_BYTES_MAX { self.flush() } else { Ok(()) }
    }

    /// Adds a record. A field without a value is null.
    fn record<const N: usize>(&mut self, kind: &str, fields: [(&str, Option<Kind>); N]) -> Result<(), NodeError> {
        let field = |(name, kind): (&str, Option<Kind>)| RollupColumn {
            name: name.to_owned(),
            value: Some(Value { kind: kind.or(Some(Kind::Null(Null::Null.into()))) }),
        };
        self.push(ExportedRecord { kind: kind.to_owned(), fields: fields.map(field).into() }, |page| &mut page.records)
    }

    fn cells(&mut self) -> Result<(), NodeError> {
        for cell in self.view.cells(self.player, &CellQuery { versions: usize::MAX, ..Selection::Row.into() })? {
            self.push(cell, |page| &mut page.cells)?;
        }
        // A read of the row omits the cells of its large Redis collections, which may not fit in memory.
        let mut after = None;
        loop {
            let cells = self.view.overflow_page(self.player, after.as_ref(), PAGE_BYTES_MAX)?;
            after = cells.last().cloned();
            if after.is_none() {
                return Ok(());
            }
            cells.into_iter().try_for_each(|cell| self.push(cell, |page| &mut page.cells))?;
        }
    }

    /// Adds the replaced, deleted and expired values that the history still has.
    fn past_values(&mut self) -> Result<(), NodeError> {
        let mut query =
            HistoryQuery { selection: Selection::Row, times: Hlc(0)..NEVER, cursor: None, limit: usize::MAX };
        loop {
            let HistoryPage { changes, next } = self.view.history(self.player, &query)?;
            for change in changes {
                let Some(value) = change.old_value else { continue };
                let fields = [
                    ("family", text(change.family)),
                    ("qualifier", text(change.qualifier)),
                    ("value", value.kind),
                    ("until_ms", number(Hlc(change.version).millis())),
                ];
                self.record("past_value", fields)?;
            }
            if next.is_none() {
                return Ok(());
            }
            query.cursor = next;
        }
    }

    /// Adds the rows of the producers column family. Each [`RowKind`] names its part.
    fn rows(&mut self, tables: &[Arc<LookupTable>]) -> Result<(), NodeError> {
        let parts: BTreeSet<Export> = RowKind::ALL.iter().map(|kind| kind.rules().export).collect();
        for part in parts {
            match part {
                Export::Omitted | Export::Derived => {}
                Export::Identity => self.identity()?,
                Export::Scores => {
                    for entry in entries_of_player(self.view, self.player)? {
                        self.push(entry, |page| &mut page.leaderboard_entries)?;
                    }
                }
                Export::TableRows => tables.iter().try_for_each(|table| self.table_rows(table))?,
                Export::Changes => self.changes()?,
                Export::JobRows => self.job_rows()?,
            }
        }
        Ok(())
    }

    fn identity(&mut self) -> Result<(), NodeError> {
        let identity = self.view.identity(self.player)?;
        if identity.alias_of.is_empty() && identity.aliases.is_empty() {
            return Ok(());
        }
        let alias_of = text(&identity.alias_of).filter(|_| !identity.alias_of.is_empty());
        let aliases = Some(Kind::Json(json!(identity.aliases).to_string()));
        self.record("identity", [("player_id", text(self.player)), ("alias_of", alias_of), ("aliases", aliases)])
    }

    fn table_rows(&mut self, table: &LookupTable) -> Result<(), NodeError> {
        let mut sent = Ok(());
        self.view.visit_table_rows(table, self.player, &mut |row| {
            sent = self.record("table_row", [("table", text(&table.name)), ("columns", Some(Kind::Json(row)))]);
            sent.is_ok()
        })?;
        sent
    }

    fn changes(&mut self) -> Result<(), NodeError> {
        let filter = ChangeFilter { players: BTreeSet::from([self.player.to_owned()]), ..ChangeFilter::default() };
        let limits = PageLimits { items: PAGE_EVENTS_MAX, bytes: PAGE_BYTES_MAX };
        let last_seq = self.view.change_log().last_seq;
        let mut after = 0;
        while after < last_seq {
            let page = self.view.changes_between(after, last_seq, &filter, limits)?;
            after = page.next.seq;
            // The notice of an erasure names no cell.
            for change in page.changes.into_iter().filter(|change| !change.family.is_empty()) {
                let fields = [
                    ("change", text(change.kind().as_str_name().to_lowercase())),
                    ("family", text(change.family)),
                    ("qualifier", text(change.qualifier)),
                    ("time_ms", number(Hlc(change.version).millis())),
                    ("old", change.old_value.and_then(|value| value.kind)),
                    ("new", change.new_value.and_then(|value| value.kind)),
                ];
                self.record("change", fields)?;
            }
        }
        Ok(())
    }

    fn job_rows(&mut self) -> Result<(), NodeError> {
        for (kind, state) in [(JobRows::Pending, "pending"), (JobRows::Rejected, "rejected")] {
            for (job, row) in self.view.job_rows_of(self.player, kind)? {
                let inputs: Vec<_> = row.inputs.into_iter().map(|input| input.text).collect();
                let fields = [
                    ("job", text(format!("{job:016x}"))),
                    ("state", text(state)),
                    ("family", text(row.family)),
                    ("qualifier", text(row.qualifier)),
                    ("inputs", Some(Kind::Json(json!(inputs).to_string()))),
                    ("reason", text(row.reason)),
                ];
                self.record("job_row", fields)?;
            }
        }
        Ok(())
    }

    fn quarantined(&mut self, event: QuarantinedEvent) -> Result<(), NodeError> {
        let properties = if event.properties.is_empty() { "{}".to_owned() } else { event.properties };
        let fields = [
            ("player_id", text(event.player_id)),
            ("event_time_ms", Some(Kind::Int(event.event_time_ms))),
            ("event_type", text(event.event_type)),
            ("properties", Some(Kind::Json(properties))),
            ("reason", text(event.reason)),
            ("quarantined_ms", Some(Kind::Int(event.quarantined_ms))),
        ];
        self.record("quarantined_event", fields)
    }

    fn events(&mut self) -> Result<(), NodeError> {
        self.flush()?;
        let filter = EventFilter::player(self.player);
        scan_player(Pager::new(self.sink, 0), self.view, &filter, &Column::event(None), Direction::Forward, None)
    }

    /// Adds the rows of all rollup tables that name the player, as they appear in SQL.
    fn rollup_rows(&mut self) -> Result<(), NodeError> {
        let views = std::slice::from_ref(self.view);
        for rollup in RollupVersions::all(views)?.iter().filter(|rollup| rollup.newest.groups_by_player()) {
            for tier in 0..rollup.newest.tiers.len() {
                for (definition, buckets_ms) in rollup.stretches(views, tier, usize::MAX, &(i64::MIN..i64::MAX))? {
                    let slice = Slice { definition: definition.clone(), tier, buckets_ms, parts: Parts::ALL };
                    let mut rows = PlayerRows::open(self.view, &slice, self.player)?;
                    while let Some(row) = rows.next()? {
                        let row = RollupRow { table: definition.table(tier), columns: columns(&definition, &row)? };
                        self.push(row, |page| &mut page.rollup_rows)?;
                    }
                }
            }
        }
        Ok(())
    }
}

impl Service {
    /// Streams everything that is stored about a player, and then about the ids that aliases have merged with it.
    pub async fn export_player(&self, context: RequestContext, request: ExportPlayerRequest) -> Result<Pages, Status> {
        if context.is_forwarded {
            return self.export_id(context, request).await;
        }
        validate::player_id(&request.player_id).map_err(NodeError::from)?;
        let merged = self.merged_ids(&request.game, &request.player_id).await?;
        let game = request.game.clone();
        let own = self.export_id(context, request).await?;

        // Each id is opened only when the client has read the previous one, because it holds a snapshot and a thread.
        let service = self.clone();
        let others = stream::iter(merged).then(move |player_id| {
            let service = service.clone();
            let request = ExportPlayerRequest { game: game.clone(), player_id };
            async move { service.export_id(RequestContext::default(), request).await }
        });
        Ok(Box::pin(own.chain(others.try_flatten())))
    }

    async fn export_id(&self, context: RequestContext, request: ExportPlayerRequest) -> Result<Pages, Status> {
        let node = self.node()?;
        let call = |peer: Arc<Peer>, request| async move { data_client(&peer)?.export_player(request).await };
        if let Some(response) =
            Scope::Player(&request.game, &request.player_id).relay(node, context, &request, call).await?
        {
            return Ok(Box::pin(response));
        }
        let ExportPlayerRequest { game, player_id } = request;

        // The tables are read first, so that the shard has all parts that they list.
        let (meta, id) = node.catalog().read_latest_meta(&game).await?;
        let has_players = |table: &&Arc<LookupTable>| table.parts.iter().any(|part| part.has_players);
        let tables: Vec<_> = meta.lookup_tables(id).filter(has_players).cloned().collect();
        let quarantined = node.writes().quarantined_of(&game, &player_id).await?;
        let view = node.reads().player_view(&game, &player_id).await?;

        Ok(scan(move |sink| {
            let mut exporter =
                Exporter { sink, view: &view, player: &player_id, page: ScanResponse::default(), bytes: 0 };
            exporter.cells()?;
            exporter.past_values()?;
            exporter.rows(&tables)?;
            for event in quarantined {
                exporter.quarantined(event?)?;
            }
            exporter.events()?;
            exporter.rollup_rows()?;
            exporter.flush()
        }))
    }
}
