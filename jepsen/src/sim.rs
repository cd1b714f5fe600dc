//! A deterministic simulation of a cluster: three to seven nodes, one thread, virtual time, all chance from a seed.
//!
//! Every node runs the shipped [`RaftLoop`](galoo_consensus::raft_loop::RaftLoop) and the real state machines
//! ([`Machine`](galoo_cluster::machine::Machine): the meta group's and the shards') over an engine in memory, driven in
//! the order in which the server drives them. Clients make games through the meta group; nodes open the shards that its
//! state gives them, and find a player's with the real [`Router`](galoo_cluster::router::Router).
//! The seed loses, delays, doubles and reorders messages, cuts nodes off, crashes them (memory is lost, the engine falls
//! back to its last flush, the log keeps what was written), lets them sleep, cuts the log close so that followers need
//! snapshots, and lets apply lag. Clients append and increment with producer numbers, repeat what has no answer, and
//! read linearizably. The [`oracle`] knows only what clients sent and were told, and what was applied where. At the end
//! all faults stop, and all replicas must come to the same content: every game that was made is there once with its
//! shards, and every player's data is in the shard that owns it, and in no other, however often shards were split.
//!
//! Chance alone seldom meets what other stores broke on: a [`Scenario`] waits for the moment, and springs its trap then. A
//! [`Bug`] is put into the simulator's wrappers to prove that the oracle sees it.

mod bug;
mod clients;
mod drive;
mod log;
mod members;
mod merges;
mod network;
mod node;
mod node_loss;
mod oracle;
mod rng;
mod scenario;
mod snapshot_transfer;
mod splits;
mod stream;

use std::{
    fmt::{self, Debug},
    hash::{Hash, Hasher},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use galoo_storage::segment::SegmentFiles;
use xxhash_rust::xxh3::Xxh3;

pub use self::{
    bug::Bug,
    scenario::{SCENARIOS, Scenario},
};
use self::{
    clients::Client,
    network::Network,
    node::{Node, TICK_MS},
    oracle::Oracle,
    rng::SimRng,
    scenario::ScenarioState,
};

/// How many nodes there may be, the usual number more often. They are numbered from 1.
const NODES: [u64; 10] = [3, 3, 3, 3, 3, 4, 5, 5, 6, 7];
/// One more than a shard needs, so that its replicas can move.
const LOSING_NODES_MIN: u64 = 4;
/// How many clients there may be; few leave time in which nothing happens, many meet each other.
const CLIENTS: [u64; 10] = [3, 3, 3, 3, 5, 5, 10, 10, 20, 40];
/// How many calls each client may have under way.
const CALLS: [u64; 10] = [1, 1, 1, 1, 1, 1, 1, 2, 4, 8];
/// As many players as calls that may be under way, and so many at least.
const PLAYERS_MIN: usize = 4;
/// Steps with faults; a step is ten milliseconds of virtual time.
const STEPS: u64 = 4_000;
/// Steps without faults in which everything must come to rest.
const STEPS_TO_HEAL_MAX: u64 = 6_000;
const STEP_MS: u64 = 10;

/// What a run found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// A hash over all that happened, in order.
    pub trace: u64,
    /// Commands acknowledged to clients.
    pub acknowledged: u64,
    /// Reads answered.
    pub reads: u64,
    /// Reads that a leader allowed by itself.
    pub leased: u64,
    /// Reads that a leader allowed when a majority had answered.
    pub asked: u64,
    /// Times that a group fell asleep.
    pub is_hibernating: u64,
    /// Reads that a leader allowed by itself while its group slept.
    pub asleep: u64,
    /// Games that were made.
    pub games: u64,
    /// Terms of groups that had a leader.
    pub terms: u64,
    /// Snapshots that were installed.
    pub snapshots: u64,
    /// States that were replaced by another node's, as if they were damaged.
    pub rebuilds: u64,
    /// Nodes that crashed.
    pub crashes: u64,
    /// Nodes that were lost for good.
    pub lost: u64,
    /// Times that a group was given other members.
    pub changes: u64,
    /// Shards that were split off from others.
    pub splits: u64,
    /// Shards that joined the group of another one.
    pub merges: u64,
    /// Times that the scenario's trap was sprung.
    pub sprung: u64,
    /// Registers of which it took too long to tell whether they are linearizable.
    pub undecided: u64,
    /// Virtual time, in milliseconds.
    pub simulated_ms: u64,
}

