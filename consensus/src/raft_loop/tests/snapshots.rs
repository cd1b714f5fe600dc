//! Tests of snapshots for a follower that needs truncated entries, and of replacing a replica's state.

use bytes::Bytes;
use raft::eraftpb::MessageType;

use super::*;

struct Scenario {
    nodes: TestCluster,
    leader: usize,
    lagging: usize,
}

impl Scenario {
    /// Partitions a follower, commits `count` commands without it, and truncates the leader's log.
    fn without_a_follower(count: u64) -> Self {
        let mut nodes = TestCluster::with_limits(3, LIMITS);
        let leader = nodes.leader();
        let lagging = (leader + 1) % 3;
        let mut scenario = Self { nodes, leader, lagging };
        scenario.ticks(20);
        scenario.nodes.partitioned.insert(lagging as u64 + 1);
        (0..count).for_each(|number| scenario.propose(number));
        // A new leader retains the log for all voters for a while.
        scenario.ticks(20);
        let last = scenario.last();
        scenario.nodes.loops[leader].truncate_log(GROUP, last, 1).expect("truncates");
        scenario.nodes.run_until_idle();
        scenario
    }

    fn propose(&mut self, number: u64) {
        let data = number.to_string().into_bytes();
        self.nodes.loops[self.leader].propose(GROUP, Ticket(number), &data).expect("proposed");
        self.nodes.run_until_idle();
    }

    fn ticks(&mut self, count: usize) {
        for _ in 0..count {
            self.nodes.tick();
            self.nodes.run_until_idle();
        }
    }

    fn last(&self) -> u64 {
        self.nodes.applied[self.leader].last().map_or(0, |(index, _)| *index)
    }

    fn heal(&mut self) {
        self.nodes.partitioned.clear();
        self.ticks(6);
    }

    fn offer(&mut self, data: &'static [u8]) -> u64 {
        let index = self.last();
        let offer = SnapshotOffer { index, data: Bytes::from_static(data) };
        self.nodes.loops[self.leader].offer(GROUP, offer).expect("offered");
        self.ticks(4);
        index
    }

    fn fetched(&mut self) -> SnapshotFetch {
        let (at, fetch) = self.nodes.events.fetch.pop().expect("a snapshot fetch is requested");
        assert_eq!(at, self.lagging);
        fetch
    }

    fn install(&mut self, index: u64, keyspace: u64) {
        self.nodes.loops[self.lagging].install(GROUP, index, keyspace).expect("here");
        self.nodes.run_until_idle();
    }

    fn record(&self, at: usize) -> GroupRecord {
        self.nodes.loops[at].log.record(GROUP).expect("record").expect("here")
    }

    /// Restarts the lagging node from its log.
    fn restart(&mut self, applied: u64) {
        let log = self.nodes.loops[self.lagging].log.clone();
        let raft = RaftLoop::new(self.lagging as u64 + 1, log, Timing { seed: 8, ..Timing::default() }).expect("new");
        let mut raft = raft.with_limits(LIMITS);
        raft.open(GROUP, GroupRecord::default(), applied).expect("open");
        self.nodes.loops[self.lagging] = raft;
    }
}

#[test]
fn a_follower_that_needs_truncated_entries_fetches_a_snapshot_and_resumes() {
    let mut scenario = Scenario::without_a_follower(30);
    assert!(scenario.record(scenario.leader).truncated_index > 20, "the log was truncated");
    scenario.heal();
    assert!(scenario.nodes.events.wanted.contains(&(scenario.leader, scenario.lagging as u64 + 1)));
    let index = scenario.offer(b"frozen");
    let fetch = scenario.fetched();
    assert_eq!((fetch.from, fetch.index, &fetch.data[..]), (scenario.leader as u64 + 1, index, b"frozen".as_slice()));
    assert_eq!(scenario.nodes.events.fetch, vec![], "the fetch is requested once");
    scenario.propose(100);
    let before = scenario.nodes.applied[scenario.lagging].len();
    scenario.install(index, 42);
    assert_eq!(scenario.nodes.events.installed, vec![(scenario.lagging, 42, index)]);
    let record = scenario.record(scenario.lagging);
    assert_eq!((record.keyspace, record.truncated_index, record.members.voters), (42, index, vec![1, 2, 3]));
    scenario.ticks(10);
    scenario.propose(101);
    let rest: Vec<_> =
        scenario.nodes.applied[scenario.lagging][before..].iter().map(|(_, data)| data.clone()).collect();
    assert_eq!(rest, vec![b"100".to_vec(), b"101".to_vec()]);
    assert_eq!(scenario.nodes.events.released.len(), 1, "the offered snapshot is released");
}

