//! A test fixture that runs queries against a single in-memory shard.

use std::{collections::BTreeMap, sync::Arc};

use arrow::record_batch::RecordBatch;
use datafusion::{physical_plan::collect, prelude::SessionContext};
use galoo_proto::{
    ChunkId, GameId, Keyspace, ShardId, TokenRange,
    command::{AppendEvents, Command, DropEventsBefore, DropRollup, MutatePlayer, PropertyKinds, Seal, command::Body},
    meta::ViewDefinition,
    rollup::Rollup,
    value::{EntityKind, Event, Mutation, Value, mutation::Change, value::Kind},
};
use galoo_storage::index::maintenance::Planner;
use galoo_storage::{
    compaction::{build_segment, commit_segment},
    engine::memory::MemoryEngine,
    properties,
    rollup::{
        Definition, FORMAT_VERSION,
        definition::versions::RollupVersions,
        maintain::{
            materialize,
            materialize::{Priority, StepLimits},
        },
    },
    segment::SegmentFiles,
    shard::Shard,
    view::View,
};
use prost::Message;

use crate::{
    Engine, Options, ReadSnapshot,
    rollup::{
        define::{self, DefineError},
        statement::{NewRollup, Statement},
    },
    views::{self, NewView},
};

pub(crate) const KEYSPACE: Keyspace = Keyspace(1);

pub(crate) fn event(player: &str, event_time_ms: i64, event_type: &str, properties: &str) -> Event {
    Event {
        player_id: player.to_owned(),
        event_time_ms,
        event_type: event_type.to_owned(),
        properties: properties.to_owned(),
        ..Default::default()
    }
}

/// An in-memory shard with a query engine.
pub(crate) struct Fixture {
    pub(crate) engine: Arc<dyn galoo_storage::engine::Engine>,
    shard: Shard,
    files: Arc<SegmentFiles>,
    pub(crate) queries: Engine,
    pub(crate) views: Vec<ViewDefinition>,
    pub(crate) entity_kinds: Vec<EntityKind>,
    /// The format of all commands but appends.
    pub(crate) format: u32,
    _dir: tempfile::TempDir,
}

impl Fixture {
    pub(crate) fn empty() -> Self {
        Self::empty_shard(ShardId(2))
    }

    pub(crate) fn empty_shard(id: ShardId) -> Self {
        let engine: Arc<dyn galoo_storage::engine::Engine> = Arc::new(MemoryEngine::default());
        let dir = tempfile::tempdir().expect("a directory");
        let files = Arc::new(SegmentFiles::new(dir.path()).expect("files"));
        let shard = Shard::open(engine.clone(), files.clone(), KEYSPACE, id, GameId(1), TokenRange::FULL);
        let shard = shard.expect("opens");
        let queries = Engine::new(Options::default(), Arc::default(), Vec::new()).expect("engine");
        Self { engine, shard, files, queries, views: Vec::new(), entity_kinds: Vec::new(), format: 1, _dir: dir }
    }

