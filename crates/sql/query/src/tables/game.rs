//! The schema provider for a game's tables.
//!
//! Each table is created only when a statement names it, so statements that do not read a wide table do not pay for
//! building its schema.

use std::{
    collections::BTreeSet,
    fmt,
    sync::{Arc, OnceLock},
};

use datafusion::{
    catalog::{SchemaProvider, TableProvider},
    common::{ScalarValue, plan_err},
    datasource::{ViewTable, provider_as_source},
    error::{DataFusionError, Result},
    execution::session_state::SessionState,
    logical_expr::{LogicalPlanBuilder, TableType, ident, lit},
    prelude::SessionContext,
};
use futures::future::BoxFuture;
use galoo_proto::{
    entity, leaderboard::SQL_TABLE as LEADERBOARDS, limits::VIEW_PARTS_MAX, meta::ViewDefinition, rollup::Rollup,
};
use galoo_storage::{
    rollup::{
        definition::{drift::Drift, versions::RollupVersions},
        read::cache::RollupCache,
    },
    view::{Ids, View},
};

use super::events::TIE_KEY;
use crate::{
    EventsTable, ReadSnapshot, RollupTable, StateTable,
    assumed_types::{self, AssumedTypes, Purpose},
    external,
    semantics::{UsedColumns, instants},
    tables::{
        events::Layouts,
        leaderboards::LeaderboardsTable,
        provider_methods::{TableFuture, forward_table},
        state::{ColumnCache, statement::used_columns},
    },
};

const EVENTS: &str = "events";
/// The table that the analysis functions read: `events` with the tie keys. It is not listed.
pub(crate) const TIED_EVENTS: &str = "~events";
const STATE: &str = "state";
const STATE_VERSIONS: &str = "state_versions";
const PLAYERS: &str = "players";

/// The names of the built-in tables that every game has.
pub(crate) const OWN_TABLES: [&str; 4] = entity::BUILT_IN_TABLES;

/// The rollup definitions of a set of shards. They are loaded lazily, because loading reads every shard and most
/// statements need none.
#[derive(Default)]
pub(crate) struct Rollups {
    shards: Arc<[View]>,
    cached: OnceLock<Vec<RollupVersions>>,
}

impl Rollups {
    pub(crate) fn of(shards: Arc<[View]>) -> Arc<Self> {
        Arc::new(Self { shards, cached: OnceLock::new() })
    }

    pub(crate) fn all(&self) -> Result<&[RollupVersions]> {
        if let Some(cached) = self.cached.get() {
            return Ok(cached);
        }
        let read = RollupVersions::all(&self.shards).map_err(external)?;
        Ok(self.cached.get_or_init(|| read))
    }
}

/// A game's tables in one read snapshot. A snapshot without shards has no tables.
#[derive(Clone)]
pub(crate) struct GameTables {
    pub(crate) game: Arc<str>,
    pub(crate) snapshot: ReadSnapshot,
    pub(crate) rollups: Arc<Rollups>,
    /// The base session, without a catalog, from which query sessions are cloned.
    pub(crate) session: Arc<SessionState>,
    pub(crate) cache: Arc<RollupCache>,
    pub(crate) layouts: Layouts,
    pub(crate) columns: ColumnCache,
    pub(crate) partitions: usize,
    /// The nesting depth of the views being planned. The meta group rejects cyclic views.
    pub(crate) depth: usize,
    /// The property types of the definition that is being planned.
    pub(crate) assumed: AssumedTypes,
    /// Whether the column `seq` of `events` has the tie keys, so that an updated event keeps its place.
    pub(crate) orders_ties: bool,
}

impl GameTables {
    /// Creates a session whose default schema contains these tables.
    pub(crate) fn context(self) -> Result<SessionContext> {
        let session = self.session.clone();
        let game = self.game.clone();
        let time_zone = self.snapshot.time_zone.clone();
        let has_zoned_times = self.snapshot.has_zoned_times;
        let prefixes = Arc::new(crate::analytics::analysis::EntityPrefixes(self.entity_prefixes()));
        let partitions = self.partitions.max(2);
        let tables = Arc::new(self);
        let context = crate::context(&session, &game, tables.clone())?;
        crate::schemas::register(&context, &tables)?;
        let state = context.state_ref();
        let mut state = state.write();
        state.config_mut().set_extension(prefixes);
        let options = state.config_mut().options_mut();
        options.execution.target_partitions = options.execution.target_partitions.min(partitions);
        options.set("galoo.time_zone", &time_zone)?;
        options.set("galoo.has_zoned_times", if has_zoned_times { "true" } else { "false" })?;
        Ok(context)
    }

