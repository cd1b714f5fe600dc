//! The simulated network between nodes and clients, with loss, delay, duplication, reordering and partitions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use galoo_cluster::clock::PeerClock;
use galoo_consensus::GroupId;
use raft::eraftpb::{Message, MessageType};

use super::{clients::Request, node::Response, rng::SimRng, rpc::Call};

/// The sender or receiver of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Endpoint {
    Node(u64),
    Client(u64),
}

/// A message in flight.
#[derive(Clone)]
pub(crate) enum Packet {
    Raft(GroupId, Box<Message>),
    Request(Request),
    Response {
        number: u64,
        response: Response,
    },
    /// Requests a block of an offered snapshot.
    SnapshotRequest {
        group: GroupId,
        offer: u64,
        cursor: Vec<u8>,
    },
    /// A snapshot block, or `None` if the offer has ended.
    SnapshotBlock {
        group: GroupId,
        offer: u64,
        cursor: Vec<u8>,
        block: Option<Bytes>,
    },
    /// A workload's request. The response repeats `number`.
    Call {
        number: u64,
        call: Call,
    },
    /// Ends a snapshot read's write pause.
    ResumeWrites {
        pause: u64,
    },
    /// Requests a node's clock. The response repeats `sent_ms`.
    ClockProbe {
        sent_ms: u64,
    },
    ClockReport(PeerClock),
}

pub(crate) struct Network {
    nodes: u64,
    /// Packets in flight by arrival time, each queue in send order.
    packets: BTreeMap<u64, VecDeque<(Endpoint, Endpoint, Packet)>>,
    /// Empty queues kept for reuse.
    spare: Vec<VecDeque<(Endpoint, Endpoint, Packet)>>,
    /// One in `loss` packets is dropped, and one in `double` is duplicated.
    loss: u64,
    double: u64,
    delay_ms_max: u64,
    /// Blocked links as `(from, to, until)`.
    blocked_links: Vec<(u64, u64, u64)>,
    /// A filter `(from, other, until)` that drops all Raft messages from `from` to `other`, and all of its messages
    /// that carry entries.
    withheld: Option<(u64, Option<u64>, u64)>,
    /// If set, collects the nodes that have granted a vote.
    pub(crate) votes: Option<BTreeSet<u64>>,
    /// If set, append responses and snapshots are delivered again after a delay. Counts the rejections among them.
    pub(crate) late_responses: Option<u64>,
}

impl Network {
    pub(crate) fn new(nodes: u64, rng: &mut SimRng) -> Self {
        let loss = 10 + rng.next_below(400);
        let double = 10 + rng.next_below(400);
        let delay_ms_max = 5 + rng.next_below(100);
        let (packets, spare, blocked_links, withheld, votes, late_responses) = Default::default();
        Self { nodes, packets, spare, loss, double, delay_ms_max, blocked_links, withheld, votes, late_responses }
    }

    /// Adds a node. Its id must follow the highest existing id.
    pub(crate) fn join(&mut self, node: u64) {
        self.nodes = node;
    }

    /// Heals expired partitions and randomly starts new ones, which may be one-way.
    pub(crate) fn inject_partitions(&mut self, now: u64, rng: &mut SimRng) {
        self.blocked_links.retain(|(_, _, until)| *until > now);
        if rng.one_in(500) {
            let apart = BTreeSet::from([1 + rng.next_below(self.nodes)]);
            let until = now + rng.next_below(6_000);
            self.part(&apart, until, rng.one_in(4), rng.one_in(4));
        }
        if rng.one_in(2_000) {
            let apart = (1..=self.nodes).filter(|_| rng.one_in(2)).collect();
            let until = now + rng.next_below(4_000);
            self.part(&apart, until, false, false);
        }
    }

    /// Partitions `apart` from the other nodes. `hear` keeps their incoming links, and `are_heard` their outgoing
    /// links.
    pub(crate) fn part(&mut self, apart: &BTreeSet<u64>, until: u64, hear: bool, are_heard: bool) {
        for other in (1..=self.nodes).filter(|other| !apart.contains(other)) {
            for node in apart {
                if !hear {
                    self.blocked_links.push((other, *node, until));
                }
                if !are_heard {
                    self.blocked_links.push((*node, other, until));
                }
            }
        }
    }

    /// Drops all Raft messages from `from` to `other`, and those that carry entries to any node, until the given time.
    pub(crate) fn withhold_from(&mut self, from: u64, other: Option<u64>, until: u64) {
        self.withheld = Some((from, other, until));
    }

    fn is_withheld(&self, now: u64, message: &Message) -> bool {
        self.withheld.is_some_and(|(from, other, until)| {
            now < until && message.from == from && (other == Some(message.to) || !message.entries.is_empty())
        })
    }

    pub(crate) fn stop_faults(&mut self) {
        (self.loss, self.double, self.delay_ms_max) = (u64::MAX, u64::MAX, 5);
        self.blocked_links.clear();
        (self.withheld, self.votes, self.late_responses) = (None, None, None);
    }

    pub(crate) fn send(&mut self, now: u64, from: Endpoint, to: Endpoint, packet: Packet, rng: &mut SimRng) {
        if let (Endpoint::Node(from), Endpoint::Node(to)) = (from, to)
            && self.blocked_links.iter().any(|(blocked_from, blocked_to, _)| (*blocked_from, *blocked_to) == (from, to))
        {
            return;
        }
        if let Packet::Raft(_, message) = &packet {
            if self.is_withheld(now, message) {
                return;
            }
            if message.get_msg_type() == MessageType::MsgRequestVoteResponse
                && !message.reject
                && let Some(votes) = &mut self.votes
            {
                votes.insert(message.from);
            }
        }
        if let Packet::Raft(_, message) = &packet
            && matches!(message.get_msg_type(), MessageType::MsgAppendResponse | MessageType::MsgSnapshot)
            && let Some(rejections) = &mut self.late_responses
        {
            *rejections += u64::from(message.reject);
            self.hold(now + 200 + rng.next_below(3_000), from, to, packet.clone());
        }
        let copies = u64::from(!rng.one_in(self.loss)) + u64::from(rng.one_in(self.double));
        let mut arrivals = (0..copies).map(|_| {
            // Most packets arrive quickly, but a few are delayed by seconds.
            let late = if rng.one_in(500) { rng.next_below(5_000) } else { 0 };
            now + 1 + rng.next_below(self.delay_ms_max) + if self.loss == u64::MAX { 0 } else { late }
        });
        let (first, second) = (arrivals.next(), arrivals.next());
        if let Some(at) = second {
            self.hold(at, from, to, packet.clone());
        }
        if let Some(at) = first {
            self.hold(at, from, to, packet);
        }
    }

    /// Schedules a packet to arrive at time `until`.
    pub(crate) fn hold(&mut self, until: u64, from: Endpoint, to: Endpoint, packet: Packet) {
        let queue = self.packets.entry(until).or_insert_with(|| self.spare.pop().unwrap_or_default());
        queue.push_back((from, to, packet));
    }

    /// Takes the next packet that has arrived.
    pub(crate) fn arrived(&mut self, now: u64) -> Option<(Endpoint, Endpoint, Packet)> {
        let mut first = self.packets.first_entry().filter(|first| *first.key() <= now)?;
        let packet = first.get_mut().pop_front();
        if first.get().is_empty() {
            self.spare.push(first.remove());
        }
        packet
    }
}
