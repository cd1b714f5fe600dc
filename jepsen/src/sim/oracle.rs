//! The oracle, which checks invariants using client requests and responses, elected leaders, the entries that nodes
//! apply, and the replicas' states.
//!
//! Violations name the guarantee in `docs/concepts/guarantees.md`: P1 (durable), P2 (linearizable), P3 (exactly once),
//! P4 (rollup = raw), P5 (replicas agree) or P6 (ordered).

use std::collections::{BTreeMap, BTreeSet};

use galoo_cluster::{
    machine,
    meta::{MetaState, range},
};
use galoo_consensus::GroupId;
use galoo_proto::{
    ShardId, Token, TokenRange,
    command::{self, Command, Outcome, command::Body, outcome},
    meta::{GameRecord, MetaOutcome, NodeRecord, meta_outcome, rejection::Reason},
    shard_map::ShardRanges,
    value::StoredEvent,
};
use galoo_storage::{rollup::bucket_start, shard::Checksum, view::View};
use prost::Message;

use super::{
    Violation,
    clients::Operation,
    node::{self, GAME_SHARDS, Node, game_name, game_of, int, node_record},
    stream::{BUCKET_MS, BucketTotals, event_time_ms, identity},
    workload,
};
use galoo_checkers::register::{self, Access, Call, Verdict};

/// The result of reading a player and its shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Observation {
    /// The player's counter, which never decreases.
    pub(crate) counter: u64,
    pub(crate) register: register::Value,
    /// The sequence number of the shard's last event.
    pub(crate) last_seq: u64,
}

/// The logical start time of an operation, and the values observed before it, which are lower bounds for its result.
#[derive(Clone, Copy, Default)]
pub(crate) struct OperationStart {
    time: u64,
    counter: u64,
    last_seq: u64,
}

/// Bounds on a value that never decreases.
#[derive(Clone, Copy, Default)]
struct MonotonicBounds {
    /// The upper bound: increments sent, whether acknowledged or not.
    sent: u64,
    /// The lower bound: the highest value that any client has observed.
    observed: u64,
}

impl MonotonicBounds {
    fn observe(&mut self, seen: u64) {
        self.observed = seen.max(self.observed);
    }
}

/// Identifies a shard by its game and initial token range. Clients keep using this key after the shard splits.
pub(crate) type ShardKey = (usize, TokenRange);

struct Player {
    game: usize,
    token: Token,
    /// The token range of the player's initial shard.
    range: TokenRange,
    /// The player's event ids by sequence number.
    events: BTreeMap<u64, u64>,
    /// The highest sequence number that any client has observed for this player's shard.
    last_seq: u64,
    counter: MonotonicBounds,
    /// Values that increments returned.
    counters: BTreeSet<u64>,
    /// The history of the player's register.
    calls: Vec<Call>,
    /// The register value that a client observed most recently.
    register: register::Value,
}

/// A shard as the clients know it.
#[derive(Default)]
struct Shard {
    /// Events that were sent, acknowledged or not.
    sent: u64,
    /// Number of sealed chunks.
    chunks: u64,
    has_rollup: bool,
}

/// Per group, a hash for each log index that must be equal on all nodes. An unknown hash is 0.
#[derive(Default)]
struct AgreedHashes(BTreeMap<GroupId, Vec<u64>>);

impl AgreedHashes {
    /// Records the first hash seen at an index, and returns whether `hash` equals it.
    fn is(&mut self, group: GroupId, index: u64, hash: u64) -> bool {
        let (hashes, position) = (self.0.entry(group).or_default(), usize::try_from(index).unwrap_or_default());
        if hashes.len() <= position {
            hashes.resize(position + 1, 0);
        }
        if hashes[position] == 0 {
            hashes[position] = hash;
        }
        hashes[position] == hash
    }

    /// Returns the highest recorded index.
    fn last(&self, group: GroupId) -> u64 {
        self.0.get(&group).map_or(0, |hashes| hashes.len() as u64 - 1)
    }
}