#[test]
fn a_failed_fetch_is_retried_with_a_new_offer() {
    let mut scenario = Scenario::without_a_follower(30);
    scenario.heal();
    scenario.offer(b"first");
    let first = scenario.fetched();
    scenario.nodes.loops[scenario.lagging].abandon_fetch(GROUP);
    scenario.nodes.loops[scenario.leader].withdraw_offer(GROUP);
    scenario.nodes.events.wanted.clear();
    scenario.ticks(8);
    assert_eq!(scenario.nodes.events.released.len(), 1);
    assert!(!scenario.nodes.events.wanted.is_empty(), "it is wanted again");
    scenario.propose(100);
    let index = scenario.offer(b"second");
    scenario.ticks(8);
    let second = scenario.fetched();
    assert_eq!((second.index, &second.data[..]), (index, b"second".as_slice()));
    assert!(second.index > first.index);
    scenario.install(index, 43);
    assert_eq!(scenario.nodes.events.installed, vec![(scenario.lagging, 43, index)]);
}

#[test]
fn a_snapshot_offer_expires_unless_it_is_being_fetched() {
    let mut scenario = Scenario::without_a_follower(30);
    scenario.heal();
    let index = scenario.offer(b"frozen");
    for _ in 0..30 {
        scenario.ticks(1);
        scenario.nodes.loops[scenario.leader].renew_offer(GROUP);
    }
    assert_eq!(scenario.nodes.events.released, vec![], "a transfer is in progress");
    (200..240).for_each(|number| scenario.propose(number));
    let last = scenario.last();
    scenario.nodes.loops[scenario.leader].truncate_log(GROUP, last, 1).expect("truncates");
    scenario.nodes.run_until_idle();
    assert!(scenario.record(scenario.leader).truncated_index <= index, "the log stays above an offer");
    scenario.ticks(20);
    assert_eq!(scenario.nodes.events.released.len(), 1, "no transfer is in progress");
    scenario.nodes.loops[scenario.leader].truncate_log(GROUP, last, 1).expect("truncates");
    scenario.nodes.run_until_idle();
    assert!(scenario.record(scenario.leader).truncated_index > index);
}

#[test]
fn snapshot_installation_is_atomic_across_a_crash() {
    let mut scenario = Scenario::without_a_follower(30);
    scenario.heal();
    let index = scenario.offer(b"frozen");
    scenario.fetched();
    let old = scenario.record(scenario.lagging);
    let applied = scenario.nodes.applied[scenario.lagging].last().map_or(1, |(index, _)| *index);
    let lagging = scenario.lagging;
    let hard_state = |scenario: &Scenario| {
        scenario.nodes.loops[lagging].log.hard_state(GROUP).expect("reads").expect("a hard state")
    };
    let term = hard_state(&scenario).term;
    // Crash before the ready batch is written.
    scenario.nodes.loops[lagging].install(GROUP, index, 42).expect("here");
    assert!(scenario.nodes.ready_batch(lagging).writes.iter().any(|(_, write)| write.clear));
    scenario.restart(applied);
    assert_eq!(scenario.record(lagging), old);
    scenario.ticks(10);
    let fetch = scenario.fetched();
    // Crash after the ready batch is written, but before its effects are processed.
    scenario.nodes.loops[lagging].install(GROUP, fetch.index, 43).expect("here");
    let ready_batch = scenario.nodes.ready_batch(lagging);
    scenario.nodes.loops[lagging].log.write(&ready_batch.writes).expect("write");
    scenario.restart(index);
    assert_eq!((scenario.record(lagging).keyspace, scenario.record(lagging).truncated_index), (43, index));
    assert_eq!(
        (hard_state(&scenario).term, hard_state(&scenario).commit),
        (term, index),
        "the term survives the switch"
    );
    scenario.nodes.applied[lagging].clear();
    scenario.ticks(10);
    scenario.propose(100);
    assert_eq!(scenario.nodes.applied[lagging].last().map(|(_, data)| data.clone()), Some(b"100".to_vec()));
    assert!(scenario.nodes.applied[lagging][0].0 > index);
}

