//! Tests of how groups hibernate and wake.

use raft::eraftpb::MessageType;

use super::*;

const HIBERNATING_LIMITS: Limits = Limits { hibernate_ticks: 3, ..LIMITS };

impl TestCluster {
    /// Returns a hibernating group with one applied command, and its leader.
    fn hibernating(count: u64) -> (Self, usize) {
        let mut nodes = Self::with_limits(count, HIBERNATING_LIMITS);
        let leader = nodes.leader();
        nodes.loops[leader].propose(GROUP, Ticket(0), b"first").expect("proposed");
        nodes.pass(20);
        assert_eq!(nodes.awake(), [0; 0]);
        (nodes, leader)
    }

    /// Runs `ticks` ticks. Returns the number of group messages and of liveness messages that were sent.
    fn pass(&mut self, ticks: usize) -> (usize, usize) {
        self.sent.clear();
        for _ in 0..ticks {
            self.tick();
            self.run_until_idle();
        }
        let sent = |group| self.sent.iter().filter(|sent| **sent == group).count();
        (sent(GROUP), sent(GroupId::NODES))
    }

    /// Returns the replicas that are neither hibernating nor partitioned.
    fn awake(&self) -> Vec<usize> {
        let is_awake =
            |at: &usize| !self.partitioned.contains(&(*at as u64 + 1)) && !self.loops[*at].is_hibernating(GROUP);
        (0..self.loops.len()).filter(is_awake).collect()
    }

    /// Returns the leaders that are not partitioned.
    fn leaders(&self) -> Vec<usize> {
        let leads = |at: &usize| {
            !self.partitioned.contains(&(*at as u64 + 1)) && self.loops[*at].role(GROUP).is_some_and(|role| role.leads)
        };
        (0..self.loops.len()).filter(leads).collect()
    }

    /// Restarts a node from its log.
    fn restart(&mut self, at: usize, epoch: u64) {
        let log = self.loops[at].log.clone();
        let timing = Timing { seed: 7, epoch, ..Timing::default() };
        let raft = RaftLoop::new(at as u64 + 1, log, timing).expect("new");
        self.loops[at] = raft.with_limits(HIBERNATING_LIMITS);
        self.loops[at].open(GROUP, GroupRecord::default(), self.through[at]).expect("opens");
    }
}

#[test]
fn an_idle_group_sends_no_messages_and_keeps_its_lease() {
    let (mut nodes, leader) = TestCluster::hibernating(3);
    let (of_group, of_nodes) = nodes.pass(100);
    assert_eq!(of_group, 0);
    assert_eq!(of_nodes, 50 * 2 * 2, "every second tick one from the leader's node to each other one, and back");
    assert_eq!(nodes.start_read(leader), Some(ReadAuthority::Lease));
    assert_eq!(nodes.awake(), [0; 0], "a read under a lease wakes no replica");
}

#[test]
fn a_proposal_wakes_the_group_and_is_applied_everywhere() {
    let (mut nodes, leader) = TestCluster::hibernating(3);
    nodes.loops[leader].propose(GROUP, Ticket(1), b"second").expect("proposed");
    nodes.run_until_idle();
    assert_eq!(nodes.awake(), [0, 1, 2]);
    assert!(nodes.applied[leader].iter().any(|(_, data)| data == b"second"), "at once");
    nodes.pass(20);
    assert!(nodes.applied.iter().all(|applied| *applied == nodes.applied[leader]));
    assert_eq!(nodes.awake(), [0; 0]);
}

#[test]
fn a_dead_follower_does_not_wake_the_group_and_catches_up_on_return() {
    let (mut nodes, leader) = TestCluster::hibernating(3);
    let dead = (leader + 1) % 3;
    nodes.partitioned.insert(dead as u64 + 1);
    assert_eq!(nodes.pass(100).0, 0);
    assert_eq!(nodes.awake(), [0; 0]);
    // The others hibernate again without waiting for the dead follower.
    nodes.loops[leader].propose(GROUP, Ticket(1), b"second").expect("proposed");
    nodes.pass(20);
    assert_eq!(nodes.awake(), [0; 0]);
    nodes.restart(dead, 1 << 32);
    nodes.partitioned.clear();
    nodes.pass(20);
    assert_eq!(nodes.applied[dead].last(), nodes.applied[leader].last());
    assert_eq!((nodes.awake(), nodes.leaders()), (vec![], vec![leader]));
}