/// An event that was sent.
struct SentEvent {
    player: usize,
    /// The event's sequence number, or 0 while it is unknown.
    seq: u64,
}

/// The events of a shard's log.
#[derive(Default)]
struct Stream {
    /// The sequence number of the last event.
    last: u64,
    /// The sequence number and commit timestamp of the last event that the subscriber has seen.
    followed: (u64, u64),
    /// The expected rollup of these events, including those of players that have since moved to another shard.
    counted: BTreeMap<i64, BucketTotals>,
}

/// Step limit of the linearizability check for one register.
const STEPS_MAX: usize = 200_000;

#[derive(Default)]
pub(crate) struct Oracle {
    /// Hashes of the committed entries. `effects` has the hashes of their writes.
    entries: AgreedHashes,
    effects: AgreedHashes,
    /// Shard checksums by group and applied index.
    checksums: BTreeMap<(GroupId, u64), Checksum>,
    leaders: BTreeMap<(GroupId, u64), u64>,
    players: Vec<Player>,
    /// Logical time: the number of invocations and responses so far.
    time: u64,
    shards: BTreeMap<ShardKey, Shard>,
    /// Events that were sent.
    events: BTreeMap<u64, SentEvent>,
    streams: BTreeMap<GroupId, Stream>,
    /// Games known to exist, with the record returned to the creating client, if it received one.
    games: BTreeMap<usize, Option<GameRecord>>,
    /// All node addresses that have been submitted.
    addrs: Vec<NodeRecord>,
}

impl SentEvent {
    /// Records the event's sequence number, and fails if it already has a different one.
    fn is_at(&mut self, event: u64, seq: u64) -> Result<(), Violation> {
        if self.seq != 0 && self.seq != seq {
            return broken(format!("P3: event {event} has two sequence numbers: {} and {seq}", self.seq));
        }
        self.seq = seq;
        Ok(())
    }
}

impl Player {
    fn new(player: usize) -> Self {
        let (game, token) = (game_of(player), Token::of(&node::player(player)));
        let range = TokenRange::cut(GAME_SHARDS[game]).into_iter().find(|range| range.contains(token));
        let range = range.expect("the ranges cover every token");
        Self {
            game,
            token,
            range,
            events: BTreeMap::new(),
            last_seq: 0,
            counter: MonotonicBounds::default(),
            counters: BTreeSet::new(),
            calls: Vec::new(),
            register: None,
        }
    }

    /// Records that a client observed `last_seq` on this player's shard.
    fn sees(&mut self, last_seq: u64) {
        self.last_seq = last_seq.max(self.last_seq);
    }
}

/// Returns `access` with its result filled in, and the register's value after it. Returns `None` for an unexpected
/// result.
fn with_result(access: Access, result: &outcome::Result) -> Option<(Access, register::Value)> {
    Some(match (access, result) {
        (Access::Put(to), outcome::Result::Mutated(_)) => (access, Some(to)),
        (Access::Delete, outcome::Result::Mutated(_)) => (access, None),
        (Access::Add { by, .. }, outcome::Result::Mutated(mutated)) => {
            let response = int(mutated.values.first());
            (Access::Add { by, response: Some(response?) }, response)
        }
        (Access::CompareAndSet { from, to, .. }, outcome::Result::Mutated(_)) => {
            (Access::CompareAndSet { from, to, response: Some(Ok(())) }, Some(to))
        }
        (Access::CompareAndSet { from, to, .. }, outcome::Result::Rejected(rejection))
            if rejection.reason() == command::rejection::Reason::PreconditionFailed =>
        {
            let found = int(rejection.found.as_ref());
            (Access::CompareAndSet { from, to, response: Some(Err(found)) }, found)
        }
        _ => return None,
    })
}

/// Returns the simulator's index of the game with the metadata id `game`.
pub(crate) fn game_of_shard(meta: &MetaState, game: u64) -> Option<usize> {
    let name = &meta.games().find(|record| record.id == game)?.name;
    (0..GAME_SHARDS.len()).find(|game| game_name(*game) == *name)
}