#[test]
fn the_log_is_retained_for_a_dead_follower_up_to_the_limit() {
    let scenario = Scenario::without_a_follower(9);
    let first = scenario.last() - 9;
    assert!(scenario.record(scenario.leader).truncated_index <= first, "it can catch up from the log");
    let scenario = Scenario::without_a_follower(30);
    assert_eq!(scenario.record(scenario.leader).truncated_index, scenario.last());
}

#[test]
fn an_unneeded_keyspace_is_reported_as_discarded() {
    let mut scenario = Scenario::without_a_follower(30);
    scenario.heal();
    let index = scenario.offer(b"frozen");
    scenario.fetched();
    scenario.install(index - 1, 41);
    assert_eq!(scenario.nodes.events.discarded, vec![(scenario.lagging, 41)], "this snapshot was not requested");
    scenario.install(index, 42);
    scenario.install(index, 43);
    assert_eq!(scenario.nodes.events.installed, vec![(scenario.lagging, 42, index)]);
    assert_eq!(scenario.nodes.events.discarded, vec![(scenario.lagging, 41), (scenario.lagging, 43)]);
}

#[test]
fn a_snapshot_from_a_former_leader_is_installed() {
    let mut scenario = Scenario::without_a_follower(30);
    // Truncate the next leader's log too, so that it cannot send the entries either.
    let next = (scenario.leader + 2) % 3;
    let last = scenario.last();
    scenario.nodes.loops[next].truncate_log(GROUP, last, 1).expect("truncates");
    scenario.heal();
    let index = scenario.offer(b"frozen");
    scenario.fetched();
    scenario.nodes.partitioned.insert(scenario.leader as u64 + 1);
    let old = scenario.leader;
    scenario.leader = scenario.nodes.leader();
    assert!(scenario.leader != old && scenario.leader != scenario.lagging, "the lagging replica cannot lead");
    scenario.ticks(3);
    scenario.install(index, 42);
    assert_eq!(scenario.nodes.events.installed, vec![(scenario.lagging, 42, index)]);
    scenario.propose(100);
    scenario.ticks(5);
    assert_eq!(scenario.nodes.applied[scenario.lagging].last().map(|(_, data)| data.clone()), Some(b"100".to_vec()));
}

#[test]
fn proposals_skipped_by_a_snapshot_have_an_unknown_outcome() {
    let mut nodes = TestCluster::with_limits(3, LIMITS);
    let old = nodes.leader();
    nodes.partitioned.insert(old as u64 + 1);
    nodes.loops[old].propose(GROUP, Ticket(7), b"cut off").expect("proposed");
    nodes.run_until_idle();
    let leader = nodes.leader();
    let mut scenario = Scenario { nodes, leader, lagging: old };
    (20..60).for_each(|number| scenario.propose(number));
    scenario.ticks(20);
    let last = scenario.last();
    scenario.nodes.loops[leader].truncate_log(GROUP, last, 1).expect("truncates");
    scenario.nodes.run_until_idle();
    scenario.heal();
    let index = scenario.offer(b"frozen");
    scenario.fetched();
    scenario.install(index, 42);
    assert_eq!(scenario.nodes.events.unknown, vec![Ticket(7)]);
    assert!(!scenario.nodes.lost.contains(&Ticket(7)), "it is not known to be lost");
}

impl Scenario {
    /// Returns a healthy group in which all nodes have applied `count` commands.
    fn with_commands(count: u64) -> Self {
        let mut nodes = TestCluster::with_limits(3, LIMITS);
        let leader = nodes.leader();
        let mut scenario = Self { lagging: (leader + 1) % 3, nodes, leader };
        (0..count).for_each(|number| scenario.propose(number));
        scenario.ticks(3);
        scenario
    }

