//! What must hold, known only from what clients sent and were told, and from what was handed out to be applied.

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
};
use crate::register::{self, Access, Call, Verdict};

/// What is seen of a player, and of the shard that holds it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Observation {
    /// It only grows.
    pub(crate) counter: u64,
    pub(crate) register: register::Value,
    /// The shard's last event.
    pub(crate) last_seq: u64,
}

/// When an operation began, and what was known of its player and shard: it must see at least that.
#[derive(Clone, Copy, Default)]
pub(crate) struct OperationStart {
    time: u64,
    counter: u64,
    last_seq: u64,
}

/// Something of which there can only be more.
#[derive(Clone, Copy, Default)]
struct MonotonicBounds {
    /// How much was sent, acknowledged or not.
    sent: u64,
    /// The most that anybody was told.
    told: u64,
}

impl MonotonicBounds {
    fn tell(&mut self, seen: u64) {
        self.told = seen.max(self.told);
    }
}

/// A shard by its game and its range when the game was made: what clients know it by, also when it was split since.
pub(crate) type ShardKey = (usize, TokenRange);

struct Player {
    game: usize,
    token: Token,
    /// The range of the shard that held it when the game was made.
    range: TokenRange,
    /// Its events, by where they are in its shard.
    events: BTreeMap<u64, u64>,
    /// The most that anybody was told of its shard's last event.
    last_seq: u64,
    counter: MonotonicBounds,
    /// Values that increments returned.
    counters: BTreeSet<u64>,
    /// What was done to its register.
    calls: Vec<Call>,
    /// What somebody was told last that it holds.
    register: register::Value,
}

/// A shard, by what clients know of it.
#[derive(Default)]
struct Shard {
    /// Events that were sent, acknowledged or not.
    sent: u64,
    /// Chunks that were closed.
    chunks: u64,
    has_rollup: bool,
}

/// What is the same on every node that has it: a hash at each index of each group, from 0 on; 0 where none is known.
#[derive(Default)]
struct AgreedHashes(BTreeMap<GroupId, Vec<u64>>);

impl AgreedHashes {
    /// Keeps the first hash at an index; returns whether this one is the same.
    fn is(&mut self, group: GroupId, index: u64, hash: u64) -> bool {
        let (known, place) = (self.0.entry(group).or_default(), usize::try_from(index).unwrap_or_default());
        if known.len() <= place {
            known.resize(place + 1, 0);
        }
        if known[place] == 0 {
            known[place] = hash;
        }
        known[place] == hash
    }

    /// The last index that is known.
    fn last(&self, group: GroupId) -> u64 {
        self.0.get(&group).map_or(0, |known| known.len() as u64 - 1)
    }
}

/// An event that was sent.
struct SentEvent {
    player: usize,
    /// Where it is in its shard; 0 while nobody was told.
    seq: u64,
}

/// The events of a shard's log.
#[derive(Default)]
struct Stream {
    /// The last of them.
    last: u64,
    /// The last that anybody who follows it has seen, and when that was committed.
    followed: (u64, u64),
    /// What a rollup must say of them, whoever has their players by now.
    counted: BTreeMap<i64, BucketTotals>,
}

/// Steps in which it must be found out whether a register is linearizable.
const STEPS_MAX: usize = 200_000;

#[derive(Default)]
pub(crate) struct Oracle {
    /// Hashes of the entries, and of what they changed.
    entries: AgreedHashes,
    effects: AgreedHashes,
    /// Checksums of shards at some indexes.
    checksums: BTreeMap<(GroupId, u64), Checksum>,
    leaders: BTreeMap<(GroupId, u64), u64>,
    players: Vec<Player>,
    /// Begins and answers so far.
    time: u64,
    shards: BTreeMap<ShardKey, Shard>,
    /// Events that were sent.
    events: BTreeMap<u64, SentEvent>,
    streams: BTreeMap<GroupId, Stream>,
    /// Games that are known to be there, with the record that whoever made one was told.
    games: BTreeMap<usize, Option<GameRecord>>,
    /// What was sent of where nodes are.
    addrs: Vec<NodeRecord>,
}

