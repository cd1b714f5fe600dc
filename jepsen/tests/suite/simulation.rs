//! Runs the simulator over many seeds. A failure prints the command that replays its seed.
//!
//! Coverage is asserted on fixed seeds only, so those assertions cannot fail by chance. The full tier adds fresh seeds.

use galoo_harness::tier;
use galoo_jepsen::sim::{Bug, Failure, Report, SCENARIOS, Scenario, Settings, run};

/// Fixed seeds per scenario in the full tier, and the upper limit in the gate.
const SCENARIO_SEEDS_MAX: u64 = 50;
/// Seeds that have failed before, each with the cause. They run first.
const REGRESSIONS: &[(u64, &str)] = &[];
/// Number of seeds within which a deliberate bug must be detected.
const SEEDS_TO_FIND_MAX: u64 = 60;
/// All deliberate bugs, each with the scenario needed to expose it, if any.
const BUGS: &[(Bug, Option<&str>)] = &[
    (Bug::LogForgetsLastWrite, None),
    (Bug::VoteIsNotWritten, Some("R2")),
    (Bug::MembersAreNotWritten, Some("R1")),
    (Bug::MemberComesBackKnowing, Some("moved")),
    (Bug::TornRecordIsWhole, None),
    (Bug::LogIsTakenForCommitted, None),
    (Bug::MetaVotersIgnoreZones, Some("zone")),
    (Bug::MetaVotersIgnoreLiveness, Some("replaced")),
    (Bug::StateIsFlushedInParts, None),
    (Bug::SnapshotWithoutProducers, None),
    (Bug::SnapshotWithoutTail, None),
    (Bug::OutcomesAreForgotten, None),
    (Bug::CachedRowIsStale, None),
    (Bug::ChunkIsCoveredTwice, None),
    (Bug::BatchIsAppliedAgain, None),
    (Bug::CommandIsSkipped, None),
    (Bug::MetaCommandIsSkipped, None),
    (Bug::FirstShardTakesAll, None),
    (Bug::StampsGoBack, None),
    (Bug::FailedReplicaLeads, Some("takeover")),
    (Bug::FailedReplicaLeads, Some("failed")),
    (Bug::StampsByWallClock, Some("retention")),
    (Bug::ExpiryByWallClock, Some("retention")),
    (Bug::RollupIsNotRebuilt, Some("erasure")),
    (Bug::ReadWithoutConfirmation, None),
    (Bug::LeaseWithoutEnd, Some("R6")),
    (Bug::LeaseAfterTransfer, Some("R7")),
    (Bug::SleepWithoutEnd, Some("asleep")),
    (Bug::ReadBeforeApplied, Some("R1")),
    (Bug::FrozenIsRead, Some("merged")),
    (Bug::SnapshotIsNotChecked, Some("snapshot")),
    (Bug::HoldIsNotConfirmed, Some("snapshot")),
    (Bug::HoldRevealsCommit, Some("snapshot")),
    (Bug::CaptureIsLate, Some("snapshot")),
    (Bug::StreamStopsAtJump, None),
    (Bug::RetryHasNewNumber, None),
    (Bug::PredecessorIsNotNamed, Some("order")),
    (Bug::HomeForgetsRecords, Some("R11")),
    (Bug::HomeForgetsFence, Some("R11")),
    (Bug::LateResolveHitsNextTransaction, Some("R14")),
    (Bug::LateCommitJoinsNextAttempt, Some("R14")),
    (Bug::MutateIgnoresLocks, Some("bank")),
    (Bug::ResolverDoesNotFence, Some("R14")),
    (Bug::RecordIsCollectedBeforeLocks, Some("lists")),
    (Bug::CommitIsNotAbovePrepares, Some("bank")),
    (Bug::SplitLosesIntents, Some("lists")),
    (Bug::RetryDropsKey, Some("bank")),
    (Bug::ReadIgnoresLocks, Some("lists")),
    (Bug::SnapshotIgnoresUnresolved, Some("bank")),
    (Bug::SnapshotIgnoresUnresolved, Some("lists")),
    (Bug::OverlayOmitsEvents, Some("bank")),
    (Bug::PastReadIgnoresLocks, Some("bank")),
    (Bug::ClaimIsTakenFromHolder, Some("accounts")),
    (Bug::BackfillSkipsRow, Some("accounts")),
    (Bug::CursorSkipsChange, Some("accounts")),
];

