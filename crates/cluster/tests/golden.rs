//! Golden tests: the meta group's stored records and log commands keep their exact encoding and stay readable.
//!
//! The `golden` directory has one subdirectory per command format version. After an intended format change, run with
//! `GALOO_BLESS=1` to write the files of the current version.

use std::{collections::BTreeSet, fs, path::Path, sync::Arc};

use galoo_cluster::{
    machine::{ApplyOutcome, META_KEYSPACE, Machine, MetaMachine},
    meta::{FORMAT_VERSION, MetaState},
};
use galoo_consensus::{Entry, StateMachine};
use galoo_proto::{
    meta,
    meta::{
        AdmitNode, AlterGame, CancelMerge, CancelSplit, ChangeLookupTables, CreateGame, CreateRollup, CreateView,
        DecideMerge, DeclareProperty, DefineFamily, DropFamily, DropGame, DropRollup, DropUser, DropViews, EndRollup,
        LookupChange, LookupTable, MetaCommand, MetaOutcome, NodeRecord, NodeState, PlanMerge, PlanSplit,
        PublishedRange, PublishedTable, RaiseVersion, RecordPublication, ReplicaGone, SetNodeState, SetReplicas,
        SetUser, SettleMerge, SettleReplicas, SplitShard, UpdateNode, UserRecord, ViewDefinition, meta_command::Body,
    },
    pipes,
    rollup::{Aggregate, Bucket, Column, Erasure, Rollup, Tier, column},
    value::{FamilyDefinition, PropertyDefinition, ValueKind},
};
use galoo_storage::{
    engine::{Direction, Engine, Family, WriteBatch, memory::MemoryEngine},
    key,
};
use prost::Message;

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden");

fn node(id: u64) -> NodeRecord {
    NodeRecord { id, grpc_addr: format!("10.0.0.{id}:7400"), zone: format!("zone{}", id % 2), ..Default::default() }
}