    /// Returns the `events` table. With `AS OF`, it contains only events ingested up to that time.
    fn events(&self, has_tie_keys: bool) -> Result<Arc<dyn TableProvider>> {
        let shards = self.snapshot.shards.clone();
        let rollups = self.rollups.clone();
        let cache = self.cache.clone();
        let mut events = EventsTable::new(shards, rollups, cache, &self.layouts, self.partitions)?;
        events.as_of_ms = self.snapshot.as_of.map(|as_of| as_of.millis());
        let events = events.with_unlisted(|| used_columns(if has_tie_keys { TIED_EVENTS } else { EVENTS }))?;
        let events = events.with_types(self.assumed.get().unwrap_or_default());
        let events = Arc::new(if has_tie_keys || self.orders_ties { events.with_tie_keys() } else { events });
        if self.snapshot.as_of.is_none() && !self.orders_ties {
            return Ok(events);
        }

        let schema = events.schema();
        let mut plan = LogicalPlanBuilder::scan(EVENTS, provider_as_source(events), None)?;
        if let Some(as_of) = self.snapshot.as_of {
            let as_of = ScalarValue::TimestampMillisecond(Some(as_of.millis().cast_signed()), None);
            plan = plan.filter(ident("ingest_time").lt_eq(lit(as_of)))?;
        }
        if self.orders_ties {
            let others =
                schema.fields().iter().map(|field| field.name()).filter(|name| *name != "seq" && *name != TIE_KEY);
            plan = plan.project(others.map(ident).chain([ident(TIE_KEY).alias("seq")]))?;
        }
        let instants: &[&str] = if self.snapshot.has_zoned_times { &["event_time", "ingest_time"] } else { &[] };
        Ok(Arc::new(ViewTable::new(instants::with_instants(plan.build()?, instants)?, None)))
    }

    /// Plans a view over the same snapshot.
    async fn view(&self, view: &ViewDefinition) -> Result<Arc<dyn TableProvider>> {
        if self.depth >= VIEW_PARTS_MAX {
            return plan_err!("view {:?} is nested more than {VIEW_PARTS_MAX} views deep", view.name);
        }
        // The outermost definition chooses the types of the views in it, so that the searches do not multiply.
        let has_types = self.assumed.get().is_some();
        let assumed = if has_types { self.assumed.clone() } else { AssumedTypes::default() };
        let orders_ties = view.is_metric && view.name == "sessions";
        let mut tables = Self { depth: self.depth + 1, assumed, orders_ties, ..self.clone() };
        tables.snapshot.has_zoned_times = view.has_zoned_times && !view.is_metric;
        if view.is_metric {
            // The days of the game metrics are UTC days in every session.
            tables.snapshot.time_zone.clear();
        }
        let query = crate::metrics::without_entities(view, &self.entity_prefixes());
        let plan = match crate::metrics::native::plan(&tables, view).await.transpose() {
            Some(plan) => plan,
            None if has_types => crate::dialect::syntax::plan_with_types(&tables.context()?.state(), &query).await,
            None => assumed_types::plan_text(&tables.context()?.state(), &query, Purpose::Stored).await,
        };
        // An error names the view that failed and the one that the statement reads. A cycle has many more in between.
        let plan = plan.map_err(|error| match error {
            DataFusionError::Context(..) if self.depth > 0 => error,
            _ => error.context(format!("view {:?}", view.name)),
        })?;
        let shows_instants = view.is_metric && view.has_zoned_times && self.snapshot.has_zoned_times;
        let plan = if shows_instants { instants::with_instants(plan, &crate::metrics::INSTANTS)? } else { plan };
        Ok(Arc::new(ViewTable::new(plan, Some(view.query.clone()))))
    }

    /// Returns the prefixes of the ids that are not players.
    pub(crate) fn entity_prefixes(&self) -> Vec<String> {
        entity::prefixes(&self.snapshot.entity_kinds)
    }

    /// Returns the ids in the table `name`, if it is `players` or the table of a kind of entity.
    fn ids_of(&self, name: &str) -> Option<Ids> {
        match entity::kind_named(&self.snapshot.entity_kinds, name) {
            Some(kind) => Some(Ids::With(kind.prefix.clone())),
            None => (name == PLAYERS).then(|| Ids::Without(self.entity_prefixes())),
        }
    }

    fn is_leaderboards(&self, name: &str) -> bool {
        name == LEADERBOARDS && LeaderboardsTable::exists(&self.snapshot.shards)
    }

