//! Simulated clients.
//!
//! Each client has one or more calls in flight, at most one per player. A call uses the producer's next batch number
//! and is retried until it gets a response. Some register writes are abandoned instead, so that histories contain
//! unknown outcomes.

use std::collections::BTreeMap;

use galoo_cluster::{machine, meta};
use galoo_consensus::GroupId;
use galoo_proto::{
    Hlc, TokenRange,
    command::{
        AppendEvents, AppendParts, BatchId, Command, MoveGcTime, MutatePlayer, Outcome, Seal, append_parts::Part,
        command::Body, outcome, rejection::Reason,
    },
    meta::{CreateGame, MetaCommand, UpdateNode, meta_command},
    value::{Event, Mutation, Null, Precondition, Value, mutation::Change, precondition::Test, value::Kind},
};
use prost::Message;

use super::{
    Bug, Violation, World,
    network::{Endpoint, Packet},
    node::{COUNTER, EPOCH_MS, FAMILY, GAME_SHARDS, REGISTER, Response, game_name, game_of, node_record, player},
    oracle::{OperationStart, ShardKey},
    stream::{event_time_ms, rollup},
};
use galoo_checkers::register::Access;

/// Interval between the starts of traffic to successive games.
const GAME_EVERY_MS: u64 = 10_000;
/// Range of the random draw that selects an operation. About half are reads, as in a game backend.
const KINDS: u64 = 17;
/// A client abandons one in this many retries of a register operation, which leaves its outcome unknown.
const ABANDON_ONE_IN: u64 = 20;

/// A request from a client to a node.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    /// Identifies the attempt. The response repeats it.
    pub(crate) number: u64,
    pub(crate) operation: Operation,
}

/// A client operation. It is the same in every attempt.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Operation {
    /// Appends events for one player. Event ids are unique within the run.
    Append { producer: u64, number: u64, acked_below: u64, player: usize, events: Vec<u64> },
    /// Adds one to a player's counter.
    Increment { producer: u64, number: u64, acked_below: u64, player: usize },
    /// Modifies a player's register.
    Access { producer: u64, number: u64, acked_below: u64, player: usize, access: Access },
    /// Defines the rollup on a player's shard.
    DefineRollup { player: usize },
    /// Seals a chunk of a player's shard.
    Seal { player: usize, chunk: u64 },
    /// Advances the garbage collection time of a player's shard, which ends reads as of earlier times.
    MoveGcTime { player: usize, to_ms: u64 },
    /// Linearizably reads a player's counter and register, and the shard's last sequence number.
    Read { player: usize },
    /// Creates a game. Other clients may try to create the same game.
    CreateGame { game: usize, replicas: u32, groups: u32 },
    /// Updates a node's address in the metadata.
    UpdateNode { node: u64, port: u64 },
}

impl Operation {
    /// Returns the player that the operation is routed by, or `None` for a meta group operation.
    pub(crate) fn player(&self) -> Option<usize> {
        match self {
            Self::Append { player, .. }
            | Self::Increment { player, .. }
            | Self::Access { player, .. }
            | Self::DefineRollup { player }
            | Self::Seal { player, .. }
            | Self::MoveGcTime { player, .. }
            | Self::Read { player } => Some(*player),
            Self::CreateGame { .. } | Self::UpdateNode { .. } => None,
        }
    }

    /// Changes the batch number of a write.
    fn renumber(&mut self, to: u64) {
        if let Self::Append { number, .. } | Self::Increment { number, .. } | Self::Access { number, .. } = self {
            *number = to;
        }
    }

