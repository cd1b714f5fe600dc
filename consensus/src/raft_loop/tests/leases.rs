//! Tests of when a leader may and may not serve reads under its lease.

use raft::eraftpb::MessageType;

use super::*;

impl TestCluster {
    /// Returns a group with one applied command, and its leader, which holds a lease.
    fn with_lease() -> (Self, usize) {
        let mut nodes = Self::new(3);
        let leader = nodes.leader();
        nodes.loops[leader].propose(GROUP, Ticket(0), b"first").expect("proposed");
        nodes.ticks(4);
        (nodes, leader)
    }

    fn ticks(&mut self, count: usize) {
        for _ in 0..count {
            self.tick();
            self.run_until_idle();
        }
    }
}

#[test]
fn a_leader_with_a_lease_reads_without_a_quorum() {
    let (mut nodes, leader) = TestCluster::with_lease();
    nodes.loops[leader].read(GROUP, Ticket(1)).expect("a leader");
    let ready_batch = nodes.ready_batch(leader);
    let index = nodes.through[leader];
    assert_eq!(ready_batch.reads, [Read { group: GROUP, ticket: Ticket(1), index, grant: ReadAuthority::Lease }]);
    assert_eq!(ready_batch.messages, []);
}

/// A sole voter commits in the second half of a ready batch.
#[test]
fn the_commit_index_is_published_before_entries_are_delivered() {
    let mut nodes = TestCluster::new(1);
    let leader = nodes.leader();
    nodes.run_until_idle();
    let leases = nodes.loops[leader].leases().clone();
    let before = nodes.through[leader];
    nodes.loops[leader].propose(GROUP, Ticket(0), b"first").expect("proposed");
    let ready_batch = nodes.ready_batch(leader);
    assert_eq!(leases.read_index(GROUP, nodes.now), Some(before), "while the log is written");
    nodes.loops[leader].log.write(&ready_batch.writes).expect("write");
    assert_eq!(nodes.loops[leader].written().committed[0].1[0].index, before + 1);
    assert_eq!(leases.read_index(GROUP, nodes.now), Some(before + 1));
    nodes.loops[leader].destroy(GROUP).expect("destroyed");
    assert_eq!(leases.read_index(GROUP, nodes.now), None);
}

#[test]
fn entries_up_to_the_read_index_are_applied_during_the_next_write() {
    let (mut nodes, leader) = TestCluster::with_lease();
    nodes.loops[leader].propose(GROUP, Ticket(1), b"second").expect("proposed");
    for at in [leader, (leader + 1) % 3] {
        let ready_batch = nodes.ready_batch(at);
        nodes.loops[at].log.write(&ready_batch.writes).expect("write");
        for (group, message) in ready_batch.messages.into_iter().chain(nodes.loops[at].written().messages) {
            nodes.loops[usize::try_from(message.to - 1).expect("small")].step(group, message).expect("step");
        }
    }
    nodes.loops[leader].propose(GROUP, Ticket(2), b"third").expect("proposed");
    let ready_batch = nodes.ready_batch(leader);
    let second = &ready_batch.committed[0].1[0];
    let third = &ready_batch.writes[0].1.entries[0];
    assert_eq!((&second.tickets[..], second.index + 1), (&[Ticket(1)][..], third.index));
    assert_eq!(nodes.loops[leader].leases().read_index(GROUP, nodes.now), Some(second.index));
}

/// The leader is paused while the others elect a new leader and commit another entry.
#[test]
fn a_paused_leader_loses_its_lease() {
    let (mut nodes, old) = TestCluster::with_lease();
    nodes.partitioned.insert(old as u64 + 1);
    let placeholder = RaftLoop::new(old as u64 + 1, Arc::new(MemoryLog::default()), Timing::default()).expect("new");
    let paused = std::mem::replace(&mut nodes.loops[old], placeholder);
    let new = nodes.leader();
    nodes.loops[new].propose(GROUP, Ticket(2), b"second").expect("proposed");
    nodes.run_until_idle();
    assert_eq!(nodes.applied[new].last().map(|(_, data)| &data[..]), Some(&b"second"[..]));
    nodes.loops[old] = paused;
    assert!(nodes.loops[old].role(GROUP).expect("here").leads, "it has heard nothing");
    assert_eq!(nodes.start_read(old), None);
}