/// Returns every kind of command, including repeated and rejected ones. The final state has every kind of record.
fn commands() -> Vec<Vec<u8>> {
    let game = || "sc2".to_owned();
    let create =
        |name: &str, shards, replicas| Body::CreateGame(CreateGame { name: name.into(), shards, replicas, groups: 0 });
    let rollup = |name: &str| {
        let column = |name: &str, kind| Column { name: name.into(), kind: Some(kind) };
        let rollup = Rollup {
            version: 1,
            name: name.into(),
            statement: "SELECT time_bucket('1 hour', event_time) AS hour, count(*) AS events FROM events GROUP BY 1"
                .into(),
            tiers: vec![Tier { bucket_ms: 3_600_000, retention_ms: 86_400_000, ..Tier::default() }],
            columns: vec![
                column("hour", column::Kind::Bucket(Bucket {})),
                column("events", column::Kind::Aggregate(Aggregate::default())),
            ],
            groups_max: 1_000,
            erasure: Erasure::Subtract.into(),
            ..Rollup::default()
        };
        Body::CreateRollup(CreateRollup { game: game(), rollup: Some(rollup) })
    };
    let replacing = |name: &str, replaces| {
        let Body::CreateRollup(mut create) = rollup(name) else { unreachable!("it creates one") };
        create.rollup.iter_mut().for_each(|rollup| (rollup.version, rollup.replaces) = (2, replaces));
        Body::CreateRollup(create)
    };
    let family = |name: &str, versions_max| {
        let kind = ValueKind::Int.into();
        let family = FamilyDefinition { name: name.into(), versions_max, ttl_ms: 60_000, kind, ..Default::default() };
        Body::DefineFamily(DefineFamily { game: game(), family: Some(family) })
    };
    let declare = |name: &str, kind: ValueKind| {
        let property = Some(PropertyDefinition { name: name.into(), kind: kind.into() });
        Body::DeclareProperty(DeclareProperty { game: game(), property })
    };
    let view = |name: &str, reads: &[&str]| {
        let reads = reads.iter().map(|read| (*read).to_owned()).collect();
        let view = ViewDefinition {
            name: name.into(),
            query: "SELECT 1 AS one".into(),
            reads,
            is_metric: true,
            has_zoned_times: false,
        };
        Body::CreateView(CreateView { game: game(), view: Some(view), replace: true })
    };
    let user = |name: &str, exists| {
        let user = Some(UserRecord { name: name.into(), verifier: "SCRAM-SHA-256$4096:YQ==$Yg==:Yw==".into() });
        Body::SetUser(SetUser { user, exists, without_roles: false })
    };
    let api_key = |id: &str| {
        let (id, hash, scope) = (id.into(), vec![7; 32], meta::ApiKeyScope::Backend.into());
        Body::CreateApiKey(meta::ApiKeyRecord { id, game: game(), hash, scope, enabled: true, ..Default::default() })
    };
    let tokens = |change| Body::ChangePlayerTokens(meta::ChangePlayerTokens { game: 1, change: Some(change) });
    let secret = meta::SigningSecret { secret: vec![8; 32], created_ms: 1_767_225_600_000 };
    let create_index = |name: &str| {
        use galoo_proto::index::{Column, CreateIndexRequest, Index};
        let columns = vec![Column { family: "account".into(), qualifier: "profile".into(), path: vec!["name".into()] }];
        let index = Index { name: name.into(), columns, unique: true, ignore_case: true, id_prefix: "p".into(), id: 0 };
        Body::CreateIndex(CreateIndexRequest { game: game(), index: Some(index) })
    };
    let application = meta::Application { name: "Arena".into(), player_path: "user.id".into(), ..Default::default() };
    let alter =
        AlterGame { name: game(), events_retention_ms: Some(7_776_000_000), event_id_window_ms: Some(86_400_000) };
    let moved = NodeRecord { grpc_addr: "[::1]:7400".into(), ..node(2) };
    let (name, cells) = ("gold".to_owned(), "wallet".to_owned());
    let invariant = galoo_proto::value::Invariant { name, family: cells, floor: Some(0), ..Default::default() };
    let ranges = vec![PublishedRange { start: 0, seq: 7 }, PublishedRange { start: 1 << 63, seq: 9 }];
    let published = PublishedTable { location: "lake/sc2".into(), ranges, published_ms: 1_767_225_600_000 };
    let table = LookupTable {
        name: "items".into(),
        revision: 7,
        definition: "{}".into(),
        rows: vec![1, 2],
        ..Default::default()
    };
    let changes = vec![LookupChange { name: "items".into(), expected_revision: 0, table: Some(table) }];
    let leaderboard = |name: &str| {
        use galoo_proto::value::leaderboard::{Mode, Order, Period};
        let board = galoo_proto::value::Leaderboard {
            name: name.into(),
            family: "stats".into(),
            qualifier: "score".into(),
            mode: Mode::Sum.into(),
            order: Order::Ascending.into(),
            period: Period::Season.into(),
            season_start_ms: 1_767_225_600_000,
            season_length_ms: 86_400_000,
            periods_retained: 3,
            ..Default::default()
        };
        Body::CreateLeaderboard(meta::CreateLeaderboard { game: game(), leaderboard: Some(board) })
    };
    let conserved = galoo_proto::value::Invariant {
        name: "dropped".into(),
        qualifier: "gems".into(),
        ceiling: Some(9),
        conserved: true,
        ..invariant.clone()
    };
    let topic = |name: &str| Body::CreateTopic(pipes::Topic { partitions: 3, ..pipes::Topic::named(name) });
    let retention = Some(pipes::TopicSettings { retention_bytes: Some(1 << 30), ..Default::default() });
    let compacted = pipes::TopicSettings {
        partitions: Some(5),
        cleanup_policy: Some(pipes::CleanupPolicy::CompactDelete.into()),
        tombstone_retention_ms: Some(1),
        compaction_lag_ms_min: Some(2),
        compaction_lag_ms_max: Some(3),
        ..Default::default()
    };
    let pipe = |name: &str, definition| {
        Body::CreatePipe(pipes::Pipe {
            game: game(),
            name: name.into(),
            definition: Some(definition),
            ..Default::default()
        })
    };
    let mapping = vec![pipes::MappingOption { name: "player".into(), value: "Host".into() }];
    let source = pipes::Source {
        topic: "events".into(),
        mapping,
        from_end: true,
        start_offsets: vec![1, 0, 2],
        detects_fields: false,
    };
    let webhook = pipes::Webhook {
        url: "https://a.example/".into(),
        secret: "s".into(),
        batch_events_max: 5,
        attempts_max: 6,
        ..Default::default()
    };
    let templated = pipes::Webhook {
        headers: "a: b".into(),
        body: "c={{alert}}".into(),
        resolved_body: "d=1".into(),
        body_format: pipes::webhook::BodyFormat::Form.into(),
        ..webhook.clone()
    };
    let templated = pipes::Alert { query: "SELECT 1".into(), webhook: Some(templated), ..Default::default() };
    let alert = pipes::Alert {
        query: "SELECT 1".into(),
        every_ms: 1,
        hold_ms: 2,
        recover_ms: 3,
        webhook: Some(webhook),
        ..Default::default()
    };
    let files = pipes::Files { location: "out".into(), format: 1, flush_bytes: 7, flush_ms: 8, gzip: false };
    let sink = pipes::Sink {
        changes: None,
        filter: Some(galoo_proto::data::EventFilter { event_types: vec!["buy".into()], ..Default::default() }),
        filter_text: "event_type = 'buy'".into(),
        from_start: false,
        destination: Some(pipes::sink::Destination::Files(files)),
        start_positions: vec![galoo_proto::data::ShardPosition { shard: 2, seq: 9 }],
    };
    let placed = |nodes: &[u64]| {
        Body::CreatePlacedGame(meta::CreatePlacedGame {
            game: Some(CreateGame { name: "placed".into(), shards: 2, replicas: 3, groups: 0 }),
            groups: vec![meta::GroupNodes { nodes: nodes.to_vec() }],
            wanted_replicas: 0,
        })
    };
    let bodies = [
        create("sc2", 3, 2),
        create("sc2", 1, 1),
        create("gone", 2, 1),
        create("large", 1, 9),
        Body::AlterGame(alter),
        rollup("hourly"),
        rollup("hourly"),
        rollup("dropped"),
        Body::DropRollup(DropRollup { game: game(), name: "dropped".into() }),
        replacing("hourly", 1),
        Body::EndRollup(EndRollup { game: game(), id: 1, ends_ms: Some(1_767_225_600_000) }),
        Body::EndRollup(EndRollup { game: game(), id: 3, ends_ms: None }),
        family("matches", 3),
        family("bag", 1),
        Body::DropFamily(DropFamily { game: game(), name: "bag".into() }),
        declare("gold", ValueKind::Int),
        declare("name", ValueKind::String),
        declare("name", ValueKind::Any),
        Body::DropGame(DropGame { name: "gone".into() }),
        Body::UpdateNode(UpdateNode { node: Some(moved) }),
        Body::UpdateNode(UpdateNode { node: Some(node(9)) }),
        Body::AdmitNode(AdmitNode {
            grpc_addr: "10.0.0.4:7400".into(),
            zone: "zone0".into(),
            instance: 7,
            version_max: 3,
        }),
        Body::SetNodeState(SetNodeState { node: 1, state: NodeState::NodeDraining.into() }),
        Body::SetReplicas(SetReplicas { shard: 2, nodes: vec![2, 4], generation: 0 }),
        Body::SetReplicas(SetReplicas { shard: 3, nodes: vec![2, 4], generation: 0 }),
        Body::SettleReplicas(SettleReplicas { shard: 3, generation: 1 }),
        Body::SettleReplicas(SettleReplicas { shard: 3, generation: 7 }),
        Body::ReplicaGone(ReplicaGone { shard: 3, node: 1, generation: 1 }),
        Body::PlanSplit(PlanSplit { shard: 3, start: 1 << 63 }),
        Body::SplitShard(SplitShard { shard: 3, child: 7 }),
        Body::PlanSplit(PlanSplit { shard: 4, start: u64::MAX }),
        Body::CancelSplit(CancelSplit { shard: 4 }),
        Body::PlanMerge(PlanMerge { shard: 7, into: 3 }),
        Body::DecideMerge(DecideMerge { shard: 7, merge: 9 }),
        Body::SettleMerge(SettleMerge { shard: 7, merge: 9 }),
        Body::PlanMerge(PlanMerge { shard: 4, into: 2 }),
        Body::CancelMerge(CancelMerge { shard: 4 }),
        view("days", &["hourly"]),
        view("weeks", &["days", "hourly"]),
        view("lost", &["nothing"]),
        Body::DropViews(DropViews { game: game(), names: vec!["weeks".into()] }),
        user("ann", None),
        user("bob", Some(false)),
        user("bob", Some(false)),
        Body::DropUser(DropUser { name: "bob".into() }),
        api_key("01"),
        api_key("02"),
        Body::ChangeApiKey(meta::ChangeApiKey { game: game(), id: "01".into(), enabled: Some(false) }),
        Body::ChangeApiKey(meta::ChangeApiKey { game: game(), id: "02".into(), enabled: None }),
        Body::SetApplication(meta::SetApplication { game: game(), application: Some(application) }),
        Body::RaiseVersion(RaiseVersion { version: 2, nodes: vec![1] }),
        Body::RaiseVersion(RaiseVersion { version: 2, nodes: (1..=4).collect() }),
        Body::ChangeLookupTables(ChangeLookupTables { game: game(), changes }),
        Body::RecordPublication(RecordPublication { game: 1, table: Some(published), if_absent: false }),
        Body::SetHistoryRetention(galoo_proto::meta::SetHistoryRetention { game: game(), retention_ms: 86_400_000 }),
        Body::SetInvariant(galoo_proto::meta::SetInvariant { game: game(), invariant: Some(invariant) }),
        Body::DropInvariant(galoo_proto::meta::DropInvariant { game: game(), name: "unknown".into() }),
        Body::SetInvariant(meta::SetInvariant { game: game(), invariant: Some(conserved) }),
        Body::DropInvariant(meta::DropInvariant { game: game(), name: "dropped".into() }),
        leaderboard("laps"),
        leaderboard("laps"),
        leaderboard("dropped"),
        Body::DropLeaderboard(meta::DropLeaderboard { game: game(), name: "dropped".into() }),
        Body::DropLeaderboard(meta::DropLeaderboard { game: game(), name: "dropped".into() }),
        topic("events"),
        topic("events"),
        topic("dropped"),
        Body::AlterTopic(pipes::AlterTopicRequest { name: "events".into(), settings: retention }),
        Body::DropTopic(pipes::DropTopicRequest { name: "dropped".into() }),
        Body::SetBroker(pipes::Broker { node: 2, host: "10.0.0.2".into(), port: 9092 }),
        pipe("load", pipes::pipe::Definition::Source(source.clone())),
        pipe("dropped", pipes::pipe::Definition::Source(source)),
        pipe("archive", pipes::pipe::Definition::Sink(sink)),
        pipe("outage", pipes::pipe::Definition::Alert(alert)),
        Body::SetPipePaused(pipes::SetPipePausedRequest { game: game(), name: "load".into(), kind: 1, paused: true }),
        Body::DropPipe(pipes::DropPipeRequest { game: game(), name: "dropped".into(), kind: 0 }),
        Body::RaiseVersion(RaiseVersion { version: 3, nodes: (1..=4).collect() }),
        tokens(meta::change_player_tokens::Change::AddSecret(secret.clone())),
        tokens(meta::change_player_tokens::Change::RevokeAll(true)),
        tokens(meta::change_player_tokens::Change::AddSecret(secret)),
        tokens(meta::change_player_tokens::Change::RevokePlayer(7)),
        Body::CreateApiKey(meta::ApiKeyRecord {
            id: "03".into(),
            scope: meta::ApiKeyScope::Kinesis.into(),
            signing_secret: "gk_03".into(),
            enabled: true,
            ..Default::default()
        }),
        placed(&[1, 2, 3]),
        placed(&[4, 2, 3]),
        Body::DeclareEntityKind(meta::DeclareEntityKind { game: 1, kind: entity_kind("guilds", "guild:") }),
        Body::DeclareEntityKind(meta::DeclareEntityKind { game: 1, kind: entity_kind("clans", "guild:") }),
        Body::DeclareEntityKind(meta::DeclareEntityKind { game: 1, kind: entity_kind("clans", "clan:") }),
        Body::DropEntityKind(meta::DropEntityKind { game: game(), name: "clans".into() }),
        Body::CreateLeaderboard(meta::CreateLeaderboard { game: game(), leaderboard: Some(partitioned_leaderboard()) }),
        Body::SetGameReplicas(meta::SetGameReplicas { game: "placed".into(), replicas: 5, is_default: false }),
        Body::SetGameReplicas(meta::SetGameReplicas { game: "placed".into(), replicas: 3, is_default: true }),
        pipe("page", pipes::pipe::Definition::Alert(templated)),
        pipe("nightly", pipes::pipe::Definition::Schedule(schedule())),
        change_document(meta::change_document::Change::Put(document("sales"))),
        change_document(meta::change_document::Change::Restore(document("deleted"))),
        change_document(meta::change_document::Change::Delete("deleted".into())),
        Body::AlterTopic(pipes::AlterTopicRequest { name: "events".into(), settings: Some(compacted) }),
        change_relations(),
        create_index("names"),
        create_index("dropped"),
        Body::DropIndex(galoo_proto::index::DropIndexRequest { game: game(), name: "dropped".into() }),
        Body::SetPropertyIndex(meta::SetPropertyIndex { game: game(), property: "match_id".into(), indexed: true }),
        Body::SetIngestPolicy(meta::SetIngestPolicy { game: 1, policy: Some(ingest_policy()) }),
        Body::ConfigureGame(meta::ConfigureGame {
            game: game(),
            protected: Some(true),
            leader_zone: Some("east".into()),
            delayed_retention_ms: Some(360_000),
            retention_delay_ms: 86_400_000,
        }),
        Body::DropGame(meta::DropGame { name: game() }),
    ];
    let commands = (1u64..).zip(bodies.map(Some).into_iter().chain([None]));
    commands.map(|(at, body)| MetaCommand { version: FORMAT_VERSION, hlc: at << 16, body }.encode_to_vec()).collect()
}