fn broken<T>(promise: String) -> Result<T, Violation> {
    Err(Violation(promise))
}

impl Oracle {
    pub(crate) fn new(players: usize) -> Self {
        Self { players: (0..players).map(Player::new).collect(), ..Self::default() }
    }

    /// Records that the cluster admitted a new node.
    pub(crate) fn admitted(&mut self, record: NodeRecord) {
        self.addrs.push(record);
    }

    pub(crate) fn players(&self) -> usize {
        self.players.len()
    }

    /// Returns the key of a player's initial shard.
    pub(crate) fn shard_of(&self, player: usize) -> ShardKey {
        let Player { game, range, .. } = self.players[player];
        (game, range)
    }

    fn shard(&mut self, player: usize) -> &mut Shard {
        self.shards.entry(self.shard_of(player)).or_default()
    }

    /// Checks that the entry committed on a node equals the entry at the same index on other nodes.
    pub(crate) fn check_committed(
        &mut self,
        node: u64,
        group: GroupId,
        index: u64,
        hash: u64,
    ) -> Result<(), Violation> {
        if !self.entries.is(group, index, hash) {
            return broken(format!("node {node} committed a conflicting entry at index {index} of {group}"));
        }
        Ok(())
    }

    /// Returns whether any node has applied the entry at `index`.
    pub(crate) fn knows_effect(&self, group: GroupId, index: u64) -> bool {
        self.effects.last(group) >= index
    }

    /// Checks that an entry has the same effect on every node, unless `hash` is `None`. Returns whether this is the
    /// first time that any node applied it.
    pub(crate) fn changed(
        &mut self,
        node: u64,
        group: GroupId,
        index: u64,
        hash: Option<u64>,
    ) -> Result<bool, Violation> {
        let is_new = index > self.effects.last(group);
        if !self.effects.is(group, index, hash.unwrap_or(0)) && hash.is_some() {
            return broken(format!("P5: entry {index} of {group} has a different effect on node {node}"));
        }
        Ok(is_new)
    }

    /// Records the events stored by a command when it is applied for the first time.
    pub(crate) fn applied(
        &mut self,
        group: GroupId,
        command: &[u8],
        applied: &machine::ApplyOutcome,
    ) -> Result<(), Violation> {
        let machine::ApplyOutcome::Shard(Outcome { result: Some(outcome::Result::Appended(appended)) }) = applied
        else {
            return Ok(());
        };
        let events = match Command::decode(command).ok().and_then(|command| command.body) {
            Some(Body::Append(append)) => append.events,
            Some(Body::AppendParts(all)) => all.parts.into_iter().flat_map(|part| part.events).collect(),
            _ => return Ok(()),
        };
        // A duplicate of an already acknowledged batch has no sequence numbers in its outcome. A workload checks its
        // own events.
        let tracked = events.iter().filter(|event| appended.count > 0 && event.event_type != workload::EVENT_TYPE);
        for (event, seq) in tracked.zip(appended.first_seq..) {
            let id = identity(event);
            let Some(sent) = self.events.get_mut(&id) else {
                return broken(format!("P6: event {id} of {} was never sent", event.player_id));
            };
            sent.is_at(id, seq)?;
            // Count a retried event only once. The retry may have gone to the player's new shard.
            if self.players[sent.player].events.insert(seq, id).is_none() {
                let stream = self.streams.entry(group).or_default();
                stream.last = seq.max(stream.last);
                let (count, sum) = stream.counted.entry(bucket_start(event_time_ms(id), BUCKET_MS)).or_default();
                (*count, *sum) = (*count + 1, *sum + id.cast_signed());
            }
        }
        Ok(())
    }

    /// Checks a replica's checksum against those of other replicas at the same applied index.
    pub(crate) fn holds(&mut self, node: u64, group: GroupId, found: Checksum) -> Result<(), Violation> {
        let first = *self.checksums.entry((group, found.applied)).or_insert(found);
        if first != found {
            return broken(format!("P5: {group} has {found:?} on node {node}, but {first:?} on another replica"));
        }
        Ok(())
    }