#[test]
fn a_new_hibernating_leader_applies_the_lag_limits_to_a_dead_node() {
    let mut nodes = TestCluster::with_limits(3, Limits { idle_ticks_max: 100, ..HIBERNATING_LIMITS });
    let dead = nodes.leader();
    nodes.pass(20);
    nodes.partitioned.insert(dead as u64 + 1);
    nodes.pass(35);
    let [leader] = nodes.leaders()[..] else { panic!("expected exactly one leader") };
    for number in 0..3 * LIMITS.lag_entries_max {
        nodes.loops[leader].propose(GROUP, Ticket(number), b"missed").expect("proposed");
        nodes.run_until_idle();
    }
    nodes.pass(200);
    let last = nodes.through[leader];
    nodes.loops[leader].truncate_log(GROUP, last, 1).expect("truncates");
    nodes.run_until_idle();
    assert_eq!(nodes.loops[leader].log.groups().expect("reads")[0].1.truncated_index, last);
}

/// Covers both a leader that goes silent and one that restarts before its peers notice.
#[test]
fn a_hibernating_leader_that_dies_or_restarts_is_replaced() {
    let (mut nodes, old) = TestCluster::hibernating(3);
    let term = |nodes: &TestCluster, at: usize| nodes.loops[at].role(GROUP).expect("here").term;
    let first = term(&nodes, old);
    nodes.partitioned.insert(old as u64 + 1);
    nodes.pass(35);
    let [new] = nodes.leaders()[..] else { panic!("expected exactly one leader") };
    assert!(term(&nodes, new) > first);
    nodes.partitioned.clear();
    nodes.pass(40);
    assert_eq!((nodes.awake(), nodes.leaders()), (vec![], vec![new]), "the old one follows");
    nodes.restart(new, 1 << 32);
    nodes.pass(50);
    assert_eq!((nodes.awake(), nodes.leaders().len()), (vec![], 1));
}

/// A partitioned, hibernating leader never learns of its successor, so its lease must expire first.
#[test]
fn a_partitioned_hibernating_leader_loses_its_lease() {
    let (mut nodes, old) = TestCluster::hibernating(3);
    nodes.partitioned.insert(old as u64 + 1);
    let mut leased = 0;
    while nodes.leaders().is_empty() {
        nodes.pass(1);
        leased +=
            usize::from(nodes.loops[old].is_hibernating(GROUP) && nodes.start_read(old) == Some(ReadAuthority::Lease));
    }
    assert!((3..=8).contains(&leased), "{leased} ticks");
    assert_eq!(nodes.start_read(old), None);
}

/// The leader is not notified when a follower wakes on its own, yet it must stop counting that node's lease support.
#[test]
fn a_follower_that_wakes_on_its_own_withdraws_its_lease_support() {
    let (mut nodes, leader) = TestCluster::hibernating(3);
    for follower in [(leader + 1) % 3, (leader + 2) % 3] {
        let mut request = Message { from: 9, to: follower as u64 + 1, term: 1_000, index: 1, ..Default::default() };
        request.set_msg_type(MessageType::MsgRequestPreVote);
        nodes.loops[follower].step(GROUP, request).expect("step");
        assert!(!nodes.loops[follower].is_hibernating(GROUP));
    }
    for _ in 0..9 {
        // Deliver liveness messages, but drop the group's messages.
        nodes.now.0 += TICK_MS;
        nodes.loops.iter_mut().for_each(RaftLoop::tick);
        for at in 0..3 {
            let ready_batch = nodes.ready_batch(at);
            nodes.loops[at].log.write(&ready_batch.writes).expect("write");
            nodes.loops[at].written();
            for (group, message) in ready_batch.messages.into_iter().filter(|(group, _)| *group == GroupId::NODES) {
                let to = usize::try_from(message.to - 1).expect("small");
                nodes.loops[to].step(group, message).expect("step");
            }
        }
    }
    assert!(nodes.loops[leader].is_hibernating(GROUP));
    assert_eq!(nodes.start_read(leader), None);
}

/// Hibernation confirmations from an earlier term do not count when the same node leads again.
#[test]
fn a_reelected_leader_starts_a_new_hibernation_round() {
    let mut nodes = TestCluster::with_limits(3, HIBERNATING_LIMITS);
    let old = nodes.leader();
    nodes.loops[old].propose(GROUP, Ticket(0), b"first").expect("proposed");
    nodes.run_until_idle();
    while nodes.awake().len() > 1 {
        nodes.pass(1);
    }
    assert_eq!(nodes.awake(), [old], "it looks with the next tick who sleeps");
    let term = nodes.loops[old].role(GROUP).expect("here").term + 1;
    for kind in [MessageType::MsgHeartbeat, MessageType::MsgTimeoutNow] {
        let from = (old as u64 + 1) % 3 + 1;
        let to = old as u64 + 1;
        let mut message = Message { from, to, term, ..Default::default() };
        message.set_msg_type(kind);
        nodes.loops[old].step(GROUP, message).expect("step");
    }
    nodes.run_until_idle();
    assert_eq!(nodes.loops[old].role(GROUP), Some(Role { leader: old as u64 + 1, term: term + 1, leads: true }));
    nodes.tick();
    assert_eq!(nodes.awake(), [0, 1, 2]);
    nodes.pass(20);
    assert_eq!(nodes.awake(), [0; 0]);
}