    fn find_view(&self, name: &str) -> Option<&ViewDefinition> {
        self.snapshot.views.iter().find(|view| view.name == name)
    }

    /// Returns the rollup and the tier index of the table `name`.
    fn find_tier(&self, name: &str) -> Result<Option<(RollupVersions, usize)>> {
        RollupVersions::of_table(&self.snapshot.shards, name).map_err(external)
    }

    /// Returns whether `name` is a rollup table. DataFusion's table listings cannot fail, so they omit an unreadable
    /// rollup. A query that names it gets the error.
    fn is_tier(&self, name: &str) -> bool {
        matches!(self.find_tier(name), Ok(Some(_)))
    }

    /// Returns the table `name` with the `used` columns, if a [direct read](crate::direct) can use it.
    pub(crate) async fn direct_table(&self, name: &str, used: &UsedColumns) -> Result<Option<Arc<dyn TableProvider>>> {
        if self.snapshot.shards.is_empty() || self.snapshot.shards.iter().any(|view| view.remote_location().is_some()) {
            return Ok(None);
        }
        if let Some(ids) = self.ids_of(name) {
            return Ok(Some(Arc::new(StateTable::rows(self, name, ids, used)?)));
        }
        if ![STATE, LEADERBOARDS].contains(&name) || self.find_view(name).is_some() {
            return Ok(None);
        }
        // A table of the game may have taken the name.
        let is_built_in = |table: &Arc<dyn TableProvider>| name == STATE || table.is::<LeaderboardsTable>();
        Ok(self.create_table(name).await?.filter(is_built_in))
    }

    /// Returns `events` for a direct read of the `used` columns, unless the type of one is doubtful.
    pub(crate) fn direct_events(&self, used: &UsedColumns) -> Result<Option<Arc<dyn TableProvider>>> {
        let shards = self.snapshot.shards.clone();
        if shards.is_empty() || shards.iter().any(|view| view.remote_location().is_some()) {
            return Ok(None);
        }
        let events =
            EventsTable::new(shards, self.rollups.clone(), self.cache.clone(), &self.layouts, self.partitions)?;
        let events = events.with_unlisted(|| UsedColumns::named(used.names.iter().cloned(), false))?;
        if events.type_warnings().iter().any(|(column, _)| used.names.contains(column)) {
            return Ok(None);
        }
        Ok(Some(Arc::new(events)))
    }

    /// Implements [`SchemaProvider::table`].
    fn find_table<'a>(&'a self, name: &'a str) -> TableFuture<'a> {
        Box::pin(self.create_table(name))
    }

    /// Creates the table `name`, or returns `None` if the game has no such table.
    async fn create_table(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        if self.snapshot.shards.is_empty() {
            return Ok(None);
        }
        let (shards, as_of) = (self.snapshot.shards.clone(), self.snapshot.as_of);
        // Rollups and views cannot be created under these names, so they never shadow a built-in table.
        match name {
            EVENTS | TIED_EVENTS => return Ok(Some(self.events(name == TIED_EVENTS)?)),
            STATE => return Ok(Some(Arc::new(StateTable::cells(shards, as_of, self.partitions)))),
            STATE_VERSIONS => return Ok(Some(Arc::new(StateTable::versions(shards, as_of, self.partitions)))),
            _ => {}
        }
        if let Some(ids) = self.ids_of(name) {
            let rows = StateTable::rows(self, name, ids, &used_columns(name))?;
            return Ok(Some(Arc::new(rows.with_numbers(&self.assumed.numeric_cells()))));
        }
        if let Some(lookups) = &self.snapshot.lookups
            && lookups.table_exist(name)
        {
            return lookups.table(name).await;
        }
        if let Some((rollup, tier)) = self.find_tier(name)? {
            let stored = shards[0].rollup(rollup.newest.id).map_err(external)?.unwrap_or_default();
            let prefixes = if stored.is_metric { self.entity_prefixes() } else { Vec::new() };
            let catalog = || self.layouts.catalog(&shards);
            let (rollup, drift) =
                Drift::with_entities(&shards, rollup, catalog, Some(prefixes.as_slice())).map_err(external)?;
            let table = RollupTable::new(shards, rollup, tier, self.cache.clone()).with_drift(drift);
            let table =
                table.with_mixed_columns(|| self.layouts.catalog(&self.snapshot.shards), &self.assumed.numeric_cells());
            let mut table = table.map_err(external)?.without_entities(prefixes);
            table.instants = stored.zoned_columns.into();
            return Ok(Some(Arc::new(if as_of.is_some() { table.mark_historical() } else { table })));
        }
        match self.find_view(name) {
            Some(view) => Ok(Some(self.view(view).await?)),
            // These names are not reserved, so the game's own tables take precedence.
            None if self.is_leaderboards(name) => Ok(Some(Arc::new(LeaderboardsTable::new(shards, as_of.is_some())))),
            None if name == entity::STATE_CELLS_TABLE => {
                Ok(Some(Arc::new(StateTable::whole_cells(shards, as_of, self.partitions))))
            }
            None => Ok(None),
        }
    }
}

