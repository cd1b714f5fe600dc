//! Tests of how groups hibernate and wake.

use raft::eraftpb::MessageType;

use super::*;

const SLEEPY: Limits = Limits { hibernate_ticks: 3, ..LIMITS };

impl TestCluster {
    /// Returns a hibernating group with one applied command, and its leader.
    fn asleep(count: u64) -> (Self, usize) {
        let mut nodes = Self::with_limits(count, SLEEPY);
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
            self.settle();
        }
        let sent = |group| self.sent.iter().filter(|sent| **sent == group).count();
        (sent(GROUP), sent(GroupId::NODES))
    }

    /// Returns the replicas that are neither hibernating nor partitioned.
    fn awake(&self) -> Vec<usize> {
        let is_awake = |at: &usize| !self.cut_off.contains(&(*at as u64 + 1)) && !self.loops[*at].is_hibernating(GROUP);
        (0..self.loops.len()).filter(is_awake).collect()
    }

    /// Returns the leaders that are not partitioned.
    fn leaders(&self) -> Vec<usize> {
        let leads = |at: &usize| {
            !self.cut_off.contains(&(*at as u64 + 1)) && self.loops[*at].role(GROUP).is_some_and(|role| role.leads)
        };
        (0..self.loops.len()).filter(leads).collect()
    }

    /// Restarts a node from its log.
    fn restart(&mut self, at: usize, epoch: u64) {
        let log = self.loops[at].log.clone();
        let timing = Timing { seed: 7, epoch, ..Timing::default() };
        let raft = RaftLoop::new(at as u64 + 1, log, timing).expect("new");
        self.loops[at] = raft.with_limits(SLEEPY);
        self.loops[at].open(GROUP, GroupRecord::default(), self.through[at]).expect("opens");
    }
}

#[test]
fn a_group_in_which_nothing_happens_sends_nothing_and_keeps_its_lease() {
    let (mut nodes, leader) = TestCluster::asleep(3);
    let (of_group, of_nodes) = nodes.pass(100);
    assert_eq!(of_group, 0);
    assert_eq!(of_nodes, 50 * 2 * 2, "every second tick one from the leader's node to each other one, and back");
    assert_eq!(nodes.ask(leader), Some(ReadAuthority::Lease));
    assert_eq!(nodes.awake(), [0; 0], "a read under a lease wakes no replica");
}

#[test]
fn a_proposal_wakes_the_group_and_is_applied_everywhere() {
    let (mut nodes, leader) = TestCluster::asleep(3);
    nodes.loops[leader].propose(GROUP, Ticket(1), b"second").expect("proposed");
    nodes.settle();
    assert_eq!(nodes.awake(), [0, 1, 2]);
    assert!(nodes.applied[leader].iter().any(|(_, data)| data == b"second"), "at once");
    nodes.pass(20);
    assert!(nodes.applied.iter().all(|applied| *applied == nodes.applied[leader]));
    assert_eq!(nodes.awake(), [0; 0]);
}

#[test]
fn a_follower_that_dies_wakes_nobody_and_is_served_when_it_comes_back() {
    let (mut nodes, leader) = TestCluster::asleep(3);
    let dead = (leader + 1) % 3;
    nodes.cut_off.insert(dead as u64 + 1);
    assert_eq!(nodes.pass(100).0, 0);
    assert_eq!(nodes.awake(), [0; 0]);
    // The others hibernate again without waiting for the dead follower.
    nodes.loops[leader].propose(GROUP, Ticket(1), b"second").expect("proposed");
    nodes.pass(20);
    assert_eq!(nodes.awake(), [0; 0]);
    nodes.restart(dead, 1 << 32);
    nodes.cut_off.clear();
    nodes.pass(20);
    assert_eq!(nodes.applied[dead].last(), nodes.applied[leader].last());
    assert_eq!((nodes.awake(), nodes.leaders()), (vec![], vec![leader]));
}

