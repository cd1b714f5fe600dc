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
            self.settle();
        }
    }
}

#[test]
fn a_leader_with_a_lease_asks_nobody() {
    let (mut nodes, leader) = TestCluster::with_lease();
    nodes.loops[leader].read(GROUP, Ticket(1)).expect("a leader");
    let ready_batch = nodes.ready_batch(leader);
    let index = nodes.through[leader];
    assert_eq!(ready_batch.reads, [Read { group: GROUP, ticket: Ticket(1), index, grant: ReadAuthority::Lease }]);
    assert_eq!(ready_batch.messages, []);
}

/// A sole voter commits in the second half of a ready batch.
#[test]
fn readers_are_shown_what_is_committed_before_it_is_handed_out() {
    let mut nodes = TestCluster::new(1);
    let leader = nodes.leader();
    nodes.settle();
    let (leases, before) = (nodes.loops[leader].leases().clone(), nodes.through[leader]);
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
fn what_readers_must_see_is_applied_while_the_next_entry_is_written() {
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
    let (second, third) = (&ready_batch.committed[0].1[0], &ready_batch.writes[0].1.entries[0]);
    assert_eq!((&second.tickets[..], second.index + 1), (&[Ticket(1)][..], third.index));
    assert_eq!(nodes.loops[leader].leases().read_index(GROUP, nodes.now), Some(second.index));
}

/// The leader is paused while the others elect a new leader and commit another entry.
#[test]
fn a_leader_that_was_paused_does_not_read_by_itself() {
    let (mut nodes, old) = TestCluster::with_lease();
    nodes.cut_off.insert(old as u64 + 1);
    let elsewhere = RaftLoop::new(old as u64 + 1, Arc::new(MemoryLog::default()), Timing::default()).expect("new");
    let paused = std::mem::replace(&mut nodes.loops[old], elsewhere);
    let new = nodes.leader();
    nodes.loops[new].propose(GROUP, Ticket(2), b"second").expect("proposed");
    nodes.settle();
    assert_eq!(nodes.applied[new].last().map(|(_, data)| &data[..]), Some(&b"second"[..]));
    nodes.loops[old] = paused;
    assert!(nodes.loops[old].role(GROUP).expect("here").leads, "it has heard nothing");
    assert_eq!(nodes.ask(old), None);
}

/// Ticks may arrive in bursts. Only elapsed clock time ends a lease promise.
#[test]
fn nobody_is_elected_while_a_lease_holds() {
    let (mut nodes, old) = TestCluster::with_lease();
    nodes.cut_off.insert(old as u64 + 1);
    let leads = |nodes: &TestCluster, at: usize| nodes.loops[at].role(GROUP).is_some_and(|role| role.leads);
    let mut leased_ms = 0;
    while !(0..3).any(|at| at != old && leads(&nodes, at)) {
        assert!(leads(&nodes, old));
        leased_ms += u64::from(nodes.ask(old) == Some(ReadAuthority::Lease)) * 10;
        nodes.now.0 += 10;
        for _ in 0..100 {
            (0..3).filter(|at| *at != old).for_each(|at| nodes.loops[at].tick());
            nodes.settle();
        }
    }
    assert_eq!(nodes.ask(old), None);
    assert!((600..=800).contains(&leased_ms), "{leased_ms}");
}

/// In a leadership transfer, the new leader is elected while the promises to the old one still hold.
#[test]
fn a_leader_that_hands_over_reads_by_itself_no_more() {
    let (mut nodes, old) = TestCluster::with_lease();
    assert_eq!(nodes.ask(old), Some(ReadAuthority::Lease));
    let new = (old + 1) % 3;
    nodes.loops[old].transfer_leader(GROUP, new as u64 + 1);
    let ready_batch = nodes.ready_batch(old);
    assert_eq!(nodes.loops[old].leases().read_index(GROUP, nodes.now), None, "before the other is told");
    nodes.loops[old].written();
    nodes.cut_off.insert(old as u64 + 1);
    for (group, message) in ready_batch.messages {
        nodes.loops[usize::try_from(message.to - 1).expect("small")].step(group, message).expect("step");
    }
    nodes.settle();
    assert!(nodes.loops[new].role(GROUP).expect("here").leads, "at once");
    assert!(nodes.loops[old].role(GROUP).expect("here").leads, "it has heard nothing");
    assert_eq!(nodes.ask(old), None);
}

/// A restarted replica must honour a lease promise that it no longer remembers.
#[test]
fn a_member_that_starts_anew_votes_for_nobody_at_first() {
    let (mut nodes, leader) = TestCluster::with_lease();
    let (voter, candidate) = ((leader + 1) % 3, (leader + 2) % 3);
    let log = nodes.loops[voter].log.clone();
    let applied = nodes.through[voter];
    nodes.loops[voter] = RaftLoop::new(voter as u64 + 1, log, Timing::default()).expect("new");
    nodes.loops[voter].open(GROUP, GroupRecord::default(), applied).expect("opens");
    let votes = |nodes: &mut TestCluster| {
        let term = nodes.loops[leader].role(GROUP).expect("here").term + 1;
        let (from, to) = (candidate as u64 + 1, voter as u64 + 1);
        let mut ask = Message { from, to, term, index: 100, log_term: term, ..Default::default() };
        ask.set_msg_type(MessageType::MsgRequestVote);
        nodes.loops[voter].step(GROUP, ask).expect("step");
        let ready_batch = nodes.ready_batch(voter);
        nodes.loops[voter].log.write(&ready_batch.writes).expect("write");
        let answers = nodes.loops[voter].written().messages;
        answers.iter().any(|(_, answer)| answer.get_msg_type() == MessageType::MsgRequestVoteResponse && !answer.reject)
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