    /// Checks that a leader whose log ends at `last` has all committed entries and is the only leader of its term.
    pub(crate) fn leads(&mut self, group: GroupId, term: u64, node: u64, last: u64) -> Result<(), Violation> {
        // A leader that is elected after one of a higher term is already stale, and may lack entries.
        let is_newest = self.leaders.range((group, term + 1)..(GroupId(group.0 + 1), 0)).next().is_none();
        let committed = self.entries.last(group);
        if is_newest && last < committed {
            return broken(format!(
                "P1: node {node} leads {group} in term {term} but lacks committed entries {} to {committed}",
                last + 1
            ));
        }
        let first = *self.leaders.entry((group, term)).or_insert(node);
        if first != node {
            return broken(format!("term {term} of {group} has two leaders: {first} and {node}"));
        }
        Ok(())
    }

    pub(crate) fn terms(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// Returns whether the rollup is known to be defined on a player's shard.
    pub(crate) fn has_rollup(&mut self, player: usize) -> bool {
        self.shard(player).has_rollup
    }

    /// Returns whether the rollup is defined on the shards of all of a game's players in `range`.
    pub(crate) fn counts(&self, game: usize, range: TokenRange) -> bool {
        let of = |player: &Player| player.game == game && range.contains(player.token);
        let players = (0..self.players.len()).filter(|player| of(&self.players[*player]));
        players.map(|player| self.shard_of(player)).all(|shard| self.shards.get(&shard).is_some_and(|of| of.has_rollup))
    }

    /// Returns the sequence number of the last event of a shard that the subscriber has seen.
    pub(crate) fn followed(&self, group: GroupId) -> u64 {
        self.streams.get(&group).map_or(0, |stream| stream.followed.0)
    }

    /// Returns whether a replica whose last event is `last_seq` has all events that any replica has applied.
    pub(crate) fn is_newest(&self, group: GroupId, last_seq: u64) -> bool {
        self.streams.get(&group).is_none_or(|stream| stream.last <= last_seq)
    }

    /// Checks that a subscriber that resumes after sequence number `after` sees exactly the events of the shard's
    /// players, in order and with non-decreasing timestamps.
    pub(crate) fn follows(
        &mut self,
        group: GroupId,
        game: usize,
        after: u64,
        view: &View,
        seen: &[StoredEvent],
    ) -> Result<(), Violation> {
        let (range, last) = (view.range(), view.state().last_seq);
        let players = self.players.iter().filter(|player| player.game == game && range.contains(player.token));
        let expected = players.flat_map(|player| player.events.range(after + 1..last.max(after) + 1));
        let expected: BTreeMap<u64, u64> = expected.map(|(seq, event)| (*seq, *event)).collect();
        let found = seen.iter().map(|stored| (stored.seq, stored.event.as_ref().map_or(u64::MAX, identity)));
        if !found.clone().eq(expected.iter().map(|(seq, event)| (*seq, *event))) {
            let found: Vec<_> = found.collect();
            return broken(format!(
                "P6: events after #{after} of {group} (range {range}) are {found:?}, expected {expected:?}"
            ));
        }
        let followed = &mut self.streams.entry(group).or_default().followed;
        for stored in seen {
            if stored.seq <= followed.0 {
                continue;
            }
            if stored.ingest_hlc < followed.1 {
                return broken(format!(
                    "P2: #{} of {group} has timestamp {}, below the timestamp {} of an earlier event",
                    stored.seq, stored.ingest_hlc, followed.1
                ));
            }
            *followed = (stored.seq, stored.ingest_hlc);
        }
        Ok(())
    }

    /// Checks a shard's rollup against the totals of all of its applied events.
    pub(crate) fn rolled_up(&self, group: GroupId, found: &BTreeMap<i64, BucketTotals>) -> Result<(), Violation> {
        let expected = self.streams.get(&group).map(|stream| &stream.counted);
        if expected.unwrap_or(&BTreeMap::new()) != found {
            return broken(format!("P4: the rollup of {group} has {found:?}, but the raw events give {expected:?}"));
        }
        Ok(())
    }

    /// Returns the number of chunks known to be sealed in a player's shard.
    pub(crate) fn chunks_sealed(&mut self, player: usize) -> u64 {
        self.shard(player).chunks
    }

    /// Returns whether a game is known to exist.
    pub(crate) fn game_exists(&self, game: usize) -> bool {
        self.games.contains_key(&game)
    }

    /// Returns the value that a client most recently observed in a player's register.
    pub(crate) fn register(&self, player: usize) -> register::Value {
        self.players[player].register
    }

    pub(crate) fn began(&mut self, operation: &Operation) -> OperationStart {
        match operation {
            Operation::Append { player, events, .. } => {
                self.shard(*player).sent += events.len() as u64;
                self.events.extend(events.iter().map(|event| (*event, SentEvent { player: *player, seq: 0 })));
            }
            Operation::Increment { player, .. } => self.players[*player].counter.sent += 1,
            Operation::UpdateNode { node, port } => self.addrs.push(node_record(*node, *port)),
            Operation::Seal { .. }
            | Operation::MoveGcTime { .. }
            | Operation::Access { .. }
            | Operation::DefineRollup { .. }
            | Operation::Read { .. }
            | Operation::CreateGame { .. } => {}
        }
        self.time += 1;
        let Some(player) = operation.player() else { return OperationStart::default() };
        let Player { counter, last_seq, .. } = &self.players[player];
        OperationStart { time: self.time, counter: counter.observed, last_seq: *last_seq }
    }

    /// Adds an operation to a register's history. `value_after` is the value after it, or `None` if the outcome is
    /// unknown.
    pub(crate) fn accessed(
        &mut self,
        player: usize,
        began: OperationStart,
        access: Access,
        value_after: Option<register::Value>,
    ) {
        self.time += 1;
        let player = &mut self.players[player];
        player.register = value_after.unwrap_or(player.register);
        player.calls.push(Call { access, began: began.time, ended: value_after.map(|_| self.time) });
    }

    pub(crate) fn acknowledged(
        &mut self,
        operation: &Operation,
        began: OperationStart,
        outcome: &Outcome,
    ) -> Result<(), Violation> {
        match (operation, &outcome.result) {
            (Operation::Append { player, events, .. }, Some(outcome::Result::Appended(appended))) => {
                let (count, last_seq) =
                    (events.len() as u64, (appended.first_seq + u64::from(appended.count)).saturating_sub(1));
                let (floor, sent) = (began.last_seq, self.shard(*player).sent);
                if u64::from(appended.count) != count || appended.first_seq <= floor || last_seq > sent {
                    return broken(format!(
                        "P2: {operation:?} returned {appended:?}; #{floor} observed earlier, {sent} events sent"
                    ));
                }
                self.players[*player].sees(last_seq);
                for (event, seq) in events.iter().zip(appended.first_seq..) {
                    self.events.get_mut(event).map_or(Ok(()), |sent| sent.is_at(*event, seq))?;
                }
            }
            (Operation::Increment { player: of, .. }, Some(outcome::Result::Mutated(mutated))) => {
                let Some(counter) = int(mutated.values.first()) else {
                    return broken(format!("an increment returned unexpected outcome {outcome:?}"));
                };
                let counter = counter.cast_unsigned();
                let player = &mut self.players[*of];
                if counter <= began.counter || counter > player.counter.sent {
                    let (floor, sent) = (began.counter, player.counter.sent);
                    return broken(format!(
                        "P2: p{of} was incremented to {counter}; {floor} observed earlier, {sent} sent"
                    ));
                }
                if !player.counters.insert(counter) {
                    return broken(format!("P3: two increments of p{of} returned {counter}"));
                }
                player.counter.observe(counter);
            }
            (Operation::Access { player, access, .. }, Some(result)) => {
                let Some((access, holds)) = with_result(*access, result) else {
                    return broken(format!("{operation:?} returned unexpected outcome {outcome:?}"));
                };
                self.accessed(*player, began, access, Some(holds));
            }
            (Operation::DefineRollup { player }, Some(outcome::Result::RollupChanged(_))) => {
                self.shard(*player).has_rollup = true;
            }
            (Operation::Seal { player, .. }, Some(outcome::Result::Sealed(sealed))) => {
                self.shard(*player).chunks += u64::from(sealed.closed);
            }
            (Operation::MoveGcTime { .. }, Some(outcome::Result::GcTimeMoved(_))) => {}
            _ => return broken(format!("{operation:?} returned unexpected outcome {outcome:?}")),
        }
        Ok(())
    }

    /// Checks a response from the meta group.
    pub(crate) fn decided(&mut self, operation: &Operation, outcome: MetaOutcome) -> Result<(), Violation> {
        match (operation, outcome.result) {
            (Operation::CreateGame { game, .. }, Some(meta_outcome::Result::Game(record))) => {
                let made = self.games.entry(*game).or_default();
                if made.is_some() || record.name != game_name(*game) {
                    return broken(format!("P3: {operation:?} created {record:?}; previously created: {made:?}"));
                }
                *made = Some(record);
                Ok(())
            }
            // The game was created by another client, or by an earlier attempt whose response was lost.
            (Operation::CreateGame { game, .. }, Some(meta_outcome::Result::Rejected(rejection)))
                if rejection.reason() == Reason::GameExists =>
            {
                self.games.entry(*game).or_default();
                Ok(())
            }
            (Operation::UpdateNode { node, port }, Some(meta_outcome::Result::Node(record)))
                if record.grpc_addr == node_record(*node, *port).grpc_addr =>
            {
                Ok(())
            }
            // The node was lost and has been removed.
            (Operation::UpdateNode { .. }, Some(meta_outcome::Result::Rejected(rejection)))
                if rejection.reason() == Reason::NodeUnknown =>
            {
                Ok(())
            }
            (_, result) => broken(format!("{operation:?} returned unexpected result {result:?}")),
        }
    }

    pub(crate) fn read(&mut self, of: usize, began: OperationStart, seen: Observation) -> Result<(), Violation> {
        let counters = began.counter..=self.players[of].counter.sent;
        let seqs = began.last_seq..=self.shard(of).sent;
        if !counters.contains(&seen.counter) || !seqs.contains(&seen.last_seq) {
            return broken(format!(
                "P2: a read of p{of} returned {seen:?}; expected a counter in {counters:?} and a last event in {seqs:?}"
            ));
        }
        self.accessed(of, began, Access::Read(seen.register), Some(seen.register));
        self.players[of].counter.observe(seen.counter);
        self.players[of].sees(seen.last_seq);
        Ok(())
    }

    /// Checks the metadata after all calls have completed: every game exists once with its shards, and every node has
    /// an address that was submitted for it.
    pub(crate) fn final_meta(&self, meta: &MetaState, nodes: impl Iterator<Item = u64>) -> Result<(), Violation> {
        let names: Vec<String> = self.games.keys().map(|game| game_name(*game)).collect();
        if !meta.games().filter(|game| game.name != workload::GAME).map(|game| &game.name).eq(&names) {
            return broken(format!("P1: expected the games {names:?}, found {meta:?}"));
        }
        let mut shards = 0;
        for (game, created) in &self.games {
            let Some(record) = meta.game(&game_name(*game)) else { continue };
            // Splits add shards.
            let matches_created =
                |created: &GameRecord| *record == GameRecord { shards: record.shards, ..created.clone() };
            if created.as_ref().is_some_and(|created| !matches_created(created)) {
                return broken(format!("P1: game was created as {created:?} but is stored as {record:?}"));
            }
            let given = TokenRange::cut(GAME_SHARDS[*game]);
            let found = meta.shards().filter(|shard| shard.game == record.id);
            let found: Vec<_> = found.map(|shard| (range(shard), ShardId(shard.id))).collect();
            shards += found.len();
            let is_cut = |given: &TokenRange| found.iter().any(|(range, _)| range.start == given.start);
            if found.len() != record.shards as usize
                || !given.iter().all(is_cut)
                || ShardRanges::new(found.clone()).is_none()
            {
                return broken(format!("P1: {record:?} was created with the ranges {given:?} but has {found:?}"));
            }
        }
        let workload_game = meta.game(workload::GAME).map(|game| game.id);
        if meta.shards().filter(|shard| Some(shard.game) != workload_game).count() != shards {
            return broken(format!("P1: expected {shards} shards in total, found {meta:?}"));
        }
        let is_same_node = |announced: &NodeRecord, node: &NodeRecord| {
            (announced.id, &announced.grpc_addr) == (node.id, &node.grpc_addr)
        };
        let is_announced = |node: &NodeRecord| {
            is_same_node(&node_record(node.id, 0), node)
                || self.addrs.iter().any(|announced| is_same_node(announced, node))
        };
        if !meta.nodes().map(|node| node.id).eq(nodes) || !meta.nodes().all(is_announced) {
            return broken(format!("node ids or addresses differ from those registered: {meta:?}"));
        }
        Ok(())
    }

    /// Checks that every register's history is linearizable. Returns the number of undecided registers.
    pub(crate) fn registers(&self) -> Result<u64, Violation> {
        let mut undecided = 0;
        for (index, Player { calls, .. }) in self.players.iter().enumerate() {
            match register::check(calls, STEPS_MAX) {
                Verdict::Linearizable => {}
                Verdict::Undecided => undecided += 1,
                Verdict::Broken(call) => {
                    let Call { access, began, ended } = calls[call];
                    let around = calls.iter().filter(|other| other.ended.is_none_or(|ended| ended > began));
                    let around: Vec<_> = around.filter(|other| Some(other.began) < ended).collect();
                    return broken(format!(
                        "P2: the register of p{index} is not linearizable at {access:?}; concurrent calls: {around:?}"
                    ));
                }
            }
        }
        Ok(undecided)
    }

    /// Checks after all calls have completed that every write is stored exactly once, in the shard that owns its
    /// player.
    pub(crate) fn final_state(&mut self, meta: &MetaState, node: &Node) -> Result<(), Violation> {
        let mut last = Vec::new();
        let mut stored_once = BTreeSet::new();
        for shard in meta.shards() {
            let group = GroupId(shard.id);
            let (Some(game), Some(view)) = (game_of_shard(meta, shard.game), node.view(group)) else { continue };
            let events = node.all_events(group);
            self.follows(group, game, 0, &view, &events)?;
            if let Some(event) = events
                .iter()
                .filter_map(|stored| stored.event.as_ref())
                .find(|event| !stored_once.insert(identity(event)))
            {
                return broken(format!("P3: {event:?} is stored twice"));
            }
            for (index, player) in self.players.iter().enumerate() {
                let is_owner = player.game == game && range(shard).contains(player.token);
                let sent = if is_owner { player.counter.sent } else { 0 };
                let Observation { counter, register, .. } = node.read(group, index);
                if counter != sent || (register.is_some() && !is_owner) {
                    return broken(format!(
                        "P3: {sent} increments of p{index} were acknowledged by {group}, but the counter is {counter} \
                         and the register is {register:?}"
                    ));
                }
                if is_owner {
                    last.push((index, register));
                }
            }
        }
        if let Some(event) = self.events.keys().find(|event| !stored_once.contains(event)) {
            return broken(format!("P1: event {event} was acknowledged and is not stored"));
        }
        for (player, register) in last {
            self.time += 1;
            let began = OperationStart { time: self.time, ..OperationStart::default() };
            self.accessed(player, began, Access::Read(register), Some(register));
        }
        Ok(())
    }
}