/// Runs `seeds` on all cores and returns their reports. Panics if any seed fails.
fn run_all(seeds: &[u64], scenario: Option<&'static Scenario>) -> Vec<Report> {
    let threads = std::thread::available_parallelism().map_or(2, usize::from);
    let settings = Settings { scenario, ..Settings::default() };
    let results: Vec<(u64, Result<Report, Failure>)> = std::thread::scope(|scope| {
        let share = |thread: usize| {
            let (seeds, settings) = (seeds.iter().copied().skip(thread).step_by(threads), settings.clone());
            scope.spawn(move || seeds.map(|seed| (seed, run(seed, &settings))).collect::<Vec<_>>())
        };
        let running: Vec<_> = (0..threads).map(share).collect();
        running.into_iter().flat_map(|thread| thread.join().expect("a thread of the test")).collect()
    });
    let failed: Vec<_> = results.iter().filter_map(|(seed, result)| Some((seed, result.as_ref().err()?))).collect();
    for (seed, failure) in &failed {
        let scenario = scenario.map(|scenario| format!(" --scenario {}", scenario.name)).unwrap_or_default();
        println!("seed {seed}: {failure}\n  galoo-jepsen sim --from {seed} --seeds 1{scenario}");
    }
    assert!(failed.is_empty(), "{} seeds failed, see above", failed.len());
    results.into_iter().filter_map(|(_, result)| result.ok()).collect()
}

fn sum(reports: &[Report]) -> Report {
    let mut all = Report::default();
    reports.iter().for_each(|report| all.add(report));
    all
}

#[test]
fn seeds_violate_no_invariant() {
    let count = tier::pick(60, 2_000);
    let seeds: Vec<u64> = REGRESSIONS.iter().map(|(seed, _)| *seed).chain(0..count).collect();
    let all = sum(&run_all(&seeds, None));
    println!("{} seeds: {all}", seeds.len());
    // A simulation in which nothing happens proves nothing.
    assert!(all.acknowledged > 50 * count && all.reads > 10 * count && all.crashes > 3 * count, "too little happens");
    assert!(all.leased > 10 * count && all.quorum_reads > count, "too few reads under a lease, or without one");
    assert!(
        all.hibernations > 10 * count && all.hibernating_reads > count,
        "too few hibernations, or reads during one"
    );
    assert!(all.games > count, "too few games");
    assert!(all.terms > 3 * count && all.snapshots > count, "too few leaders or snapshots");
    assert!(all.rebuilds > count, "too few rebuilds");
    assert!(all.changes > count, "too few membership changes");
    assert!(all.splits > count / 2, "too few shards are split");
}

/// Every scenario triggers, and none violates an invariant.
#[test]
fn scenarios_trigger_and_violate_no_invariant() {
    let count = tier::pick(2, SCENARIO_SEEDS_MAX);
    for scenario in SCENARIOS {
        // Not every seed triggers its scenario. The gate adds seeds until the trigger rate is that of the full tier.
        let (mut all, mut seeds) = (Report::default(), 0);
        while seeds == 0 || (all.triggers < seeds / 2 && seeds < SCENARIO_SEEDS_MAX) {
            all.add(&sum(&run_all(&(seeds..seeds + count).collect::<Vec<_>>(), Some(scenario))));
            seeds += count;
        }
        println!("{}, {seeds} seeds: {all}", scenario.name);
        assert!(all.triggers >= seeds / 2, "{}: triggered {} times in {seeds} seeds", scenario.name, all.triggers);
    }
}

/// In this seed, a lagging replica asks a barred replica for its vote after the latter was removed from the group.
#[test]
fn a_removed_replica_does_not_campaign() {
    let barred = Scenario::named("barred").expect("a scenario of this name");
    assert!(sum(&run_all(&[848_198_554], Some(barred))).triggers > 0, "no node is barred");
}

/// In this seed, a re-elected leader applies a commit at a lower index than a proposal of its earlier term.
#[test]
fn a_commit_is_applied_once_after_a_reelection() {
    let reelection = Scenario::named("R11").expect("a scenario of this name");
    assert!(sum(&run_all(&[20_270_200_002], Some(reelection))).transactions > 0, "no transaction commits");
}

/// These seeds combine the heaviest load with the smallest snapshot blocks.
#[test]
#[ignore = "full tier: the heaviest load"]
fn a_node_catches_up_under_the_heaviest_load() {
    for (name, seed) in [("R22", 20_270_200_059), ("R28", 20_270_200_013)] {
        let scenario = Scenario::named(name).expect("a scenario of this name");
        assert!(sum(&run_all(&[seed], Some(scenario))).snapshots > 0, "{name}: no snapshot is installed");
    }
}

