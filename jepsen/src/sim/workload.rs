//! Workloads: client traffic, background tasks and checks that a scenario adds to a run.
//!
//! A workload has a game of its own, because it may expire or erase events, which the main [oracle](super::oracle)
//! treats as lost. The random faults, replica moves and merges affect that game like any other, and this module splits
//! its shards. A run without a workload draws no random number here.

use super::Bug;
use galoo_cluster::{
    machine::Machine,
    router::{Game, Router},
};
use galoo_consensus::{GroupId, StateMachine};
use galoo_proto::{
    Seq, Token,
    command::{AppendEvents, BatchId, ForgetPlayer, Outcome, command::Body, outcome, rejection::Reason},
    meta::{CreateGame, PlanSplit, meta_command},
    shard_map::ShardRanges,
    value::Event,
};
use galoo_storage::{scan::EventFilter, view::View};

use super::{
    Report, Violation, World,
    node::{GAME_SHARDS, META, Node, TICK_MS},
    rng::SimRng,
    rpc::Call,
    stream::identity,
};

/// The name of the workload's game.
pub(super) const GAME: &str = "w";
/// The type of the workload's events.
pub(super) const EVENT_TYPE: &str = "w";
/// The number of players in the workload's game.
pub(super) const PLAYERS: u64 = 12;
/// The initial number of shards of the workload's game.
pub(super) const SHARDS: u32 = 2;
/// No further splits are planned once the game has this many shards.
const SHARDS_MAX: usize = 4;
/// Mean number of ticks until a split is planned.
const SPLIT_ONE_IN: u64 = 30;
/// Interval between refreshes of the workload's shard map, which is stale in between.
const ROUTE_EVERY_MS: u64 = 500;

/// The traffic and the checks of one feature.
pub(super) trait Workload {
    /// Runs once per step after the game has been created. Starts no new writes once the faults have stopped.
    fn step(&mut self, world: &mut World, game: &Game) -> Result<(), Violation>;

    /// Returns whether all writes and all background work have completed.
    fn is_done(&self, world: &World) -> bool;

    /// Checks one node's views of the game after the cluster has converged.
    fn check(&self, views: &[View], report: &mut Report) -> Result<(), Violation>;
}

/// Creates a workload in its initial state.
pub(super) type NewWorkload = fn() -> Box<dyn Workload>;

/// A running workload and its shard map.
pub(super) struct WorkloadRun {
    workload: Box<dyn Workload>,
    router: Router,
    /// The meta group index that `router` reflects. It never decreases, so the shard map never loses a split.
    routed_index: u64,
}

impl WorkloadRun {
    pub(super) fn new(new: NewWorkload) -> Self {
        Self { workload: new(), router: Router::default(), routed_index: 0 }
    }

    /// Adopts the newest metadata that any of `nodes` has applied.
    fn refresh_router(&mut self, nodes: &[Node]) {
        for process in nodes.iter().filter_map(|node| node.process.as_ref()) {
            let applied = process.machines[&META].applied();
            if applied > self.routed_index {
                (self.router, self.routed_index) = (Router::new(&process.meta.borrow()), applied);
            }
        }
    }
}

pub(super) fn player(player: u64) -> String {
    format!("w{player}")
}