    /// Encodes the operation as a command with timestamp `hlc` for the shard that owns `range`. Returns `None` for a
    /// read.
    pub(crate) fn command(&self, hlc: Hlc, range: TokenRange) -> Option<Vec<u8>> {
        let range = Some(range.into());
        let batch = |producer: &u64, number: &u64, acked_below: &u64| {
            let producer_id = format!("c{producer}");
            Some(BatchId {
                producer_id,
                number: *number,
                acked_below: *acked_below,
                registered_at: 1,
                ..Default::default()
            })
        };
        let body = match self {
            Self::Append { producer, number, acked_below, player: of, events } => {
                let event = |id: &u64| Event {
                    player_id: player(*of),
                    event_time_ms: event_time_ms(*id),
                    event_type: "e".to_owned(),
                    properties: format!(r#"{{"id":{id}}}"#),
                    ..Default::default()
                };
                let events = events.iter().map(event).collect();
                let batch = batch(producer, number, acked_below);
                Body::Append(AppendEvents { range, batch, events, ..AppendEvents::default() })
            }
            Self::Increment { producer, number, acked_below, player: of } => {
                let mutations = vec![mutation(COUNTER, Change::Increment(1))];
                let (batch, player_id) = (batch(producer, number, acked_below), player(*of));
                Body::Mutate(MutatePlayer { range, batch, player_id, mutations, ..MutatePlayer::default() })
            }
            Self::Access { producer, number, acked_below, player: of, access } => {
                let (batch, player_id) = (batch(producer, number, acked_below), player(*of));
                let (preconditions, change) = match *access {
                    Access::Read(_) => return None,
                    Access::Put(to) => (Vec::new(), Change::Put(int(to))),
                    Access::Delete => (Vec::new(), Change::Delete(Null::Null.into())),
                    Access::Add { by, .. } => (Vec::new(), Change::Increment(by)),
                    Access::CompareAndSet { from, to, .. } => {
                        let test = Some(from.map_or(Test::Absent(Null::Null.into()), |from| Test::Equals(int(from))));
                        let (family, qualifier) = (FAMILY.to_owned(), REGISTER.to_owned());
                        (vec![Precondition { family, qualifier, test }], Change::Put(int(to)))
                    }
                };
                let mutations = vec![mutation(REGISTER, change)];
                Body::Mutate(MutatePlayer {
                    range,
                    batch,
                    player_id,
                    preconditions,
                    mutations,
                    ..MutatePlayer::default()
                })
            }
            Self::DefineRollup { .. } => Body::DefineRollup(rollup()),
            Self::Seal { chunk, .. } => Body::Seal(Seal { chunk: *chunk }),
            Self::MoveGcTime { to_ms, .. } => Body::MoveGcTime(MoveGcTime { to: Hlc::from_millis(*to_ms).0 }),
            Self::Read { .. } => return None,
            Self::CreateGame { game, replicas, groups } => {
                let (name, shards) = (game_name(*game), GAME_SHARDS[*game]);
                let create = CreateGame { name, shards, replicas: *replicas, groups: *groups };
                return Some(for_meta(hlc, meta_command::Body::CreateGame(create)));
            }
            Self::UpdateNode { node, port } => {
                let update = UpdateNode { node: Some(node_record(*node, *port)) };
                return Some(for_meta(hlc, meta_command::Body::UpdateNode(update)));
            }
        };
        Some(Command { version: 1, hlc: hlc.0, body: Some(body) }.encode_to_vec())
    }
}

/// Re-encodes an append as one part of a multi-shard batch. Other commands are returned unchanged.
pub(crate) fn as_part(command: Vec<u8>, shard: GroupId) -> Vec<u8> {
    let decoded = Command::decode(command.as_slice());
    let Ok(Command { version, hlc, body: Some(Body::Append(append)) }) = decoded else { return command };
    let AppendEvents {
        range,
        batch,
        events,
        properties,
        places: batch_indexes,
        batch_events,
        after,
        idempotency,
        screening,
    } = append;
    let parts = vec![Part { shard: shard.0, range, events, places: batch_indexes, after, screening }];
    let body = Some(Body::AppendParts(AppendParts { batch, properties, batch_events, parts, idempotency }));
    Command { version, hlc, body }.encode_to_vec()
}

/// Extracts the outcome of the single part that [`as_part`] created. Other outcomes are returned unchanged.
pub(crate) fn of_part(applied: machine::ApplyOutcome) -> machine::ApplyOutcome {
    match applied {
        machine::ApplyOutcome::Shard(Outcome { result: Some(outcome::Result::PartsAnswered(mut all)) }) => {
            machine::ApplyOutcome::Shard(all.outcomes.pop().unwrap_or_default())
        }
        other => other,
    }
}

fn is_rerouted(applied: &machine::ApplyOutcome) -> bool {
    let machine::ApplyOutcome::Shard(Outcome { result: Some(outcome::Result::Rejected(rejection)) }) = applied else {
        return false;
    };
    rejection.reason() == Reason::Reroute
}

fn int(value: i64) -> Value {
    Value { kind: Some(Kind::Int(value)) }
}

fn mutation(qualifier: &str, change: Change) -> Mutation {
    let (family, qualifier) = (FAMILY.to_owned(), qualifier.to_owned());
    Mutation { family, qualifier, change: Some(change), ..Mutation::default() }
}

fn for_meta(hlc: Hlc, body: meta_command::Body) -> Vec<u8> {
    MetaCommand { version: meta::FORMAT_VERSION, hlc: hlc.0, body: Some(body) }.encode_to_vec()
}

pub(crate) struct Client {
    id: u64,
    /// The node to contact when a shard's leader is unknown.
    node: u64,
    /// The last known leader of each shard, and of the meta group under `None`.
    leaders: BTreeMap<Option<ShardKey>, u64>,
    next_number: u64,
    next_event: u64,
    /// Pending calls, each for a different player. There are at most `calls_max`.
    calls: Vec<Call>,
    pub(crate) calls_max: usize,
    attempts: u64,
    finishing: bool,
}

struct Call {
    operation: Operation,
    /// The producer's batch number.
    number: u64,
    began: OperationStart,
    shard: Option<ShardKey>,
    /// The number of the latest attempt. If 0, the next attempt goes to the last known leader.
    attempt: u64,
    retry_at: u64,
}

impl Client {
    pub(crate) fn new(id: u64, nodes: u64, calls_max: usize) -> Self {
        Self {
            id,
            node: 1 + id % nodes,
            leaders: BTreeMap::new(),
            next_number: 1,
            next_event: 0,
            calls: Vec::new(),
            calls_max,
            attempts: 0,
            finishing: false,
        }
    }