    /// Creates a shard with 600 events.
    pub(crate) fn new() -> Self {
        let mut world = Self::empty();
        let events = (0..600i64).map(|i| {
            let properties = match i % 5 {
                0 => String::new(),
                1 => format!(r#"{{"item":"sword","price":{i}}}"#),
                2 => format!(r#"{{"item":null,"price":{i},"weight":0.{i}}}"#),
                3 => format!(r#"{{"item":"bow","weight":{i}.25,"pve":true}}"#),
                _ => r#"{"pve":false,"price":-3}"#.to_owned(),
            };
            event(&format!("p{}", i % 7), i * 61_000, ["login", "buy", "kill"][i as usize % 3], &properties)
        });
        world.append(events.collect());
        world
    }

    pub(crate) fn apply(&mut self, body: Body) {
        let index = self.shard.applied() + 1;
        let version = if matches!(body, Body::Append(_)) { galoo_storage::shard::FORMAT_VERSION } else { self.format };
        let command = Command { version, hlc: index << 16, body: Some(body) };
        self.shard.apply(index, &[&command.encode_to_vec()]).expect("applies");
    }

    pub(crate) fn append(&mut self, events: Vec<Event>) {
        let mut kinds: BTreeMap<String, properties::Profile> = BTreeMap::new();
        for (name, kind) in
            events.iter().flat_map(|event| properties::check_profiles(&event.properties).expect("valid"))
        {
            let seen_kinds = kinds.entry(name.into_owned()).or_default();
            *seen_kinds = seen_kinds.with(kind);
        }
        let properties = kinds.into_iter().map(|(name, kinds)| PropertyKinds { name, kinds: kinds.bits() });
        self.apply(Body::Append(AppendEvents {
            range: Some(TokenRange::FULL.into()),
            events,
            properties: properties.collect(),
            ..AppendEvents::default()
        }));
    }

    /// Writes integers to a player's cells, given as (family, qualifier, value).
    pub(crate) fn put(&mut self, player: &str, cells: &[(&str, &str, i64)]) {
        let mutations = cells.iter().map(|(family, qualifier, value)| Mutation {
            family: (*family).to_owned(),
            qualifier: (*qualifier).to_owned(),
            change: Some(Change::Put(Value { kind: Some(Kind::Int(*value)) })),
            ..Default::default()
        });
        self.apply(Body::Mutate(MutatePlayer {
            range: Some(TokenRange::FULL.into()),
            batch: None,
            player_id: player.to_owned(),
            preconditions: Vec::new(),
            mutations: mutations.collect(),
            ..Default::default()
        }));
    }

    /// Completes the indexes that have been declared.
    pub(crate) fn build_indexes(&mut self) {
        for step in Planner::default().plan(&self.view(), 1_000).expect("plans").steps {
            self.apply(Body::MaintainIndex(step));
        }
    }

    pub(crate) fn view(&self) -> View {
        View::open(self.engine.snapshot(), KEYSPACE, self.files.clone()).expect("opens").expect("there")
    }

    pub(crate) fn context(&self) -> SessionContext {
        let snapshot = ReadSnapshot { views: self.views.clone().into(), ..ReadSnapshot::of(&[self.view()]) };
        let snapshot = ReadSnapshot { entity_kinds: self.entity_kinds.clone().into(), ..snapshot };
        self.queries.context("g", snapshot).expect("context")
    }

    pub(crate) async fn define(&mut self, id: u64, name: &str, select: &str) -> Result<(), DefineError> {
        let statement = format!("CREATE ROLLUP \"{name}\" AS {select}");
        let Some(Statement::Create { rollup, .. }) = Statement::parse(&statement)? else {
            panic!("{statement} creates none");
        };
        self.create_rollup(id, &rollup).await
    }

    pub(crate) async fn create_rollup(&mut self, id: u64, rollup: &NewRollup) -> Result<(), DefineError> {
        let rollup = define::plan(&self.context(), rollup).await?;
        self.apply(Body::DefineRollup(Rollup { id, ..rollup }));
        Ok(())
    }

    /// Runs an `ALTER ROLLUP` statement, defining the new version under `id`.
    pub(crate) async fn alter(&mut self, id: u64, statement: &str) -> Result<(), DefineError> {
        let Some(Statement::Alter { name, added, .. }) = Statement::parse(statement)? else {
            panic!("{statement} alters none");
        };
        let rollups = self.view().rollups().expect("reads");
        let existing = rollups.iter().rfind(|rollup| rollup.name == name).expect("a rollup of that name");
        // Clear the fields that the shard fills in, to match the meta group's copy of the definition.
        let existing = Rollup { events_from_ms: 0, defined_hlc: 0, ..existing.clone() };
        let rollup = define::extend(&self.context(), &existing, &added).await?;
        self.apply(Body::DefineRollup(Rollup { id, ..rollup }));
        Ok(())
    }

    /// Ends the replaced rollup versions whose successors have caught up. Returns the end time of each, or `None` for a
    /// version that was dropped.
    pub(crate) fn end_rollups(&mut self) -> Vec<Option<i64>> {
        let views = [self.view()];
        let all = RollupVersions::all(&views).expect("reads");
        let endings: Vec<_> = all.iter().flat_map(|versions| versions.endings(&views).expect("reads")).collect();
        for (id, ends_ms) in &endings {
            let existing = views[0].rollup(*id).expect("reads").expect("a rollup");
            self.apply(match ends_ms {
                Some(_) => Body::DefineRollup(Rollup { version: FORMAT_VERSION, ends_ms: *ends_ms, ..existing }),
                None => Body::DropRollup(DropRollup { id: id.0 }),
            });
        }
        endings.into_iter().map(|(_, ends_ms)| ends_ms).collect()
    }

    /// Creates a view that later queries can use.
    pub(crate) async fn create_view(&mut self, view: &NewView) -> Result<ViewDefinition, DefineError> {
        let view = views::plan(&self.context(), view).await?;
        self.views.push(view.clone());
        Ok(view)
    }

    /// Drops the events before `time_ms`.
    pub(crate) fn drop_before(&mut self, time_ms: i64) {
        self.apply(Body::DropEventsBefore(DropEventsBefore { time_ms }));
    }

    fn seal(&mut self) -> ChunkId {
        let chunk = self.shard.state().open.unwrap_or_default().id;
        self.apply(Body::Seal(Seal { chunk }));
        ChunkId(chunk)
    }

    /// Seals the open chunk and builds a segment from it.
    pub(crate) fn build(&mut self) {
        let chunk = self.seal();
        // Even a few events get several runs.
        let layout = galoo_storage::segment::Layout { run_events_min: 64, player_events_min: 0, ..Default::default() };
        let record = build_segment(&self.view(), &self.files, KEYSPACE, chunk, chunk, layout).expect("builds");
        assert!(commit_segment(&self.engine, KEYSPACE, &record).expect("commits"));
    }

    /// Seals the open chunk and materializes all sealed events in every rollup.
    pub(crate) fn materialize(&mut self) {
        self.seal();
        for rollup in self.view().rollups().expect("reads").iter() {
            let definition = Definition::parse(rollup).expect("valid");
            let next = |view: &View| {
                materialize::prepare_one(view, &definition, Priority::Materialize, &StepLimits::default())
            };
            while let Some(materialization) = next(&self.view()).expect("prepares") {
                assert!(materialize::commit(&self.engine, KEYSPACE, materialization).expect("commits"));
            }
        }
    }

    /// Returns a query's rows as sorted text, with the rollup rewrite disabled.
    pub(crate) async fn raw(&self, sql: &str) -> Vec<String> {
        let mut rows = self.with_setting("galoo.rewrite", "false", sql).await;
        rows.sort();
        rows
    }

    /// Returns a query's rows as text, with one session setting changed.
    pub(crate) async fn with_setting(&self, name: &str, value: &str, sql: &str) -> Vec<String> {
        let context = self.context();
        context.state_ref().write().config_mut().options_mut().set(name, value).expect("a setting");
        Self::run_query(&context, sql).await
    }

    /// Returns a query's rows as text, in result order.
    pub(crate) async fn ordered(&self, sql: &str) -> Vec<String> {
        Self::run_query(&self.context(), sql).await
    }

    async fn run_query(context: &SessionContext, sql: &str) -> Vec<String> {
        let session = context.state();
        let plan = Self::plan(&session, sql).await.expect("plans");
        let plan = crate::physical_plan(&session, &plan).await.expect("plans");
        Self::lines(&collect(plan, session.task_ctx()).await.expect("runs"))
    }

    /// Returns a query's rows as text, in result order, without using the fast paths.
    pub(crate) async fn planned(&self, sql: &str) -> Vec<String> {
        let session = self.context().state();
        let plan = Self::plan(&session, sql).await.expect("plans");
        let plan = session.create_physical_plan(&plan).await.expect("plans");
        Self::lines(&collect(plan, session.task_ctx()).await.expect("runs"))
    }

    /// Plans a query or its EXPLAIN.
    pub(crate) async fn plan(
        session: &datafusion::execution::SessionState,
        sql: &str,
    ) -> datafusion::error::Result<datafusion::logical_expr::LogicalPlan> {
        let statement = crate::limits::parser(sql)?.parse_statement()?;
        crate::semantics::plan(session, statement).await.map(crate::semantics::unmarked)
    }

    pub(crate) fn lines(batches: &[RecordBatch]) -> Vec<String> {
        let text = arrow::util::pretty::pretty_format_batches(batches).expect("prints").to_string();
        text.lines().skip(3).filter(|line| line.starts_with('|')).map(str::to_owned).collect()
    }

    /// Returns a query's rows as sorted text.
    pub(crate) async fn rows(&self, sql: &str) -> Vec<String> {
        let mut rows = self.ordered(sql).await;
        rows.sort();
        rows
    }
}
