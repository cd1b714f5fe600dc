//! The game that stores the keys, and optimistic transactions on it.
//!
//! An attempt reads a snapshot, evaluates the units, and commits their changes with a precondition on the version of
//! every row that it read. After a conflict it starts again. Replies are returned only for an attempt that committed,
//! or that changed nothing and read all rows at one instant.
//!
//! A script can open rows that its unit does not declare. The snapshot has those that share a shard with a declared
//! row, though without any guarantee, and the others read as empty. The preconditions of a commit validate the former,
//! or a second read of their versions if nothing has changed. An evaluation that needed one of the latter only serves
//! to discover the rows, and the next attempt reads them properly.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use galoo_node::{
    ErrorKind, Node, NodeError, ObjectKind, blocking,
    service::{RowConsistency, RowSnapshot},
};
use galoo_proto::{
    command::rejection::Reason,
    limits::MUTATIONS_MAX,
    value::{Mutation, PlayerWrite, Precondition, precondition::Test},
};
use tokio::{
    sync::{Mutex, Semaphore},
    time::{Instant, sleep},
};

use crate::{
    commit::{CommitError, Committer},
    evaluate::{Evaluated, Evaluation, Stop, Unit, evaluate},
    keyspace::matching_keys,
    lease::{Claim, Lease},
    limits::{DEADLINE, GROUP_PLAYERS_MAX, PLAYERS_MAX, READ_BYTES_MAX, REPLY_BYTES_MAX},
    memory::{Budget, OUT_OF_MEMORY},
    messaging::Messaging,
    reply::{Error, Reply},
    scripts, shortcut,
    store::{Context, Effects, Environment, Listings},
};

/// Size of the commands, of the cells read and of the replies up to which an evaluation is small. A small evaluation
/// needs no permit, and runs on the async thread if its rows are local.
pub(crate) const SMALL_BYTES_MAX: usize = 256 << 10;
/// Maximum number of concurrent large evaluations.
const LARGE_EVALUATIONS_MAX: usize = 2;
/// Number of conflicts after which a [`Lease`] is claimed.
const CONFLICTS_BEFORE_LEASE: u32 = 2;
/// The length of a lease for each conflict so far.
const TURN_PER_CONFLICT: Duration = Duration::from_millis(100);
const UNAVAILABLE_DELAY: Duration = Duration::from_millis(50);

/// The error for a command that waited for other writers until its deadline.
pub(crate) const CONTENDED: Error = Error::fixed(
    "TRYAGAIN the command was not applied, because other writes to its keys took precedence for 30 seconds",
);
const UNKNOWN: Error =
    Error::fixed("UNKNOWN the command may or may not have been applied, because its shard became unavailable");

/// The state of a listener that handlers can use besides the keys.
#[derive(Default)]
pub(crate) struct Services {
    pub scripts: scripts::Cache,
    /// `None` in a context without a node.
    pub messaging: Option<Arc<Messaging>>,
}

/// The game that stores the keys.
pub(crate) struct Database {
    pub node: Arc<Node>,
    pub game: String,
    pub budget: Budget,
    pub messaging: Arc<Messaging>,
    pub services: Arc<Services>,
    committer: Committer,
    creating: Mutex<()>,
    large_evaluations: Semaphore,
}

/// The retry state of a group of units.
#[derive(Default)]
struct Progress {
    /// The number of units that the next attempt evaluates at most.
    count: usize,
    needs_instant: bool,
    /// The undeclared players that earlier attempts have read.
    discovered: BTreeSet<String>,
    listings: Listings,
    conflicts: u32,
    /// The player of the last conflict.
    contended: Option<String>,
    /// The duration of the last attempt that had a conflict. A lease must outlast the next one.
    attempt_time: Duration,
    held_leases: BTreeMap<String, Lease>,
}

/// The result of an attempt that did not fail.
enum Attempt {
    Done(Vec<Reply>),
    Retry(Duration),
}

/// The version and the lease of each row.
type RowStates = BTreeMap<String, (u64, Lease)>;