    /// Redirects all calls to `node`, and resends the pending ones immediately.
    pub(crate) fn redirect_to(&mut self, node: u64) {
        self.node = node;
        self.leaders.clear();
        self.calls.iter_mut().for_each(|call| (call.attempt, call.retry_at) = (0, 0));
    }

    /// Stops the client from starting new calls. Pending calls still complete.
    pub(crate) fn finish(&mut self) {
        self.finishing = true;
    }

    pub(crate) fn is_done(&self) -> bool {
        self.calls.is_empty()
    }
}

impl World {
    pub(crate) fn clients_act(&mut self) {
        for index in 0..self.clients.len() {
            let client = &self.clients[index];
            let free = if client.finishing { 0 } else { client.calls_max - client.calls.len() };
            for _ in 0..free {
                if self.rng.one_in(4) {
                    self.begin(index);
                }
            }
            let mut call = 0;
            while call < self.clients[index].calls.len() {
                call += usize::from(self.clients[index].calls[call].retry_at > self.now || self.call(index, call));
            }
        }
    }

    /// Sends a call, to a random node if the previous attempt failed. Returns `false` if the client abandons it
    /// instead.
    fn call(&mut self, index: usize, call: usize) -> bool {
        let client = &mut self.clients[index];
        let Call { operation, began, shard, attempt, retry_at, .. } = &mut client.calls[call];
        if *attempt > 0 {
            if self.bug == Bug::RetryHasNewNumber {
                operation.renumber(client.next_number);
                client.next_number += 1;
            }
            client.leaders.insert(*shard, 1 + self.rng.next_below(self.nodes.len() as u64));
            if let Operation::Access { player, access, .. } = *operation
                && self.rng.one_in(ABANDON_ONE_IN)
            {
                self.trace.note(self.now, ("abandons", client.id));
                self.oracle.accessed(player, *began, access, None);
                client.calls.remove(call);
                return false;
            }
        }
        client.attempts += 1;
        *attempt = client.attempts;
        *retry_at = self.now + 300 + self.rng.next_below(700);
        let request = Request { number: *attempt, operation: operation.clone() };
        let cached_leader = client.leaders.get(shard).copied().unwrap_or(client.node);
        let node = match self.scenario_state.lure.filter(|(_, until)| self.now < *until) {
            Some((lure, _)) if matches!(operation, Operation::Read { .. }) && self.rng.one_in(2) => lure,
            Some((lure, _)) if cached_leader == lure => 1 + lure % self.nodes.len() as u64,
            _ => cached_leader,
        };
        let (from, to) = (Endpoint::Client(client.id), Endpoint::Node(node));
        self.network.send(self.now, from, to, Packet::Request(request), &mut self.rng);
        true
    }