impl fmt::Debug for GameTables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GameTables").field("names", &self.table_names()).finish_non_exhaustive()
    }
}

impl SchemaProvider for GameTables {
    fn table_names(&self) -> Vec<String> {
        let Some(first) = self.snapshot.shards.first() else { return Vec::new() };
        let rollups = first.rollups().unwrap_or_default();
        let tiers: BTreeSet<_> = rollups.iter().flat_map(Rollup::tables).filter(|name| self.is_tier(name)).collect();
        let own = OWN_TABLES.map(str::to_owned).into_iter().chain(tiers);
        let own = own.chain(self.snapshot.entity_kinds.iter().map(|kind| kind.name.clone()));
        let own = own.chain(self.snapshot.lookups.iter().flat_map(|lookups| lookups.table_names()));
        let mut names: Vec<String> = own.chain(self.snapshot.views.iter().map(|view| view.name.clone())).collect();
        if !names.iter().any(|name| name == LEADERBOARDS) && self.is_leaderboards(LEADERBOARDS) {
            names.push(LEADERBOARDS.to_owned());
        }
        // This provider resolves every stored name, but it lists only those of `public`.
        names.retain(|name| crate::schemas::split(&self.snapshot.schemas, name).0 == crate::PUBLIC);
        names
    }

    fn table_exist(&self, name: &str) -> bool {
        if self.snapshot.lookups.as_ref().is_some_and(|lookups| lookups.table_exist(name)) || self.is_leaderboards(name)
        {
            return true;
        }
        !self.snapshot.shards.is_empty()
            && (OWN_TABLES.contains(&name)
                || [TIED_EVENTS, entity::STATE_CELLS_TABLE].contains(&name)
                || self.ids_of(name).is_some()
                || self.is_tier(name)
                || self.find_view(name).is_some())
    }

    forward_table!(find_table);