fn change_relations() -> Body {
    let view = ViewDefinition { name: "marts.one".into(), query: "SELECT 1 AS one".into(), ..Default::default() };
    let comment = meta::RelationComment { relation: view.name.clone(), column: "one".into(), text: "Always 1".into() };
    Body::ChangeRelations(meta::ChangeRelations {
        game: "sc2".into(),
        tables: Vec::new(),
        views: vec![meta::ViewChange { name: view.name.clone(), expected: None, view: Some(view) }],
        expected_revision: 0,
        namespace: Some(meta::Namespace { revision: 7, schemas: vec!["marts".into()], comments: vec![comment] }),
    })
}

fn entity_kind(name: &str, prefix: &str) -> Option<galoo_proto::value::EntityKind> {
    Some(galoo_proto::value::EntityKind { name: name.into(), prefix: prefix.into() })
}

/// Returns a schedule whose owner does not exist, so that it is stored as orphaned.
fn schedule() -> pipes::Schedule {
    pipes::Schedule {
        query: "TRUNCATE prices".into(),
        timing: Some(pipes::schedule::Timing::Cron("0 6 * * *".into())),
        time_zone: "Asia/Tokyo".into(),
        timeout_ms: 5,
        catches_up_all: true,
        is_idempotent: true,
        owner: Some(pipes::Owner { kind: pipes::owner::Kind::User.into(), name: "missing".into(), is_removed: false }),
        ..Default::default()
    }
}