    fn relocate(&mut self, at: usize, index: u64, keyspace: u64) -> Option<Vec<Ticket>> {
        self.nodes.loops[at].relocate(GROUP, index, keyspace).expect("writes").expect("the log reaches back")
    }

    /// Reopens a replica on a state that has applied `index`.
    fn reopen(&mut self, at: usize, index: u64) {
        self.nodes.applied[at].retain(|(applied, _)| *applied <= index);
        self.nodes.loops[at].open(GROUP, GroupRecord::default(), index).expect("opens");
        self.ticks(5);
    }
}

/// A replica with a corrupt state continues from an older copy, without skipping or repeating an entry.
#[test]
fn relocating_to_an_older_state_replays_the_log_from_its_index() {
    let mut scenario = Scenario::with_commands(9);
    let at = scenario.lagging;
    let index = scenario.last() - 4;
    scenario.nodes.loops[at].retain_log_from(GROUP, Some(index));
    let last = scenario.last();
    scenario.nodes.loops[at].truncate_log(GROUP, last, 1).expect("truncates");
    scenario.nodes.run_until_idle();
    assert_eq!(scenario.record(at).truncated_index, index, "later entries are retained");
    assert_eq!(scenario.relocate(at, last + 1, 42), None, "it is not committed yet");
    assert_eq!(scenario.relocate(at, index, 42), Some(vec![]));
    assert_eq!((scenario.record(at).keyspace, scenario.record(at).truncated_index), (42, index));
    // The others continue in the meantime, and their messages to this replica are lost.
    scenario.propose(100);
    scenario.reopen(at, index);
    scenario.propose(101);
    scenario.ticks(3);
    assert_eq!(scenario.nodes.applied[at], scenario.nodes.applied[scenario.leader]);
    // A state from before the log's start is rejected.
    let refused = scenario.nodes.loops[at].relocate(GROUP, index - 1, 43).expect("reads");
    assert_eq!(refused, Err(LogTruncated { index: index - 1, truncated_index: index }));
    assert_eq!(scenario.record(at).keyspace, 42);
}

#[test]
fn relocating_a_leader_makes_the_outcome_of_its_proposals_unknown() {
    let mut scenario = Scenario::with_commands(9);
    let old = scenario.leader;
    let last = scenario.last();
    scenario.nodes.partitioned.insert(old as u64 + 1);
    scenario.propose(100);
    assert_eq!(scenario.relocate(old, last, 42), Some(vec![Ticket(100)]));
    scenario.nodes.partitioned.clear();
    scenario.reopen(old, last);
    scenario.leader = scenario.nodes.leader();
    scenario.propose(101);
    scenario.ticks(5);
    assert_eq!(scenario.nodes.applied[old], scenario.nodes.applied[(old + 1) % 3]);
    assert_eq!(scenario.nodes.applied[old].last().map(|(_, data)| data.clone()), Some(b"101".to_vec()));
}

/// Without the guard for raft-rs #555, the leader would resend entries below the matched index and stall.
#[test]
fn a_late_rejection_of_matched_entries_is_ignored() {
    let mut nodes = TestCluster::new(3);
    let leader = nodes.leader();
    let follower = (leader as u64 + 1) % 3 + 1;
    for number in 0..5 {
        nodes.loops[leader].propose(GROUP, Ticket(number), b"a").expect("proposed");
        nodes.run_until_idle();
    }
    let progress = |nodes: &TestCluster| nodes.loops[leader].replicas[&GROUP].progress(follower);
    let (matched, next) = progress(&nodes);
    assert!(matched > 4 && next == matched + 1);
    let role = nodes.loops[leader].role(GROUP).expect("here");
    // Report the follower as unreachable, so that the leader starts probing.
    nodes.loops[leader].report_unreachable(GROUP, follower);
    let mut late = Message { from: follower, to: leader as u64 + 1, term: role.term, ..Default::default() };
    late.set_msg_type(MessageType::MsgAppendResponse);
    (late.index, late.reject, late.reject_hint) = (matched, true, 1);
    nodes.loops[leader].step(GROUP, late).expect("step");
    assert_eq!(progress(&nodes), (matched, next));
}