impl Report {
    /// Counts another run in; its trace is its own.
    pub fn add(&mut self, other: &Self) {
        let Self { trace: _, acknowledged, reads, leased, asked, games, terms, snapshots, rebuilds, crashes, .. } =
            other;
        let Self { is_hibernating, asleep, lost, changes, splits, merges, sprung, undecided, simulated_ms, .. } = other;
        self.acknowledged += acknowledged;
        self.reads += reads;
        self.leased += leased;
        self.asked += asked;
        self.is_hibernating += is_hibernating;
        self.asleep += asleep;
        self.games += games;
        self.terms += terms;
        self.snapshots += snapshots;
        self.rebuilds += rebuilds;
        self.crashes += crashes;
        self.lost += lost;
        self.changes += changes;
        self.splits += splits;
        self.merges += merges;
        self.sprung += sprung;
        self.undecided += undecided;
        self.simulated_ms += simulated_ms;
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            acknowledged,
            reads,
            leased,
            asked,
            is_hibernating,
            asleep,
            games,
            terms,
            snapshots,
            rebuilds,
            crashes,
            lost,
            changes,
            splits,
            merges,
            sprung,
            undecided,
            ..
        } = self;
        write!(
            f,
            "{games} games, {acknowledged} commands, {reads} reads, {leased} by lease ({asleep} while hibernating), {asked} by quorum, \
             {is_hibernating} hibernations, {terms} terms, \
             {snapshots} snapshots, {rebuilds} rebuilds, {crashes} crashes, {lost} nodes lost, {changes} membership changes, {splits} splits, {merges} merges, \
             {sprung} scenario triggers, {undecided} registers undecided"
        )
    }
}

/// A promise that was broken, in words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Violation(pub String);

/// Why a run failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The oracle saw it.
    #[error(transparent)]
    Invariant(#[from] Violation),
    /// The product found it itself.
    #[error("an assertion failed: {0}")]
    Assertion(String),
}

/// Is told what happens: the virtual time in milliseconds, and what.
pub type TraceSink = Arc<dyn Fn(u64, &dyn Debug) + Send + Sync>;

/// What a run is about, beside its seed.
#[derive(Clone, Default)]
pub struct Settings {
    /// A deliberate mistake.
    pub bug: Bug,
    /// How many clients there are, if the seed does not say it.
    pub clients: Option<u64>,
    /// How many calls each may have under way, if the seed does not say it.
    pub calls: Option<u64>,
    /// A trap beside what chance brings.
    pub scenario: Option<&'static Scenario>,
    /// Who listens.
    pub tell: Option<TraceSink>,
}

/// What happens, as it happens: hashed for the comparison of two runs, and counted.
#[derive(Default)]
struct Trace {
    hash: Xxh3,
    report: Report,
    tell: Option<TraceSink>,
}

impl Trace {
    fn note(&mut self, at: u64, what: impl Hash + Debug) {
        if let Some(tell) = &self.tell {
            tell(at, &what);
        }
        (at, what).hash(&mut self.hash);
    }
}

struct World {
    rng: SimRng,
    now: u64,
    nodes: Vec<Node>,
    clients: Vec<Client>,
    network: Network,
    oracle: Oracle,
    trace: Trace,
    bug: Bug,
    scenario: Option<&'static Scenario>,
    scenario_state: ScenarioState,
    /// What anybody has applied of the meta group.
    heard: u64,
    faults: bool,
    /// A node crashes, and another falls asleep, once in so many steps.
    hardship: u64,
}

/// Runs one seed.
///
/// # Errors
/// The promise that was broken, or the assertion of the product that failed.
pub fn run(seed: u64, settings: &Settings) -> Result<Report, Failure> {
    let run = AssertUnwindSafe(|| run_unguarded(seed, settings));
    let done = catch_unwind(run).map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        Failure::Assertion(text.unwrap_or_else(|| "panic without a message".to_owned()))
    });
    Ok(done??)
}

fn run_unguarded(seed: u64, settings: &Settings) -> Result<Report, Violation> {
    let Settings { bug, clients, calls, scenario, tell } = settings.clone();
    let mut rng = SimRng::new(seed);
    // No chunk becomes a segment: the folder gets no file.
    let files = SegmentFiles::new(&std::env::temp_dir()).map_err(|error| Violation(format!("failed to open the segment directory: {error}")))?;
    let files = Arc::new(files);
    let losses = scenario.is_some_and(|scenario| scenario.loses_nodes);
    let count = (*rng.of(&NODES)).max(if losses { LOSING_NODES_MIN } else { 0 });
    let (some_clients, some_calls) = (*rng.of(&CLIENTS), *rng.of(&CALLS));
    let nodes = (1..=count).map(|node| Node::new(node, count, rng.next(), files.clone(), bug)).collect();
    let (clients, calls) = (clients.unwrap_or(some_clients), calls.unwrap_or(some_calls));
    let players = usize::try_from((clients * calls).next_multiple_of(2)).unwrap_or(usize::MAX).max(PLAYERS_MIN);
    let calls = usize::try_from(calls).unwrap_or(usize::MAX);
    let clients = (0..clients).map(|client| Client::new(client, count, calls)).collect();
    let network = Network::new(count, &mut rng);
    let trace = Trace { tell, ..Trace::default() };
    let hardship = 500 + rng.below(3_500);
    let mut world = World {
        rng,
        now: 0,
        nodes,
        clients,
        network,
        oracle: Oracle::new(players),
        trace,
        bug,
        scenario,
        scenario_state: ScenarioState::default(),
        heard: 0,
        faults: true,
        hardship,
    };
    for _ in 0..STEPS {
        world.step()?;
    }
    world.heal()?;
    (world.trace.report.trace, world.trace.report.simulated_ms) = (world.trace.hash.finish(), world.now);
    Ok(world.trace.report)
}