impl SentEvent {
    /// Somebody was told where it is.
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

    /// Somebody was told of its shard's last event.
    fn sees(&mut self, last_seq: u64) {
        self.last_seq = last_seq.max(self.last_seq);
    }
}

/// What an answer says of an access, and of what the register holds then.
fn answered(access: Access, result: &outcome::Result) -> Option<(Access, register::Value)> {
    Some(match (access, result) {
        (Access::Put(to), outcome::Result::Mutated(_)) => (access, Some(to)),
        (Access::Delete, outcome::Result::Mutated(_)) => (access, None),
        (Access::Add { by, .. }, outcome::Result::Mutated(mutated)) => {
            let answer = int(mutated.values.first());
            (Access::Add { by, answer: Some(answer?) }, answer)
        }
        (Access::CompareAndSet { from, to, .. }, outcome::Result::Mutated(_)) => {
            (Access::CompareAndSet { from, to, answer: Some(Ok(())) }, Some(to))
        }
        (Access::CompareAndSet { from, to, .. }, outcome::Result::Rejected(rejection))
            if rejection.reason() == command::rejection::Reason::PreconditionFailed =>
        {
            let found = int(rejection.found.as_ref());
            (Access::CompareAndSet { from, to, answer: Some(Err(found)) }, found)
        }
        _ => return None,
    })
}