/// Runs a scenario that has a workload. Returns the number of seeds and the sum of their reports.
fn run_workload(name: &str) -> (u64, Report) {
    let count = tier::pick(8, 200);
    let scenario = Scenario::named(name).expect("a scenario of this name");
    // These seeds follow the ones that every scenario runs.
    let seeds: Vec<u64> = (SCENARIO_SEEDS_MAX..SCENARIO_SEEDS_MAX + count).collect();
    let all = sum(&run_all(&seeds, Some(scenario)));
    println!("{name}, {count} seeds: {all}");
    assert!(all.workload_writes > 10 * count && all.crashes > count && all.splits > 0, "too little happens");
    (count, all)
}

#[test]
fn retention_follows_true_time_when_clocks_jump() {
    let (count, all) = run_workload("retention");
    assert!(all.triggers > 2 * count && all.expired > 4 * count, "too few clock jumps or expired events");
}

#[test]
fn snapshot_reads_see_one_instant() {
    let (count, all) = run_workload("snapshot");
    assert!(all.snapshot_reads > 2 * count, "too few snapshot reads complete");
    assert!(all.marked_reads > count / 2, "too few snapshot reads complete with marks");
}

#[test]
fn forgotten_players_leave_rollups_after_splits() {
    let (count, all) = run_workload("erasure");
    assert!(all.rollup_rebuilds >= count / 4, "too few rollups are rebuilt");
}

#[test]
fn pipelined_batches_keep_their_order() {
    let (count, all) = run_workload("order");
    assert!(all.out_of_order > count, "too few batches overtake their predecessor");
}

/// Runs a transaction workload, and asserts that it reached the paths of recovery.
fn run_transactions(name: &str) -> (u64, Report) {
    let (count, all) = run_workload(name);
    assert!(all.transactions > 5 * count && all.snapshot_reads > count / 2, "too few transactions or snapshot reads");
    assert!(all.marked_reads > count / 4, "too few snapshot reads complete with marks");
    assert!(all.duplicates > count / 2, "too few retries return the first result");
    assert!(all.recoveries > count && all.collections > count, "too few locks are recovered or records collected");
    (count, all)
}

#[test]
fn transfers_conserve_the_total_in_every_read() {
    let (count, all) = run_transactions("bank");
    assert!(all.past_reads > count, "too few reads of the past complete");
}

#[test]
fn list_appends_are_strictly_serializable() {
    let (count, all) = run_transactions("lists");
    assert!(all.overlaid_reads > count / 4, "too few snapshots overlay a transaction");
}

#[test]
fn indexes_and_replayed_changes_equal_the_cells() {
    let (count, all) = run_workload("accounts");
    assert!(all.snapshot_reads > 5 * count, "too few checks of a ready index");
    assert!(all.refused_values > count / 2, "too few writes repeat a unique value");
    assert!(all.takeovers > count / 2, "too few claims are taken over");
    assert!(all.replayed_changes > 20 * count, "too few changes are replayed");
}

#[test]
#[ignore = "full tier: fresh seeds"]
fn fresh_seeds_violate_no_invariant() {
    let first = tier::seed(1 << 32);
    let seeds = |count: u64| (0..count).map(|step| first.wrapping_add(step)).collect::<Vec<_>>();
    run_all(&seeds(500), None);
    for scenario in SCENARIOS {
        run_all(&seeds(10), Some(scenario));
    }
}

#[test]
fn a_seed_determines_the_run() {
    for seed in 1_000..tier::pick(1_003, 1_006) {
        let run = || run(seed, &Settings::default());
        assert_eq!(run(), run(), "seed {seed} is not deterministic");
    }
    for name in ["retention", "snapshot", "erasure", "order", "bank", "R14", "accounts"] {
        let settings = Settings { scenario: Scenario::named(name), ..Settings::default() };
        assert_eq!(run(1_000, &settings), run(1_000, &settings), "scenario {name} is not deterministic");
    }
}

/// The oracle detects each deliberate bug as an invariant violation. A panic does not count.
#[test]
#[ignore = "full tier: slow"]
fn planted_bugs_are_detected() {
    let missed: Vec<_> = BUGS.iter().filter(|(bug, trigger)| !is_found(*bug, *trigger)).collect();
    assert!(missed.is_empty(), "not found in {SEEDS_TO_FIND_MAX} seeds: {missed:?}");
}

fn is_found(bug: Bug, trigger: Option<&str>) -> bool {
    let scenario = trigger.map(|name| Scenario::named(name).expect("a scenario of this name"));
    let settings = Settings { bug, scenario, ..Settings::default() };
    let broken = |seed| match run(seed, &settings) {
        Err(Failure::Invariant(violation)) => Some((seed, violation)),
        Err(Failure::Assertion(_)) | Ok(_) => None,
    };
    let found = (0..SEEDS_TO_FIND_MAX).find_map(broken);
    if let Some((seed, violation)) = &found {
        println!("{bug:?} is found with seed {seed}: {violation}");
    }
    found.is_some()
}