    fn begin(&mut self, index: usize) {
        // Skew the choice towards low player numbers.
        let some = 1 + self.rng.next_below(self.oracle.players() as u64);
        let player = usize::try_from(self.rng.next_below(some)).unwrap_or_default();
        let game = game_of(player);
        let client = &self.clients[index];
        if self.now < game as u64 * GAME_EVERY_MS
            || client.calls.iter().any(|call| call.operation.player() == Some(player))
        {
            return;
        }
        let (kind, some_node) = (self.rng.next_below(KINDS), self.some_node());
        let replicas = u32::try_from(self.nodes.len()).unwrap_or(u32::MAX);
        let client = &mut self.clients[index];
        let (producer, number) = (client.id, client.next_number);
        let acked_below = client.calls.iter().map(|call| call.number).min().unwrap_or(number);
        let operation = match kind {
            // The first client to create the game determines whether its shards share a group.
            _ if !self.oracle.game_exists(game) => {
                Operation::CreateGame { game, replicas, groups: u32::from(producer.is_multiple_of(2)) }
            }
            _ if !self.oracle.has_rollup(player) => Operation::DefineRollup { player },
            0..=2 => {
                let first = client.id * 1_000_000 + client.next_event;
                let count = 1 + self.rng.next_below(4);
                client.next_event += count;
                let events = (first..first + count).collect();
                Operation::Append { producer, number, acked_below, player, events }
            }
            3 | 4 => Operation::Increment { producer, number, acked_below, player },
            5..=7 => {
                let to = i64::try_from(producer * 1_000_000 + number * 10).unwrap_or_default();
                let access = match self.rng.next_below(5) {
                    0 => Access::Delete,
                    1 => Access::Add { by: 1, response: None },
                    2 | 3 => Access::CompareAndSet { from: self.oracle.register(player), to, response: None },
                    _ => Access::Put(to),
                };
                Operation::Access { producer, number, acked_below, player, access }
            }
            8 if self.rng.one_in(2) => Operation::Seal { player, chunk: self.oracle.chunks_sealed(player) + 1 },
            8 if self.rng.one_in(4) => Operation::MoveGcTime { player, to_ms: EPOCH_MS + self.now },
            9 if self.rng.one_in(4) => Operation::UpdateNode { node: some_node, port: self.now },
            _ => Operation::Read { player },
        };
        client.next_number += 1;
        self.trace.note(self.now, ("begin", client.id, &operation));
        let began = self.oracle.began(&operation);
        let shard = operation.player().map(|player| self.oracle.shard_of(player));
        client.calls.push(Call { operation, number, began, shard, attempt: 0, retry_at: 0 });
    }

    pub(crate) fn handle_response(&mut self, client: u64, number: u64, response: Response) -> Result<(), Violation> {
        let client = &mut self.clients[usize::try_from(client).unwrap_or(usize::MAX)];
        let Some(index) = client.calls.iter().position(|call| call.attempt == number) else { return Ok(()) };
        let leader = match &response {
            Response::Refused { leader } => Some(*leader),
            // The request was routed to a shard that has since split. It had no effect.
            Response::Done(response) if is_rerouted(response) => Some(0),
            Response::Done(_) | Response::Read(_) | Response::ReadIndex(_) | Response::Marked(_) | Response::Lapsed => {
                None
            }
        };
        if let Some(leader) = leader {
            let call = &mut client.calls[index];
            if leader == 0 {
                call.retry_at = self.now + 100 + self.rng.next_below(300);
            } else {
                // Follow the leader hint immediately.
                (call.attempt, call.retry_at) = (0, self.now);
                client.leaders.insert(call.shard, leader);
            }
            return Ok(());
        }
        let (client, Call { operation, began, .. }) = (client.id, client.calls.remove(index));
        match response {
            Response::Refused { .. } | Response::ReadIndex(_) | Response::Marked(_) | Response::Lapsed => Ok(()),
            Response::Done(response) => {
                self.trace.report.acknowledged += 1;
                match *response {
                    machine::ApplyOutcome::Shard(outcome) => {
                        self.trace.note(self.now, ("done", client, number, outcome.encode_to_vec()));
                        self.oracle.acknowledged(&operation, began, &outcome)
                    }
                    machine::ApplyOutcome::Meta(outcome) => {
                        self.trace.note(self.now, ("meta", client, number, outcome.encode_to_vec()));
                        self.oracle.decided(&operation, *outcome)
                    }
                }
            }
            Response::Read(seen) => {
                self.trace.report.reads += 1;
                self.trace.note(self.now, ("read", client, seen));
                let Operation::Read { player } = operation else { return Ok(()) };
                self.oracle.read(player, began, seen)
            }
        }
    }
}