fn document(id: &str) -> meta::Document {
    meta::Document {
        id: id.into(),
        kind: "dashboard".into(),
        title: "Sales".into(),
        body: "{}".into(),
        updated_by: "user ann".into(),
        ..Default::default()
    }
}

fn change_document(change: meta::change_document::Change) -> Body {
    Body::ChangeDocument(meta::ChangeDocument { game: 1, change: Some(change), expected_version: 0 })
}

fn partitioned_leaderboard() -> galoo_proto::value::Leaderboard {
    galoo_proto::value::Leaderboard {
        name: "countries".into(),
        family: "stats".into(),
        qualifier: "score".into(),
        period: galoo_proto::value::leaderboard::Period::Monthly.into(),
        periods_retained: 3,
        partition_family: "profile".into(),
        partition_qualifier: "country".into(),
        metadata_family: "stats".into(),
        metadata_qualifier: "car".into(),
        end_events: true,
        ..Default::default()
    }
}

fn ingest_policy() -> meta::IngestPolicy {
    let price = meta::PropertySchema {
        name: "price".into(),
        kind: ValueKind::Int.into(),
        required: true,
        min: "0".into(),
        max: "9".into(),
        allowed: vec!["5".into()],
    };
    let rule = meta::IngestRule {
        name: "cost".into(),
        kind: meta::ingest_rule::Kind::RenameProperty.into(),
        old_name: "cost".into(),
        new_name: "price".into(),
        event_type: "purchase".into(),
        player_ids: vec!["bot".into()],
    };
    let settings = meta::IngestSettings {
        on_violation: 1,
        on_unknown_type: 2,
        on_bad_time: 3,
        time_min_ms: Some(4),
        past_ms_max: Some(5),
        future_ms_max: Some(6),
        geoip: true,
        quarantines_by_default: false,
    };
    let purchase =
        meta::EventType { name: "purchase".into(), properties: vec![price], action: 4, ..Default::default() };
    meta::IngestPolicy { revision: 1, id: 7, event_types: vec![purchase], rules: vec![rule], settings: Some(settings) }
}