/// Ticks may arrive in bursts. Only elapsed clock time ends a lease promise.
#[test]
fn no_leader_is_elected_while_a_lease_is_valid() {
    let (mut nodes, old) = TestCluster::with_lease();
    nodes.partitioned.insert(old as u64 + 1);
    let leads = |nodes: &TestCluster, at: usize| nodes.loops[at].role(GROUP).is_some_and(|role| role.leads);
    let mut leased_ms = 0;
    while !(0..3).any(|at| at != old && leads(&nodes, at)) {
        assert!(leads(&nodes, old));
        leased_ms += u64::from(nodes.start_read(old) == Some(ReadAuthority::Lease)) * 10;
        nodes.now.0 += 10;
        for _ in 0..100 {
            (0..3).filter(|at| *at != old).for_each(|at| nodes.loops[at].tick());
            nodes.run_until_idle();
        }
    }
    assert_eq!(nodes.start_read(old), None);
    assert!((600..=800).contains(&leased_ms), "{leased_ms}");
}

/// In a leadership transfer, the new leader is elected while the promises to the old one still hold.
#[test]
fn a_leadership_transfer_ends_the_lease() {
    let (mut nodes, old) = TestCluster::with_lease();
    assert_eq!(nodes.start_read(old), Some(ReadAuthority::Lease));
    let new = (old + 1) % 3;
    nodes.loops[old].transfer_leader(GROUP, new as u64 + 1);
    let ready_batch = nodes.ready_batch(old);
    assert_eq!(nodes.loops[old].leases().read_index(GROUP, nodes.now), None, "before the transferee is notified");
    nodes.loops[old].written();
    nodes.partitioned.insert(old as u64 + 1);
    for (group, message) in ready_batch.messages {
        nodes.loops[usize::try_from(message.to - 1).expect("small")].step(group, message).expect("step");
    }
    nodes.run_until_idle();
    assert!(nodes.loops[new].role(GROUP).expect("here").leads, "at once");
    assert!(nodes.loops[old].role(GROUP).expect("here").leads, "it has heard nothing");
    assert_eq!(nodes.start_read(old), None);
}

/// A restarted replica must honour a lease promise that it no longer remembers.
#[test]
fn a_restarted_member_refuses_votes_for_one_promise_period() {
    let (mut nodes, leader) = TestCluster::with_lease();
    let voter = (leader + 1) % 3;
    let candidate = (leader + 2) % 3;
    let log = nodes.loops[voter].log.clone();
    let applied = nodes.through[voter];
    nodes.loops[voter] = RaftLoop::new(voter as u64 + 1, log, Timing::default()).expect("new");
    nodes.loops[voter].open(GROUP, GroupRecord::default(), applied).expect("opens");
    let votes = |nodes: &mut TestCluster| {
        let term = nodes.loops[leader].role(GROUP).expect("here").term + 1;
        let from = candidate as u64 + 1;
        let to = voter as u64 + 1;
        let mut request = Message { from, to, term, index: 100, log_term: term, ..Default::default() };
        request.set_msg_type(MessageType::MsgRequestVote);
        nodes.loops[voter].step(GROUP, request).expect("step");
        let ready_batch = nodes.ready_batch(voter);
        nodes.loops[voter].log.write(&ready_batch.writes).expect("write");
        let responses = nodes.loops[voter].written().messages;
        responses
            .iter()
            .any(|(_, response)| response.get_msg_type() == MessageType::MsgRequestVoteResponse && !response.reject)
    };
    assert!(!votes(&mut nodes));
    nodes.now.0 += 8 * TICK_MS;
    nodes.ready_batch(voter);
    nodes.loops[voter].written();
    assert!(!votes(&mut nodes));
    nodes.now.0 += TICK_MS;
    nodes.ready_batch(voter);
    nodes.loops[voter].written();
    assert!(votes(&mut nodes));
}