/// Which game has a shard, by its record's number.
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

    /// The cluster has given a new node a number.
    pub(crate) fn admitted(&mut self, record: NodeRecord) {
        self.addrs.push(record);
    }

    pub(crate) fn players(&self) -> usize {
        self.players.len()
    }

    /// The shard that must hold a player.
    pub(crate) fn shard_of(&self, player: usize) -> ShardKey {
        let Player { game, range, .. } = self.players[player];
        (game, range)
    }

    fn shard(&mut self, player: usize) -> &mut Shard {
        self.shards.entry(self.shard_of(player)).or_default()
    }

    /// An entry was handed out to be applied on a node.
    pub(crate) fn handed_out(&mut self, node: u64, group: GroupId, index: u64, hash: u64) -> Result<(), Violation> {
        if !self.entries.is(group, index, hash) {
            return broken(format!("node {node} committed a conflicting entry at index {index} of {group}"));
        }
        Ok(())
    }

    /// Whether it is known what an entry changes.
    pub(crate) fn knows_effect(&self, group: GroupId, index: u64) -> bool {
        self.effects.last(group) >= index
    }

    /// Applying an entry changed this, if it can be compared; returns whether nobody has applied it before.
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

    /// A command was applied for the first time.
    pub(crate) fn applied(
        &mut self,
        group: GroupId,
        command: &[u8],
        answer: &machine::ApplyOutcome,
    ) -> Result<(), Violation> {
        let machine::ApplyOutcome::Shard(Outcome { result: Some(outcome::Result::Appended(appended)) }) = answer else {
            return Ok(());
        };
        let events = match Command::decode(command).ok().and_then(|command| command.body) {
            Some(Body::Append(append)) => append.events,
            Some(Body::AppendParts(all)) => all.parts.into_iter().flat_map(|part| part.events).collect(),
            _ => return Ok(()),
        };
        // Nobody knows where they are when their producer had the answer before.
        let known = events.iter().filter(|_| appended.count > 0);
        for (event, seq) in known.zip(appended.first_seq..) {
            let id = identity(event);
            let Some(sent) = self.events.get_mut(&id) else {
                return broken(format!("P6: event {id} of {} was never sent", event.player_id));
            };
            sent.is_at(id, seq)?;
            // It was sent again, perhaps to the shard that its player went to.
            if self.players[sent.player].events.insert(seq, id).is_none() {
                let stream = self.streams.entry(group).or_default();
                stream.last = seq.max(stream.last);
                let (count, sum) = stream.counted.entry(bucket_start(event_time_ms(id), BUCKET_MS)).or_default();
                (*count, *sum) = (*count + 1, *sum + id.cast_signed());
            }
        }
        Ok(())
    }

    /// A replica of a shard holds this.
    pub(crate) fn holds(&mut self, node: u64, group: GroupId, found: Checksum) -> Result<(), Violation> {
        let first = *self.checksums.entry((group, found.applied)).or_insert(found);
        if first != found {
            return broken(format!("P5: {group} has {found:?} on node {node}, but {first:?} on another replica"));
        }
        Ok(())
    }

    /// A node leads, and has a log up to an index.
    pub(crate) fn leads(&mut self, group: GroupId, term: u64, node: u64, last: u64) -> Result<(), Violation> {
        // One that was elected late, behind another of a higher term, leads nobody.
        let is_newest = self.leaders.range((group, term + 1)..(GroupId(group.0 + 1), 0)).next().is_none();
        let committed = self.entries.last(group);
        if is_newest && last < committed {
            return broken(format!("P1: node {node} leads {group} in term {term} but lacks committed entries {} to {committed}", last + 1));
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

    /// Whether a player's shard was told of the rollup.
    pub(crate) fn has_rollup(&mut self, player: usize) -> bool {
        self.shard(player).has_rollup
    }

    /// Whether the shards of a game's players in a range were told of the rollup.
    pub(crate) fn counts(&self, game: usize, range: TokenRange) -> bool {
        let of = |player: &Player| player.game == game && range.contains(player.token);
        let players = (0..self.players.len()).filter(|player| of(&self.players[*player]));
        players.map(|player| self.shard_of(player)).all(|shard| self.shards.get(&shard).is_some_and(|of| of.has_rollup))
    }

    /// The last event of a shard that somebody who follows it has seen.
    pub(crate) fn followed(&self, group: GroupId) -> u64 {
        self.streams.get(&group).map_or(0, |stream| stream.followed.0)
    }

    /// Whether nobody has seen more events of a shard than a node that has applied so many.
    pub(crate) fn is_newest(&self, group: GroupId, last_seq: u64) -> bool {
        self.streams.get(&group).is_none_or(|stream| stream.last <= last_seq)
    }

    /// Whoever follows a shard of a game from behind an event sees these: all that its players have, in order.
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

    /// A rollup says this of all events of a shard that were seen.
    pub(crate) fn rolled_up(&self, group: GroupId, found: &BTreeMap<i64, BucketTotals>) -> Result<(), Violation> {
        let expected = self.streams.get(&group).map(|stream| &stream.counted);
        if expected.unwrap_or(&BTreeMap::new()) != found {
            return broken(format!("P4: the rollup of {group} has {found:?}, but the raw events give {expected:?}"));
        }
        Ok(())
    }

    /// How many chunks of a player's shard are known to be closed.
    pub(crate) fn chunks_sealed(&mut self, player: usize) -> u64 {
        self.shard(player).chunks
    }

    /// Whether a game is known to be there.
    pub(crate) fn is_made(&self, game: usize) -> bool {
        self.games.contains_key(&game)
    }

    /// What somebody was told last that a player's register holds.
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
        OperationStart { time: self.time, counter: counter.told, last_seq: *last_seq }
    }

    /// Something was done to a player's register; or nobody knows, when `told` is not there: what it holds then.
    pub(crate) fn accessed(
        &mut self,
        player: usize,
        began: OperationStart,
        access: Access,
        told: Option<register::Value>,
    ) {
        self.time += 1;
        let player = &mut self.players[player];
        player.register = told.unwrap_or(player.register);
        player.calls.push(Call { access, began: began.time, ended: told.map(|_| self.time) });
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
                    return broken(format!("P2: {operation:?} returned {appended:?}; #{floor} observed earlier, {sent} events sent"));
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
                    return broken(format!("P2: p{of} was incremented to {counter}; {floor} observed earlier, {sent} sent"));
                }
                if !player.counters.insert(counter) {
                    return broken(format!("P3: two increments of p{of} returned {counter}"));
                }
                player.counter.tell(counter);
            }
            (Operation::Access { player, access, .. }, Some(result)) => {
                let Some((access, holds)) = answered(*access, result) else {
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

    /// The meta group has answered.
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
            // By another client, or by an attempt of this one whose answer was lost.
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
            // It was lost, and is removed.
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
        self.players[of].counter.tell(seen.counter);
        self.players[of].sees(seen.last_seq);
        Ok(())
    }

    /// All clients have their answers: every game is there once, with the shards that it was given, and every node is
    /// where it was said to be.
    pub(crate) fn final_meta(&self, meta: &MetaState, nodes: impl Iterator<Item = u64>) -> Result<(), Violation> {
        let names: Vec<String> = self.games.keys().map(|game| game_name(*game)).collect();
        if !meta.games().map(|game| &game.name).eq(&names) {
            return broken(format!("P1: expected the games {names:?}, found {meta:?}"));
        }
        let mut shards = 0;
        for (game, told) in &self.games {
            let Some(record) = meta.game(&game_name(*game)) else { continue };
            // Splits add shards.
            let has_told = |told: &GameRecord| *record == GameRecord { shards: record.shards, ..told.clone() };
            if told.as_ref().is_some_and(|told| !has_told(told)) {
                return broken(format!("P1: game was created as {told:?} but is stored as {record:?}"));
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
        if meta.shards().count() != shards {
            return broken(format!("P1: expected {shards} shards in total, found {meta:?}"));
        }
        let says = |said: &NodeRecord, node: &NodeRecord| (said.id, &said.grpc_addr) == (node.id, &node.grpc_addr);
        let is_said =
            |node: &NodeRecord| says(&node_record(node.id, 0), node) || self.addrs.iter().any(|said| says(said, node));
        if !meta.nodes().map(|node| node.id).eq(nodes) || !meta.nodes().all(is_said) {
            return broken(format!("node ids or addresses differ from those registered: {meta:?}"));
        }
        Ok(())
    }

    /// Looks whether what was done to each register can have been done in some order. Returns how many are too much to tell.
    pub(crate) fn registers(&self) -> Result<u64, Violation> {
        let mut undecided = 0;
        for (place, Player { calls, .. }) in self.players.iter().enumerate() {
            match register::check(calls, STEPS_MAX) {
                Verdict::Linearizable => {}
                Verdict::Undecided => undecided += 1,
                Verdict::Broken(call) => {
                    let Call { access, began, ended } = calls[call];
                    let around = calls.iter().filter(|other| other.ended.is_none_or(|ended| ended > began));
                    let around: Vec<_> = around.filter(|other| Some(other.began) < ended).collect();
                    return broken(format!(
                        "P2: the register of p{place} is not linearizable at {access:?}; concurrent calls: {around:?}"
                    ));
                }
            }
        }
        Ok(undecided)
    }

    /// All clients have their answers: everything that was sent is there, once, in the shard that owns its player.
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
            for (place, player) in self.players.iter().enumerate() {
                let is_owner = player.game == game && range(shard).contains(player.token);
                let sent = if is_owner { player.counter.sent } else { 0 };
                let Observation { counter, register, .. } = node.read(group, place);
                if counter != sent || (register.is_some() && !is_owner) {
                    return broken(format!(
                        "P3: {sent} increments of p{place} were acknowledged by {group}, but the counter is {counter} and the register is \
                         {register:?}"
                    ));
                }
                if is_owner {
                    last.push((place, register));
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