impl Database {
    pub fn new(node: Arc<Node>, game: String) -> Self {
        let (committer, large_evaluations) =
            (Committer::new(node.clone(), game.clone()), Semaphore::new(LARGE_EVALUATIONS_MAX));
        let budget = Budget(node.local().memory_budget().clone());
        let messaging = Messaging::new(&node, &game);
        let services = Arc::new(Services { scripts: scripts::Cache::default(), messaging: Some(messaging.clone()) });
        Self { node, game, budget, messaging, services, committer, creating: Mutex::default(), large_evaluations }
    }

    /// Checks that the game exists. Where every client may do that, it creates the game.
    pub async fn ensure_game(&self) -> Result<(), NodeError> {
        self.open_game(!self.node.local().requires_credentials()).await.map(drop)
    }

    /// Checks that the game exists or creates it, and returns whether it was created.
    pub async fn open_game(&self, may_create: bool) -> Result<bool, NodeError> {
        if self.node.local().router().game(&self.game).is_some() {
            return Ok(false);
        }
        let _only_creator = self.creating.lock().await;
        match self.node.dispatcher().game(&self.game).await {
            Err(NodeError::NotFound(ObjectKind::Game, _)) if may_create => {}
            found => return found.map(|_| false),
        }
        match Box::pin(self.node.catalog().create_game(&self.game, 0, 0, 0)).await {
            Ok(_) => Ok(true),
            Err(NodeError::Exists(ObjectKind::Game, _)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Tries the short path of a plain `SET`. Returns `None` if it has had no effect, for whatever reason.
    pub async fn overwrite(&self, key: &[u8], value: &Bytes) -> Option<Reply> {
        let write = shortcut::overwrite(&self.node, &self.game, key, value)?;
        let (outcome, reply) = match self.committer.mutate(write, Instant::now() + DEADLINE).await {
            Ok(()) => ("committed", Some(Reply::OK)),
            Err(CommitError::Unknown) => ("unknown", Some(UNKNOWN.into())),
            Err(CommitError::Rejected(rejection)) if rejection.reason() == Reason::PreconditionFailed => {
                ("conflict", None)
            }
            Err(CommitError::Rejected(_)) => ("rejected", None),
            Err(CommitError::Failed(_)) => ("failed", None),
        };
        metrics::counter!("galoo_redis_commits_total", "result" => outcome).increment(1);
        reply
    }

    /// Executes the first units in order, at least one, and returns their replies. The others have had no effect.
    pub async fn execute(&self, units: &[Arc<Unit>]) -> Vec<Reply> {
        let (deadline, mut progress) =
            (Instant::now() + DEADLINE, Progress { count: units.len(), ..Progress::default() });
        loop {
            let (delay, error) = match self.attempt(&units[..progress.count], &mut progress, deadline).await {
                Ok(Attempt::Retry(delay)) => (delay, CONTENDED),
                Ok(Attempt::Done(replies)) => {
                    for (player, lease) in progress.held_leases {
                        Box::pin(lease.release(&self.node, &self.game, &player)).await;
                    }
                    return replies;
                }
                Err(error) => match retry_delay(&error) {
                    Some(delay) => {
                        (delay, Error::Command(format!("TRYAGAIN the command was not applied: {error}").into()))
                    }
                    None => return vec![Error::from(error).into(); progress.count],
                },
            };
            if Instant::now() + delay >= deadline {
                return vec![error.into(); progress.count];
            }
            if !delay.is_zero() {
                sleep(delay).await;
            }
        }
    }

    async fn attempt(
        &self,
        units: &[Arc<Unit>],
        progress: &mut Progress,
        deadline: Instant,
    ) -> Result<Attempt, NodeError> {
        self.ensure_game().await?;
        let began = Instant::now();
        let players = players_of(units, &progress.discovered);
        let may_write = units.iter().any(|unit| unit.is_write);
        let mut is_instant = progress.needs_instant || !may_write || players.len() <= 1;
        let consistency = if is_instant { RowConsistency::Instant } else { RowConsistency::PerRow };
        let rows = self.node.reads().read_rows(&self.game, &players, consistency).await?;
        let Evaluation { result, players: read } = self.evaluate(&rows, units, &progress.listings).await?;

        let is_undeclared = |player: &&String| players.binary_search(player).is_err();
        if read.iter().any(|player| is_undeclared(&player)) {
            let will_commit = result.as_ref().is_ok_and(|evaluated| !evaluated.mutations.is_empty());
            let is_covered = read.iter().all(|player| rows.covers(player));
            // The rows of earlier attempts stay, so that the snapshot gains shards even if the keys keep changing.
            if progress.discovered.len() > PLAYERS_MAX {
                progress.discovered.clone_from(&read);
            }
            progress.discovered.extend(read.iter().filter(is_undeclared).cloned());
            if !is_covered {
                return Ok(Attempt::Retry(Duration::ZERO));
            }
            // Evaluating again would never end for a script that picks its keys at random or by the time.
            if !will_commit {
                if !Box::pin(self.is_current(&rows, &read)).await? {
                    return Ok(Attempt::Retry(Duration::ZERO));
                }
                is_instant = true;
            }
        }

        let evaluated = match result {
            Ok(evaluated) if !evaluated.mutations.is_empty() => evaluated,
            Err(Stop::Failed(error)) => return Err(error),
            Err(Stop::Listing((database, pattern))) => {
                drop(rows);
                match Box::pin(matching_keys(self, &pattern, database)).await {
                    Ok(keys) => drop(progress.listings.insert((database, pattern), keys.into())),
                    Err(Error::Node(error)) => return Err(error),
                    Err(error) => return Ok(Attempt::Done(vec![error.into()])),
                }
                return Ok(Attempt::Retry(Duration::ZERO));
            }
            // No precondition checks this outcome. Rows of different instants may also have sent a script into a loop.
            _ if !is_instant => {
                progress.needs_instant = true;
                return Ok(Attempt::Retry(Duration::ZERO));
            }
            Ok(Evaluated { replies, effects, .. }) => {
                self.messaging.deliver(effects);
                return Ok(Attempt::Done(replies));
            }
            Err(Stop::Limit(error)) => return Ok(Attempt::Done(vec![error.into()])),
        };
        let _charge =
            self.budget.charge(evaluated.write_bytes + evaluated.replies.iter().map(Reply::size).sum::<usize>());
        let units = &units[..evaluated.replies.len()];
        // Boxed, so that a read has a small future.
        Box::pin(self.commit(rows, read, units, evaluated, progress, began..deadline)).await
    }

    /// Returns whether `rows` shows all `players` as they are at one instant during this call.
    async fn is_current(&self, rows: &RowSnapshot, players: &BTreeSet<String>) -> Result<bool, NodeError> {
        let players: Vec<String> = players.iter().cloned().collect();
        let current = self.node.reads().read_rows(&self.game, &players, RowConsistency::Instant).await?;
        let is_quick = rows.is_local() && current.is_local() && players.len() <= GROUP_PLAYERS_MAX;
        let rows = rows.clone();
        let compare = move || -> Result<bool, NodeError> {
            for player in &players {
                if rows.last_write(player)? != current.last_write(player)? {
                    return Ok(false);
                }
            }
            Ok(true)
        };
        run(is_quick, compare).await?
    }

    /// Commits what `units` have evaluated on the rows of `players`. `times` lasts from the start of the attempt to the
    /// deadline.
    async fn commit(
        &self,
        rows: RowSnapshot,
        players: BTreeSet<String>,
        units: &[Arc<Unit>],
        Evaluated { replies, mutations, effects, .. }: Evaluated,
        progress: &mut Progress,
        times: std::ops::Range<Instant>,
    ) -> Result<Attempt, NodeError> {
        let states = row_states(rows, players).await?;
        if let Some(delay) = self.wait_for_turn(&states, progress).await {
            return Ok(Attempt::Retry(delay));
        }
        let (writes, ended_leases) = writes(states, mutations, &progress.held_leases);
        let written: Vec<String> = writes.iter().map(|write| write.player_id.clone()).collect();
        let (outcome, attempt) = match self.committer.commit(writes, times.end).await {
            Ok(()) => {
                progress.held_leases.retain(|player, _| !ended_leases.contains(player));
                self.messaging.deliver(effects);
                ("committed", Ok(Attempt::Done(replies)))
            }
            Err(CommitError::Failed(error)) => ("failed", Err(error)),
            Err(CommitError::Unknown) => {
                progress.held_leases.clear();
                // A needless wake-up is harmless, but a message must not announce a change that did not happen.
                self.messaging.deliver(Effects { messages: Vec::new(), ..effects });
                ("unknown", Ok(Attempt::Done(vec![UNKNOWN.into(); units.len()])))
            }
            Err(CommitError::Rejected(rejection)) => match rejection.reason() {
                Reason::PreconditionFailed => {
                    progress.attempt_time = times.start.elapsed();
                    let player = written.into_iter().nth(rejection.write.unwrap_or(0) as usize);
                    ("conflict", Ok(Attempt::Retry(progress.note_conflict(units, player))))
                }
                Reason::ProducerExpired => ("failed", Ok(Attempt::Retry(Duration::ZERO))),
                _ => ("rejected", Ok(progress.reject(units, Error::new(&rejection.detail)))),
            },
        };
        metrics::counter!("galoo_redis_commits_total", "result" => outcome).increment(1);
        attempt
    }

    async fn evaluate(
        &self,
        rows: &RowSnapshot,
        units: &[Arc<Unit>],
        listings: &Listings,
    ) -> Result<Evaluation, NodeError> {
        let environment = Environment {
            services: self.services.clone(),
            // A snapshot of no rows has no time.
            now_ms: Some(rows.now_ms()).filter(|now| *now != 0).unwrap_or_else(|| self.node.clock().cluster_time_ms()),
            invariant_families: self.invariant_families(|_| true),
            conserved_families: self.invariant_families(|invariant| invariant.conserved),
            listings: listings.clone(),
        };
        let job = |read_bytes_max, reply_bytes_max| {
            let rows = rows.clone();
            let units = units.to_vec();
            let families = environment.invariant_families.clone();
            let environment = environment.clone();
            let new_context = move || Context::new(Some(rows.clone()), environment.clone(), read_bytes_max);
            move || evaluate(new_context, &units, reply_bytes_max, &families)
        };
        if units.iter().map(|unit| unit.bytes).sum::<usize>() <= SMALL_BYTES_MAX {
            let evaluation = run(rows.is_local(), job(SMALL_BYTES_MAX, SMALL_BYTES_MAX)).await?;
            if !matches!(evaluation.result, Err(Stop::Limit(_))) {
                return Ok(evaluation);
            }
        }
        let _permit = self.large_evaluations.acquire().await;
        if self.budget.is_exhausted() {
            return Ok(Evaluation { result: Err(Stop::Limit(OUT_OF_MEMORY)), players: BTreeSet::new() });
        }
        run(false, job(READ_BYTES_MAX, REPLY_BYTES_MAX)).await
    }

    /// Returns the families that the selected invariants of the game cover.
    fn invariant_families(&self, is_selected: fn(&&galoo_proto::value::Invariant) -> bool) -> Vec<String> {
        let meta = self.node.meta();
        let Some(declared) = meta.game(&self.game).and_then(|game| game.invariants.as_ref()) else { return Vec::new() };
        declared.invariants.iter().filter(is_selected).map(|invariant| invariant.family.clone()).collect()
    }

    /// Returns the delay before a new attempt if this one must yield to another node, or has claimed a lease.
    async fn wait_for_turn(&self, states: &RowStates, progress: &mut Progress) -> Option<Duration> {
        progress
            .held_leases
            .retain(|player, owned| states.get(player).is_none_or(|(_, lease)| lease.version == owned.version));
        // The holder of a lease never waits, so that two holders cannot wait for each other.
        if progress.held_leases.is_empty() && states.values().any(|(_, lease)| lease.is_taken) {
            return Some(jitter(2));
        }
        let player = progress.contended.take().filter(|_| progress.conflicts >= CONFLICTS_BEFORE_LEASE)?;
        let (_, lease) = states.get(&player).filter(|(_, lease)| !lease.is_taken)?;
        let length = TURN_PER_CONFLICT * progress.conflicts + progress.attempt_time * 4;
        match Box::pin(lease.claim(&self.node, &self.game, &player, length)).await {
            Claim::Won(lease) => drop(progress.held_leases.insert(player, lease)),
            Claim::Lost => progress.contended = Some(player),
            Claim::Failed => {}
        }
        Some(Duration::ZERO)
    }
}

impl Progress {
    /// Fails a single unit. Of several, only some may be at fault, so the next attempt takes half of them.
    fn reject(&mut self, units: &[Arc<Unit>], error: Error) -> Attempt {
        if units.len() == 1 {
            return Attempt::Done(vec![error.into()]);
        }
        self.count = units.len() / 2;
        Attempt::Retry(Duration::ZERO)
    }

    /// Records a failed precondition, and returns the delay before the next attempt.
    fn note_conflict(&mut self, units: &[Arc<Unit>], player: Option<String>) -> Duration {
        (self.conflicts, self.contended) = (self.conflicts + 1, player);
        if self.conflicts >= CONFLICTS_BEFORE_LEASE {
            // Each further row of a pipeline makes another conflict more likely.
            let is_covered = |unit: &&Arc<Unit>| unit.players.iter().all(|player| units[0].players.contains(player));
            self.count = units.iter().take_while(is_covered).count();
        }
        if self.held_leases.is_empty() && self.conflicts <= CONFLICTS_BEFORE_LEASE {
            Duration::ZERO
        } else {
            jitter(self.conflicts)
        }
    }
}

/// Returns a random delay of up to `2^exponent` milliseconds, and at most 32.
fn jitter(exponent: u32) -> Duration {
    Duration::from_micros(rand::random_range(1..=1_000 << exponent.min(5)))
}

/// Returns the delay before a retry, if the error is transient and the attempt had no effect.
fn retry_delay(error: &NodeError) -> Option<Duration> {
    match (error, error.kind()) {
        (NodeError::Stopping, _) => None,
        (_, ErrorKind::ResourceExhausted { retry_after }) => Some(retry_after),
        // An unknown outcome here is that of creating the game or a producer, never that of the commit.
        (_, ErrorKind::Unavailable | ErrorKind::Aborted | ErrorKind::OutcomeUnknown) => Some(UNAVAILABLE_DELAY),
        _ => None,
    }
}

/// Returns the players to read, sorted and distinct.
fn players_of(units: &[Arc<Unit>], discovered: &BTreeSet<String>) -> Vec<String> {
    let mut players: Vec<&String> = units.iter().flat_map(|unit| &unit.players).chain(discovered).collect();
    players.sort_unstable();
    players.dedup();
    players.into_iter().cloned().collect()
}

/// Runs a job on this thread if it is quick, and on a blocking thread otherwise.
async fn run<T: Send + 'static>(is_quick: bool, job: impl FnOnce() -> T + Send + 'static) -> Result<T, NodeError> {
    if is_quick { Ok(job()) } else { blocking(job).await }
}

async fn row_states(rows: RowSnapshot, players: BTreeSet<String>) -> Result<RowStates, NodeError> {
    let is_quick = rows.is_local() && players.len() <= GROUP_PLAYERS_MAX;
    let state = move |player: String| {
        let state = (rows.last_write(&player)?, Lease::read(&rows, &player)?);
        Ok((player, state))
    };
    run(is_quick, move || players.into_iter().map(state).collect::<Result<RowStates, NodeError>>()).await?
}

/// Returns the writes that commit `mutations` if no row has changed, and the players whose leases they end.
fn writes(
    states: RowStates,
    mut mutations: BTreeMap<String, Vec<Mutation>>,
    held_leases: &BTreeMap<String, Lease>,
) -> (Vec<PlayerWrite>, Vec<String>) {
    let (mut writes, mut ended_leases) = (Vec::new(), Vec::new());
    for (player_id, (version, lease)) in states {
        let mut rest = mutations.remove(&player_id).unwrap_or_default();
        if held_leases.contains_key(&player_id) || (lease.version != 0 && !lease.is_taken) {
            rest.push(Lease::end());
            ended_leases.push(player_id.clone());
        }
        // The expiry of a key is not a conflict. Otherwise no command could commit in a row whose keys keep expiring.
        let mut preconditions = vec![Precondition { test: Some(Test::LastWrite(version)), ..Precondition::default() }];
        let mut rest = rest.into_iter();
        while !preconditions.is_empty() || rest.len() > 0 {
            let (preconditions, mutations) =
                (std::mem::take(&mut preconditions), rest.by_ref().take(MUTATIONS_MAX).collect());
            writes.push(PlayerWrite { player_id: player_id.clone(), preconditions, mutations, events: Vec::new() });
        }
    }
    assert!(mutations.is_empty(), "a command changed a row that it did not read");
    (writes, ended_leases)
}