/// Returns an event of a player. `id` must be unique within the run.
pub(super) fn event(of: u64, id: u64, event_time_ms: i64) -> Event {
    let (event_type, properties) = (EVENT_TYPE.to_owned(), format!(r#"{{"id":{id}}}"#));
    Event { player_id: player(of), event_time_ms, event_type, properties, ..Event::default() }
}

/// Returns an event of a random player.
pub(super) fn random_event(rng: &mut SimRng, id: u64, event_time_ms: i64) -> Event {
    event(rng.next_below(PLAYERS), id, event_time_ms)
}

pub(super) fn batch_id(producer: &str, number: u64, acked_below: u64) -> BatchId {
    BatchId { producer_id: producer.to_owned(), number, acked_below, registered_at: 1, ..BatchId::default() }
}

/// Returns the reason of a rejection, or `None` for any other outcome.
pub(super) fn rejection(outcome: &Outcome) -> Option<Reason> {
    match &outcome.result {
        Some(outcome::Result::Rejected(rejection)) => Some(rejection.reason()),
        _ => None,
    }
}

/// Returns the visible events of `views`, each shard's in sequence order.
pub(super) fn events(views: &[View]) -> Vec<Event> {
    let stored = views.iter().flat_map(|view| view.events_after(Seq(0), EventFilter::default()));
    stored.filter_map(|stored| stored.expect("event read succeeds").event).collect()
}

/// Returns the ids of the visible events of `views` in ascending order.
pub(super) fn event_ids(views: &[View]) -> Vec<u64> {
    let mut ids: Vec<u64> = events(views).iter().map(identity).collect();
    ids.sort_unstable();
    ids
}

/// Returns whether every token belongs to exactly one of `views`.
pub(super) fn covers(views: &[View]) -> bool {
    ShardRanges::new(views.iter().map(|view| (view.range(), view.shard())).collect()).is_some()
}

/// A producer with at most one write in flight, which it retries until it is acknowledged.
pub(super) struct Writer {
    producer: String,
    batches: u64,
    pending: Option<PendingWrite>,
}

struct PendingWrite {
    token: Token,
    body: Body,
    /// The call in flight, or `None` if the write has to be routed.
    call: Option<u64>,
}

impl Writer {
    pub(super) fn new(producer: u64) -> Self {
        Self { producer: format!("writer{producer}"), batches: 0, pending: None }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_none()
    }

    /// Starts an append. The writer must be idle.
    pub(super) fn append(&mut self, event: Event) {
        self.batches += 1;
        let (token, batch) = (Token::of(&event.player_id), batch_id(&self.producer, self.batches, self.batches));
        let body = Body::Append(AppendEvents { batch: Some(batch), events: vec![event], ..AppendEvents::default() });
        self.pending = Some(PendingWrite { token, body, call: None });
    }

    /// Starts to forget a player. The writer must be idle. A delayed duplicate can erase the player's later events.
    pub(super) fn forget(&mut self, player_id: String) {
        let token = Token::of(&player_id);
        let body = Body::ForgetPlayer(ForgetPlayer { range: None, player_id, ..Default::default() });
        self.pending = Some(PendingWrite { token, body, call: None });
    }

    /// Advances the pending write. Returns whether it has just been acknowledged.
    pub(super) fn poll(&mut self, world: &mut World, game: &Game) -> Result<bool, Violation> {
        let Some(write) = &mut self.pending else { return Ok(false) };
        let Some(call) = write.call else {
            let (shard, range) = game.shards.find(write.token);
            match &mut write.body {
                Body::Append(append) => append.range = Some(range.into()),
                Body::ForgetPlayer(forget) => forget.range = Some(range.into()),
                _ => {}
            }
            let body = Box::new(write.body.clone());
            write.call = Some(world.calls.start(Call::Propose { shard: GroupId(shard.0), body }));
            return Ok(false);
        };
        let Some(outcome) = world.calls.take_outcome(call) else { return Ok(false) };
        match rejection(&outcome) {
            None => {
                world.trace.report.workload_writes += 1;
                self.pending = None;
                Ok(true)
            }
            Some(Reason::Reroute) => {
                write.call = None;
                Ok(false)
            }
            Some(_) => Err(Violation(format!("{:?} returned unexpected outcome {outcome:?}", write.body))),
        }
    }
}

impl Node {
    /// Returns views of this node's replicas of the workload's game, in token order.
    pub(super) fn workload_views(&self) -> Vec<View> {
        let Some(process) = &self.process else { return Vec::new() };
        let game = process.meta.borrow().game(GAME).map(|game| game.id);
        let is_in_game =
            |machine: &Machine| matches!(machine, Machine::Shard(shard) if Some(shard.state().game) == game);
        let shards = process.machines.iter().filter(|(_, machine)| is_in_game(machine));
        let mut views: Vec<View> = shards.filter_map(|(shard, _)| self.view(*shard)).collect();
        views.sort_by_key(|view| view.range().start);
        views
    }
}

impl World {
    /// Returns the number of games that the run creates.
    pub(super) fn game_count(&self) -> usize {
        GAME_SHARDS.len() + usize::from(self.scenario.is_some_and(|scenario| scenario.workload.is_some()))
    }

    /// Runs one step of the scenario's workload, if it has one.
    pub(super) fn run_workload(&mut self) -> Result<(), Violation> {
        let Some(mut run) = self.workload.take() else { return Ok(()) };
        if self.now.is_multiple_of(ROUTE_EVERY_MS) {
            run.refresh_router(&self.nodes);
            if run.router.game(GAME).is_none() {
                let replicas = u32::try_from(self.nodes.len()).unwrap_or(u32::MAX);
                // Shards that share a group commit together. The planted bugs need several groups.
                let groups = u32::from(self.bug == Bug::None && self.rng.one_in(3));
                let create = CreateGame { name: GAME.to_owned(), shards: SHARDS, replicas, groups };
                self.propose_to_meta(&meta_command::Body::CreateGame(create));
            }
        }
        if let Some(game) = run.router.game(GAME) {
            run.workload.step(self, game)?;
            self.plan_workload_split(game);
        }
        self.workload = Some(run);
        self.propose_resumed();
        self.send_calls();
        Ok(())
    }

    /// Plans a split at the token of a random player, once the shards have events for their children to inherit.
    fn plan_workload_split(&mut self, game: &Game) {
        let is_filled = self.trace.report.workload_writes >= PLAYERS;
        let may_split = self.faults && is_filled && game.shards.iter().count() < SHARDS_MAX;
        if may_split && self.now.is_multiple_of(TICK_MS) && self.rng.one_in(SPLIT_ONE_IN) {
            let start = Token::of(&player(self.rng.next_below(PLAYERS)));
            let (shard, _) = game.shards.find(start);
            self.trace.note(self.now, ("split", shard.0, start.0));
            self.propose_to_meta(&meta_command::Body::PlanSplit(PlanSplit { shard: shard.0, start: start.0 }));
        }
    }

    pub(super) fn is_workload_done(&self) -> bool {
        self.workload.as_ref().is_none_or(|run| run.router.game(GAME).is_some() && run.workload.is_done(self))
    }

    /// Runs the workload's final check on every node.
    pub(super) fn check_workload(&mut self) -> Result<(), Violation> {
        let Some(run) = &self.workload else { return Ok(()) };
        for node in self.nodes.iter().filter(|node| !node.is_lost) {
            let views = node.workload_views();
            if !covers(&views) {
                return Err(Violation(format!("P1: the shards of game {GAME} are incomplete: {}", node.describe())));
            }
            run.workload.check(&views, &mut self.trace.report)?;
        }
        Ok(())
    }
}