fn bytes(digits: &str) -> Vec<u8> {
    hex::decode(digits).expect("hexadecimal digits")
}

fn state(engine: &Arc<dyn Engine>) -> MetaState {
    let (_, watched) = MetaMachine::open(engine.clone(), META_KEYSPACE).expect("opens");
    MetaState::clone(&watched.borrow())
}

/// Applies commands to a newly bootstrapped cluster. Returns the engine that holds its state, and the outcomes.
fn applied(commands: &[Vec<u8>]) -> (Arc<dyn Engine>, Vec<MetaOutcome>) {
    let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::default());
    MetaMachine::bootstrap(engine.as_ref(), MetaState::initial_records((1..=3).map(node))).expect("forms");
    let (machine, _) = MetaMachine::open(engine.clone(), META_KEYSPACE).expect("opens");
    let mut machine = Machine::Meta(Box::new(machine));
    let entries: Vec<_> =
        (1..).zip(commands).map(|(index, command)| Entry { index, commands: vec![command] }).collect();
    let mut batch = WriteBatch::default();
    let outcomes = machine.stage(&entries, &mut batch).expect("applies");
    engine.write(batch).expect("writes");
    let outcome = |applied| match applied {
        ApplyOutcome::Meta(outcome) => *outcome,
        ApplyOutcome::Shard(_) => panic!("the meta group returned a shard outcome"),
    };
    (engine, outcomes.into_iter().map(outcome).collect())
}