impl World {
    fn step(&mut self) -> Result<(), Violation> {
        self.now += STEP_MS;
        self.end_writes()?;
        if self.faults {
            self.make_faults();
            self.run_scenario()?;
        }
        self.operate();
        self.deliver()?;
        self.clients_act();
        for node in 0..self.nodes.len() {
            if self.nodes[node].runs(self.now) {
                self.drive(node)?;
            }
        }
        self.follow()
    }

    fn make_faults(&mut self) {
        let now = self.now;
        self.network.inject_partitions(now, &mut self.rng);
        for place in 0..self.nodes.len() {
            let node = &mut self.nodes[place];
            if node.is_lost {
                continue;
            } else if !node.is_up() {
                if self.rng.one_in(150) && now >= node.disk.full_until {
                    self.start(place);
                }
            } else if self.rng.one_in(self.hardship) {
                self.crash(place);
            } else if self.rng.one_in(self.hardship) {
                let until = now + self.rng.below(4_000);
                self.trace.note(now, ("pause", place, until));
                self.nodes[place].pause(until);
            } else if self.rng.one_in(4 * self.hardship) {
                let node = &mut self.nodes[place];
                let until = if self.rng.one_in(2) { &mut node.disk.slow_until } else { &mut node.disk.full_until };
                *until = now + self.rng.below(6_000);
            }
        }
        if self.rng.one_in(5 * self.hardship) {
            (0..self.nodes.len()).for_each(|place| self.crash(place));
        }
    }

    /// Any node's number.
    fn some_node(&mut self) -> u64 {
        1 + self.rng.below(self.nodes.len() as u64)
    }

    fn crash(&mut self, place: usize) {
        self.trace.note(self.now, ("crash", place));
        self.trace.report.crashes += u64::from(self.nodes[place].is_up());
        self.nodes[place].crash();
    }

    /// Ends all faults and waits until every client has its answer and all replicas hold the same.
    fn heal(&mut self) -> Result<(), Violation> {
        self.faults = false;
        self.network.stop_faults();
        for at in 0..self.nodes.len() {
            self.nodes[at].pause(0);
            if !self.nodes[at].is_up() && !self.nodes[at].is_lost {
                self.start(at);
            }
        }
        self.clients.iter_mut().for_each(Client::finish);
        for _ in 0..STEPS_TO_HEAL_MAX {
            self.step()?;
            if !self.now.is_multiple_of(TICK_MS) {
                continue;
            }
            let applied: Vec<_> = self.present().map(Node::applied).collect();
            let same = applied.iter().all(|groups| *groups == applied[0]);
            if same && self.is_whole() && self.clients.iter().all(Client::is_done) && self.present().all(Node::is_idle)
            {
                return self.compare();
            }
        }
        let nodes: Vec<String> = self.nodes.iter().map(Node::describe).collect();
        let waiting = self.clients.iter().filter(|client| !client.is_done()).count();
        let whole = match self.newest_state() {
            Some(state) if !self.is_whole() => format!("replica placement has not converged: {state:?}, "),
            _ => String::new(),
        };
        Err(Violation(format!(
            "the cluster did not converge: {waiting} clients have pending calls, {whole}{}",
            nodes.join("; ")
        )))
    }

    fn compare(&mut self) -> Result<(), Violation> {
        let (mut sums, mut metas) = (Vec::new(), Vec::new());
        for node in self.present() {
            sums.push(node.checksums());
            metas.push(node.meta()?);
        }
        for of_node in &sums {
            self.trace.note(self.now, of_node.iter().map(|(group, sum)| (group.0, sum.sum)).collect::<Vec<_>>());
        }
        if sums.iter().any(|sum| *sum != sums[0]) {
            return Err(Violation(format!("P5: replicas differ: {sums:?}")));
        }
        if metas.iter().any(|meta| *meta != metas[0]) {
            return Err(Violation(format!("P5: replicas of the meta group differ: {metas:?}")));
        }
        self.trace.report.terms = self.oracle.terms();
        self.trace.report.games = metas[0].games().count() as u64;
        self.trace.report.splits = metas[0].shards().filter(|shard| shard.parent != 0).count() as u64;
        self.trace.report.merges = metas[0].shards().filter(|shard| shard.merge.is_some()).count() as u64;
        self.oracle.final_meta(&metas[0], self.present().map(|node| node.id))?;
        let first = self.nodes.iter().find(|node| !node.is_lost).expect("at least one node remains");
        self.oracle.final_state(&metas[0], first)?;
        self.trace.report.undecided = self.oracle.registers()?;
        Ok(())
    }
}
