//! Maps every operation of the API to its step, or to the reason why it has none.
//!
//! The test reads the operations from the source files that declare them, because the types of the SQL statements are
//! private and their crates link DataFusion.

use std::{collections::BTreeSet, fs, path::Path};

use self::Coverage::{NoStep, ReadOnly, Steps};
use super::draw::{KINDS, Kind};

enum Coverage {
    Steps(&'static [Kind]),
    ReadOnly,
    NoStep(&'static str),
}

const NO_DATA: Coverage = NoStep("changes no events, cells or derived data");
const NEMESIS: Coverage = NoStep("the nemesis changes the placement and the nodes");
const SETUP: Coverage = NoStep("runs only in the setup");
const LOOKUP_TABLES: Coverage = NoStep("nothing in the game derives from lookup tables");
const PIPES: Coverage = NoStep("the workloads `pipes` and `kafka` check pipes and topics");
const BACKUPS: Coverage = NoStep("a restore creates another game, which the workloads `backup` and `archive` check");

/// The names of some operations, separated by spaces, and their coverage.
type Entry = (&'static str, Coverage);

/// The gRPC services. The methods of `Data` and `Admin` are in [`METHODS`].
const SERVICES: &[Entry] = &[
    ("Data Admin", NoStep("has an entry for each method")),
    ("Access Diagnostics", NO_DATA),
    ("Backup Restore", BACKUPS),
    ("Pipes", PIPES),
    ("Peer BackupPeer", NoStep("only nodes call it")),
];

const METHODS: &[Entry] = &[
    ("Append Calls", Steps(&[Kind::Append, Kind::Junk])),
    ("RegisterProducer", Steps(&[Kind::Import])),
    ("UndoImport", Steps(&[Kind::Undo])),
    ("Alias", Steps(&[Kind::Alias])),
    ("RemoveAlias", Steps(&[Kind::Unalias])),
    ("ForgetPlayer", Steps(&[Kind::Forget])),
    ("Transact", Steps(&[Kind::Transact])),
    ("RollbackPlayer", Steps(&[Kind::Rollback])),
    ("RemoveLeaderboardEntries", Steps(&[Kind::RemoveEntry])),
    ("DeclareLeaderboard DropLeaderboard", Steps(&[Kind::Redefine])),
    ("Compact", Steps(&[Kind::Compact])),
    ("AppendStream", NoStep("stores the same numbered batches as the step `import`")),
    ("Mutate EditCell", NoStep("changes cells like a transaction of one player")),
    ("CreateLeaderboard CreateIndex DropIndex SetPropertyIndex", NoStep("`redefine` has an equivalent request")),
    ("CreateGame DropGame DeclareProperty SetHistoryRetention", SETUP),
    ("AlterGame ConfigureGame DefineFamily DropFamily", NoStep("the model has no clock, so nothing expires")),
    ("DeclareEntityKind DropEntityKind", NoStep("the model has no entities")),
    ("SetInvariant DropInvariant", NoStep("an invariant only refuses writes")),
    ("SplitShard CancelSplit MergeShard CancelMerge SetReplicas SetGameReplicas TransferLeader", NEMESIS),
    ("InitCluster UpgradeCluster ConfirmClock SkipCatchUp SetNodeState", NEMESIS),
    ("SetUser DropUser CreateApiKey EnableApiKey RevokeApiKey", NO_DATA),
    ("Get GetMany ScanPlayer ScanGame ExportPlayer ExportState ReadLeaderboard QueryIndex PlayerHistory", ReadOnly),
    ("Tail Watch WatchRollup VerifyRollup Topology Status Readiness Checksum PlanDrain Activity", ReadOnly),
    ("ListProducers ListInvariants ListEntityKinds ListGames ListFamilies ListIndexes ListLeaderboards", ReadOnly),
    ("ListProperties ListPropertyIndexes ListErasures ListRollups ListUsers ListApiKeys", ReadOnly),
];

/// The enums that classify SQL statements: the file, the enum and its variants.
const STATEMENTS: &[(&str, &str, &[Entry])] = &[
    (
        "crates/sql/session/src/parse.rs",
        "Kind",
        &[
            ("Write Define", NoStep("the enums below divide these")),
            ("Begin Commit", Steps(&[Kind::Delete, Kind::Update])),
            ("Ingest", NoStep("the model has no ingest policy and no quarantine")),
            ("Pipe", PIPES),
            ("Prepare Execute", NoStep("runs another statement")),
            ("User SetTransaction Rollback RollbackTo Savepoint Release Set Reset DiscardAll Deallocate", NO_DATA),
            ("Query Export Show ShowAll Declare Fetch Move Close SetRole Nothing Refused", ReadOnly),
        ],
    ),
    (
        "crates/sql/session/src/parse/write.rs",
        "Action",
        &[
            ("Insert", Steps(&[Kind::Insert])),
            ("Update", Steps(&[Kind::Update, Kind::Job])),
            ("Delete", Steps(&[Kind::Delete])),
            ("CreateJob ControlJob", Steps(&[Kind::Job])),
            ("Index DropIndex", Steps(&[Kind::Redefine])),
            ("Copy", NoStep("commits its events like `INSERT`")),
            ("Create Drop", Steps(&[Kind::Copy])),
            ("Relations Truncate DiscardTemp", LOOKUP_TABLES),
        ],
    ),
    (
        "crates/sql/query/src/tables/rollup/statement.rs",
        "Statement",
        &[("Create Drop", Steps(&[Kind::Redefine])), ("Alter", NoStep("`ALTER GAME METRICS` also rebuilds rollups"))],
    ),
    (
        "crates/sql/query/src/analytics/metrics.rs",
        "Statement",
        &[("Alter", Steps(&[Kind::Redefine])), ("Create", SETUP), ("Drop Repeat Omit", NoStep("builds nothing"))],
    ),
];

/// Returns the identifier at the start of `text`.
fn identifier(text: &str) -> String {
    text.chars().take_while(char::is_ascii_alphanumeric).collect()
}

/// Returns the names that follow `prefix` at the start of a line, in the top-level block that begins with `header`.
fn members(source: &str, header: &str, prefix: &str) -> BTreeSet<String> {
    let (_, rest) = source.split_once(header).unwrap_or_else(|| panic!("the source has no {header:?}"));
    let lines = rest.lines().take_while(|line| *line != "}");
    lines.filter_map(|line| line.strip_prefix(prefix)).map(identifier).filter(|name| !name.is_empty()).collect()
}

/// Asserts that `entries` list exactly the `declared` operations, and returns their kinds of step.
fn check(subject: &str, declared: &BTreeSet<String>, entries: &[Entry]) -> Vec<Kind> {
    let mut listed = BTreeSet::new();
    let mut kinds = Vec::new();
    for (names, coverage) in entries {
        listed.extend(names.split(' ').map(str::to_owned));
        match coverage {
            Steps(steps) => kinds.extend_from_slice(steps),
            NoStep(reason) => assert!(!reason.is_empty(), "{names} need a reason"),
            ReadOnly => {}
        }
    }
    let differing: Vec<&String> = declared.symmetric_difference(&listed).collect();
    assert!(differing.is_empty(), "{subject}: add a step or a reason for {differing:?}, or remove the stale entries");
    kinds
}

#[test]
fn every_operation_has_a_step_or_a_reason() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut protos = String::new();
    for file in fs::read_dir(root.join("proto/proto")).unwrap() {
        protos += &fs::read_to_string(file.unwrap().path()).unwrap();
    }
    let services: BTreeSet<String> =
        protos.lines().filter_map(|line| line.strip_prefix("service ")).map(identifier).collect();
    let mut kinds = check("gRPC services", &services, SERVICES);

    let mut methods = members(&protos, "\nservice Data {", "  rpc ");
    methods.extend(members(&protos, "\nservice Admin {", "  rpc "));
    kinds.extend(check("gRPC methods", &methods, METHODS));

    for (file, name, entries) in STATEMENTS {
        let source = fs::read_to_string(root.join(file)).unwrap();
        kinds.extend(check(file, &members(&source, &format!(" enum {name} {{"), "    "), entries));
    }
    for (kind, name, _) in KINDS {
        assert!(kinds.contains(&kind), "no operation maps to the step {name}");
    }
}