#[test]
fn a_new_leader_that_sleeps_keeps_no_log_for_a_dead_node_beyond_the_limits() {
    let mut nodes = TestCluster::with_limits(3, Limits { idle_ticks_max: 100, ..SLEEPY });
    let dead = nodes.leader();
    nodes.pass(20);
    nodes.cut_off.insert(dead as u64 + 1);
    nodes.pass(35);
    let [leader] = nodes.leaders()[..] else { panic!("expected exactly one leader") };
    for number in 0..3 * LIMITS.lag_entries_max {
        nodes.loops[leader].propose(GROUP, Ticket(number), b"missed").expect("proposed");
        nodes.settle();
    }
    nodes.pass(200);
    let last = nodes.through[leader];
    nodes.loops[leader].truncate_log(GROUP, last, 1).expect("cut");
    nodes.settle();
    assert_eq!(nodes.loops[leader].log.groups().expect("reads")[0].1.truncated_index, last);
}

/// Covers both a leader that goes silent and one that restarts before its peers notice.
#[test]
fn a_leader_that_dies_or_starts_anew_is_replaced() {
    let (mut nodes, old) = TestCluster::asleep(3);
    let term = |nodes: &TestCluster, at: usize| nodes.loops[at].role(GROUP).expect("here").term;
    let first = term(&nodes, old);
    nodes.cut_off.insert(old as u64 + 1);
    nodes.pass(35);
    let [new] = nodes.leaders()[..] else { panic!("expected exactly one leader") };
    assert!(term(&nodes, new) > first);
    nodes.cut_off.clear();
    nodes.pass(40);
    assert_eq!((nodes.awake(), nodes.leaders()), (vec![], vec![new]), "the old one follows");
    nodes.restart(new, 1 << 32);
    nodes.pass(50);
    assert_eq!((nodes.awake(), nodes.leaders().len()), (vec![], 1));
}

/// A partitioned, hibernating leader never learns of its successor, so its lease must expire first.
#[test]
fn a_leader_that_is_cut_off_asleep_does_not_read_by_itself() {
    let (mut nodes, old) = TestCluster::asleep(3);
    nodes.cut_off.insert(old as u64 + 1);
    let mut leased = 0;
    while nodes.leaders().is_empty() {
        nodes.pass(1);
        leased += usize::from(nodes.loops[old].is_hibernating(GROUP) && nodes.ask(old) == Some(ReadAuthority::Lease));
    }
    assert!((3..=8).contains(&leased), "{leased} ticks");
    assert_eq!(nodes.ask(old), None);
}

/// The leader is not notified when a follower wakes on its own, yet it must stop counting that node's lease support.
#[test]
fn a_member_that_wakes_by_itself_is_not_counted_on() {
    let (mut nodes, leader) = TestCluster::asleep(3);
    for follower in [(leader + 1) % 3, (leader + 2) % 3] {
        let mut ask = Message { from: 9, to: follower as u64 + 1, term: 1_000, index: 1, ..Default::default() };
        ask.set_msg_type(MessageType::MsgRequestPreVote);
        nodes.loops[follower].step(GROUP, ask).expect("step");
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
    assert_eq!(nodes.ask(leader), None);
}

/// Hibernation confirmations from an earlier term do not count when the same node leads again.
#[test]
fn a_leader_that_comes_back_calls_to_sleep_anew() {
    let mut nodes = TestCluster::with_limits(3, SLEEPY);
    let old = nodes.leader();
    nodes.loops[old].propose(GROUP, Ticket(0), b"first").expect("proposed");
    nodes.settle();
    while nodes.awake().len() > 1 {
        nodes.pass(1);
    }
    assert_eq!(nodes.awake(), [old], "it looks with the next tick who sleeps");
    let term = nodes.loops[old].role(GROUP).expect("here").term + 1;
    for kind in [MessageType::MsgHeartbeat, MessageType::MsgTimeoutNow] {
        let (from, to) = ((old as u64 + 1) % 3 + 1, old as u64 + 1);
        let mut message = Message { from, to, term, ..Default::default() };
        message.set_msg_type(kind);
        nodes.loops[old].step(GROUP, message).expect("step");
    }
    nodes.settle();
    assert_eq!(nodes.loops[old].role(GROUP), Some(Role { leader: old as u64 + 1, term: term + 1, leads: true }));
    nodes.tick();
    assert_eq!(nodes.awake(), [0, 1, 2]);
    nodes.pass(20);
    assert_eq!(nodes.awake(), [0; 0]);
}