    // See `provider_methods` for the reason for this signature.
    fn table_type<'schema: 'future, 'name: 'future, 'future>(
        &'schema self,
        name: &'name str,
    ) -> BoxFuture<'future, Result<Option<TableType>>> {
        let kind = if self.find_view(name).is_some() { TableType::View } else { TableType::Base };
        Box::pin(std::future::ready(Ok(self.table_exist(name).then_some(kind))))
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::{
        RollupId, command::command::Body, meta::ViewDefinition, rollup::Rollup, value::FamilyDefinition,
    };
    use galoo_storage::{
        engine::{Family, WriteBatch},
        key,
    };
    use prost::Message;

    use crate::fixture::{Fixture, KEYSPACE, event};

    /// Covers properties named like built-in columns, and names that would collide with their prefixed form.
    #[tokio::test]
    async fn every_property_has_a_column_of_its_own() {
        let mut world = Fixture::empty();
        let properties =
            r#"{"seq":7,"prop.seq":8,"prop.prop.seq":9,"prop.x":1,"x":2,"player_id":"other","properties":true}"#;
        world.append(vec![event("ann", 5, "login", properties), event("bob", 6, "login", "{}")]);
        for step in ["chunk", "segment"] {
            let columns = r#"player_id, seq, "prop.seq", "prop.prop.seq", "prop.prop.prop.seq", "prop.x", x, "prop.player_id", "prop.properties""#;
            let rows = world.rows(&format!("SELECT {columns} FROM events")).await;
            let words =
                |row: &String| row.replace(['|', ' '], " ").split_whitespace().map(str::to_owned).collect::<Vec<_>>();
            let rows: Vec<_> = rows.iter().map(words).collect();
            assert_eq!(rows[0][2..], ["7", "8", "9", "1", "2", "other", "true"], "{step}");
            assert_eq!(rows[1].len(), 2, "{step}: {rows:?}");
            assert_eq!(world.rows("SELECT * FROM events").await.len(), 2, "{step}");
            assert_eq!(
                world.rows(r#"SELECT count(*), count("prop.seq") FROM events"#).await,
                ["| 2        | 1                      |"]
            );
            if step == "chunk" {
                world.build();
            }
        }
    }

    #[tokio::test]
    async fn every_cell_has_a_column_of_its_own() {
        let mut world = Fixture::empty();
        world.put("ann", &[("f", "b", 1), ("g", "b", 2), ("h", "f:b", 3), ("f", "player_id", 4), ("f", "gold", 5)]);
        let rows = world.rows(r#"SELECT player_id, "f:b", "g:b", "h:f:b", "f:player_id", gold FROM players"#).await;
        assert_eq!(rows[0].split('|').map(str::trim).collect::<Vec<_>>(), ["", "ann", "1", "2", "3", "4", "5", ""]);
        assert_eq!(world.rows("SELECT * FROM players").await.len(), 1);
    }

    #[tokio::test]
    async fn state_versions_lists_the_retained_versions_of_a_cell() {
        let mut world = Fixture::empty();
        let family = FamilyDefinition { name: "s".into(), versions_max: 3, revision: 1, ..Default::default() };
        world.apply(Body::DefineFamily(family));
        (1..=5).for_each(|gold| world.put("ann", &[("s", "gold", gold)]));
        for (table, values) in [("state", "5"), ("state_versions", "345")] {
            let rows = world.ordered(&format!("SELECT value FROM {table} ORDER BY version")).await.concat();
            assert_eq!(rows.replace(['|', ' '], ""), values);
        }
    }

    #[tokio::test]
    async fn an_unreadable_rollup_does_not_hide_other_rollups() {
        let mut world = Fixture::new();
        let select = "SELECT time_bucket('1 week', event_time) AS week, count(*) AS n FROM events GROUP BY 1";
        world.define(1, "broken", select).await.expect("defined");
        world.define(2, "whole", select).await.expect("defined");
        let broken = Rollup { tiers: Vec::new(), ..world.view().rollups().expect("reads")[0].clone() };
        let mut batch = WriteBatch::default();
        batch.put(Family::Meta, key::rollup(KEYSPACE, RollupId(1)), broken.encode_to_vec());
        world.engine.write(batch).expect("writes");
        let listed = "SELECT table_name FROM information_schema.columns WHERE column_name = 'week'";
        assert_eq!(world.rows(listed).await, ["| whole      |"]);
        assert_eq!(world.rows("SELECT n FROM whole").await, ["| 600 |"]);
        let error = world.context().sql("SELECT n FROM broken").await.expect_err("it has no buckets");
        assert!(error.to_string().contains("0 tiers"), "{error}");
    }

    /// A corrupt row fails only the queries that read it.
    #[tokio::test]
    async fn a_player_filter_limits_the_state_scan() {
        let mut world = Fixture::empty();
        for player in ["ann", "bob", "cid"] {
            world.put(player, &[("s", "gold", 5)]);
        }
        let mut batch = WriteBatch::default();
        batch.put(Family::Cells, key::row(KEYSPACE, "broken"), Vec::new());
        batch.put(Family::Cells, key::cell(KEYSPACE, "broken", "s", "gold"), vec![0xff]);
        world.engine.write(batch).expect("writes");
        let all: Result<Vec<_>, _> = world.view().state_rows(None, None, 1).expect("opens").collect();
        assert!(all.is_err(), "the row can be read");
        for table in ["state", "state_versions", "players"] {
            for (filter, count) in [
                ("player_id = 'ann'", 1),
                ("player_id IN ('cid', 'nobody', 'ann', 'ann')", 2),
                ("player_id IN ('cid', 'ann')", 2),
                ("player_id = 'nobody'", 0),
                ("player_id = 'ann' AND player_id = 'bob'", 0),
            ] {
                let rows = world.rows(&format!("SELECT * FROM {table} WHERE {filter}")).await;
                assert_eq!(rows.len(), count, "{table} where {filter}");
            }
        }
    }

    #[tokio::test]
    async fn an_error_in_nested_views_names_only_the_outermost_and_the_innermost() {
        let mut world = Fixture::empty();
        // A shard cannot be read before its first write.
        world.put("ann", &[("s", "gold", 1)]);
        for (name, source) in [("first", "second"), ("second", "third"), ("third", "missing")] {
            let query = format!("SELECT * FROM {source}");
            world.views.push(ViewDefinition { name: name.to_owned(), query, ..ViewDefinition::default() });
        }
        let error = Fixture::plan(&world.context().state(), "SELECT * FROM first").await.unwrap_err().to_string();
        let is_named = ["first", "second", "third", "missing"].map(|name| error.contains(name));
        assert_eq!(is_named, [true, false, true, true], "{error}");
    }
}