/// Every row, command and outcome matches its golden bytes. The rows of older versions still load, and replaying their
/// commands gives the original outcomes.
#[test]
fn records_and_commands_match_their_golden_bytes() {
    let commands = commands();
    let (engine, outcomes) = applied(&commands);
    let range = key::keyspace_range(META_KEYSPACE);
    let (mut rows, mut kinds) = (Vec::new(), BTreeSet::new());
    let mut stored = engine.rows(Family::Meta, &range.start..&range.end, Direction::Forward).expect("reads");
    while let Some((key, value)) = stored.next().expect("reads") {
        let name = String::from_utf8_lossy(&key[size_of::<u64>()..]).into_owned();
        kinds.extend(name.split('/').next().map(str::to_owned));
        rows.push(format!("{} {}", hex::encode(key), hex::encode(value)));
    }
    drop(stored);
    assert_eq!(kinds.len(), 20, "the applied index and nineteen kinds of records: {kinds:?}");
    let to_line = |(command, outcome): (&Vec<u8>, &MetaOutcome)| {
        let outcome = outcome.encode_to_vec();
        format!("{} {}", hex::encode(command), hex::encode(outcome))
    };
    let command_lines: Vec<_> = commands.iter().zip(&outcomes).map(to_line).collect();
    let golden = Path::new(GOLDEN).join(format!("v{FORMAT_VERSION}"));
    for (name, found) in [("rows.txt", rows), ("commands.txt", command_lines)] {
        let found = found.join("\n") + "\n";
        if std::env::var_os("GALOO_BLESS").is_some() {
            fs::create_dir_all(&golden).expect("makes");
            fs::write(golden.join(name), &found).expect("writes");
        }
        assert_eq!(found, fs::read_to_string(golden.join(name)).expect("reads"), "{name}");
    }

    for version in fs::read_dir(GOLDEN).expect("lists") {
        let golden = version.expect("lists").path();
        let pairs = |name: &str| -> Vec<(Vec<u8>, Vec<u8>)> {
            let lines = fs::read_to_string(golden.join(name)).expect("reads");
            let pair = |line: &str| line.split_once(' ').map(|(left, right)| (bytes(left), bytes(right)));
            lines.lines().map(|line| pair(line).expect("two words")).collect()
        };
        let (restored, mut batch) = (MemoryEngine::default(), WriteBatch::default());
        pairs("rows.txt").into_iter().for_each(|(key, value)| batch.put(Family::Meta, key, value));
        restored.write(batch).expect("writes");
        let (commands, encoded_outcomes): (Vec<_>, Vec<_>) = pairs("commands.txt").into_iter().unzip();
        let (engine, outcomes) = applied(&commands);
        let expected: Vec<_> =
            encoded_outcomes.iter().map(|encoded| MetaOutcome::decode(encoded.as_slice()).expect("decodes")).collect();
        assert_eq!(outcomes, expected, "{}", golden.display());
        assert_eq!(state(&(Arc::new(restored) as Arc<dyn Engine>)), state(&engine), "{}", golden.display());
    }
}
