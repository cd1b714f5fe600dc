//! Tests of snapshots for a follower that needs truncated entries, and of replacing a replica's state.

use bytes::Bytes;
use raft::eraftpb::MessageType;

use super::*;

struct Scenario {
    nodes: TestCluster,
    leader: usize,
    behind: usize,
}

impl Scenario {
    /// Partitions a follower, commits `count` commands without it, and truncates the leader's log.
    fn without_a_follower(count: u64) -> Self {
        let mut nodes = TestCluster::with_limits(3, LIMITS);
        let leader = nodes.leader();
        let behind = (leader + 1) % 3;
        let mut scenario = Self { nodes, leader, behind };
        scenario.ticks(20);
        scenario.nodes.cut_off.insert(behind as u64 + 1);
        (0..count).for_each(|number| scenario.propose(number));
        // A new leader retains the log for all voters for a while.
        scenario.ticks(20);
        let last = scenario.last();
        scenario.nodes.loops[leader].truncate_log(GROUP, last, 1).expect("cut");
        scenario.nodes.settle();
        scenario
    }

    fn propose(&mut self, number: u64) {
        let data = number.to_string().into_bytes();
        self.nodes.loops[self.leader].propose(GROUP, Ticket(number), &data).expect("proposed");
        self.nodes.settle();
    }

    fn ticks(&mut self, count: usize) {
        for _ in 0..count {
            self.nodes.tick();
            self.nodes.settle();
        }
    }

    fn last(&self) -> u64 {
        self.nodes.applied[self.leader].last().map_or(0, |(index, _)| *index)
    }

    fn heal(&mut self) {
        self.nodes.cut_off.clear();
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
        let (at, fetch) = self.nodes.told.fetch.pop().expect("a state is to be pulled");
        assert_eq!(at, self.behind);
        fetch
    }

    fn install(&mut self, index: u64, keyspace: u64) {
        self.nodes.loops[self.behind].install(GROUP, index, keyspace).expect("here");
        self.nodes.settle();
    }

    fn record(&self, at: usize) -> GroupRecord {
        self.nodes.loops[at].log.record(GROUP).expect("record").expect("here")
    }

    /// Restarts the lagging node from its log.
    fn restart(&mut self, applied: u64) {
        let log = self.nodes.loops[self.behind].log.clone();
        let raft = RaftLoop::new(self.behind as u64 + 1, log, Timing { seed: 8, ..Timing::default() }).expect("new");
        let mut raft = raft.with_limits(LIMITS);
        raft.open(GROUP, GroupRecord::default(), applied).expect("open");
        self.nodes.loops[self.behind] = raft;
    }
}

#[test]
fn a_follower_behind_the_cut_pulls_a_state_and_goes_on_with_entries() {
    let mut scenario = Scenario::without_a_follower(30);
    assert!(scenario.record(scenario.leader).truncated_index > 20, "the log was cut");
    scenario.heal();
    assert!(scenario.nodes.told.wanted.contains(&(scenario.leader, scenario.behind as u64 + 1)));
    let index = scenario.offer(b"frozen");
    let fetch = scenario.fetched();
    assert_eq!((fetch.from, fetch.index, &fetch.data[..]), (scenario.leader as u64 + 1, index, b"frozen".as_slice()));
    assert_eq!(scenario.nodes.told.fetch, vec![], "it is asked for once");
    scenario.propose(100);
    let before = scenario.nodes.applied[scenario.behind].len();
    scenario.install(index, 42);
    assert_eq!(scenario.nodes.told.installed, vec![(scenario.behind, 42, index)]);
    let record = scenario.record(scenario.behind);
    assert_eq!((record.keyspace, record.truncated_index, record.members.voters), (42, index, vec![1, 2, 3]));
    scenario.ticks(10);
    scenario.propose(101);
    let rest: Vec<_> = scenario.nodes.applied[scenario.behind][before..].iter().map(|(_, data)| data.clone()).collect();
    assert_eq!(rest, vec![b"100".to_vec(), b"101".to_vec()]);
    assert_eq!(scenario.nodes.told.released.len(), 1, "what was frozen can go");
}

#[test]
fn a_pull_that_fails_is_asked_for_again_with_a_new_offer() {
    let mut scenario = Scenario::without_a_follower(30);
    scenario.heal();
    scenario.offer(b"first");
    let first = scenario.fetched();
    scenario.nodes.loops[scenario.behind].abandon(GROUP);
    scenario.nodes.loops[scenario.leader].withdraw(GROUP);
    scenario.nodes.told.wanted.clear();
    scenario.ticks(8);
    assert_eq!(scenario.nodes.told.released.len(), 1);
    assert!(!scenario.nodes.told.wanted.is_empty(), "it is wanted again");
    scenario.propose(100);
    let index = scenario.offer(b"second");
    scenario.ticks(8);
    let second = scenario.fetched();
    assert_eq!((second.index, &second.data[..]), (index, b"second".as_slice()));
    assert!(second.index > first.index);
    scenario.install(index, 43);
    assert_eq!(scenario.nodes.told.installed, vec![(scenario.behind, 43, index)]);
}

#[test]
fn a_state_that_nobody_pulls_is_not_offered_for_ever_and_one_that_is_pulled_stays() {
    let mut scenario = Scenario::without_a_follower(30);
    scenario.heal();
    let index = scenario.offer(b"frozen");
    for _ in 0..30 {
        scenario.ticks(1);
        scenario.nodes.loops[scenario.leader].renew(GROUP);
    }
    assert_eq!(scenario.nodes.told.released, vec![], "a transfer is in progress");
    (200..240).for_each(|number| scenario.propose(number));
    let last = scenario.last();
    scenario.nodes.loops[scenario.leader].truncate_log(GROUP, last, 1).expect("cut");
    scenario.nodes.settle();
    assert!(scenario.record(scenario.leader).truncated_index <= index, "the log stays above an offer");
    scenario.ticks(20);
    assert_eq!(scenario.nodes.told.released.len(), 1, "no transfer is in progress");
    scenario.nodes.loops[scenario.leader].truncate_log(GROUP, last, 1).expect("cut");
    scenario.nodes.settle();
    assert!(scenario.record(scenario.leader).truncated_index > index);
}

#[test]
fn a_crash_leaves_the_old_state_or_the_new_whole() {
    let mut scenario = Scenario::without_a_follower(30);
    scenario.heal();
    let index = scenario.offer(b"frozen");
    scenario.fetched();
    let old = scenario.record(scenario.behind);
    let applied = scenario.nodes.applied[scenario.behind].last().map_or(1, |(index, _)| *index);
    let behind = scenario.behind;
    let hard_state =
        |scenario: &Scenario| scenario.nodes.loops[behind].log.hard_state(GROUP).expect("reads").expect("is kept");
    let term = hard_state(&scenario).term;
    // Crash before the ready batch is written.
    scenario.nodes.loops[behind].install(GROUP, index, 42).expect("here");
    assert!(scenario.nodes.ready_batch(behind).writes.iter().any(|(_, write)| write.clear));
    scenario.restart(applied);
    assert_eq!(scenario.record(behind), old);
    scenario.ticks(10);
    let fetch = scenario.fetched();
    // Crash after the ready batch is written, but before its effects are processed.
    scenario.nodes.loops[behind].install(GROUP, fetch.index, 43).expect("here");
    let ready_batch = scenario.nodes.ready_batch(behind);
    scenario.nodes.loops[behind].log.write(&ready_batch.writes).expect("write");
    scenario.restart(index);
    assert_eq!((scenario.record(behind).keyspace, scenario.record(behind).truncated_index), (43, index));
    assert_eq!(
        (hard_state(&scenario).term, hard_state(&scenario).commit),
        (term, index),
        "the term survives the switch"
    );
    scenario.nodes.applied[behind].clear();
    scenario.ticks(10);
    scenario.propose(100);
    assert_eq!(scenario.nodes.applied[behind].last().map(|(_, data)| data.clone()), Some(b"100".to_vec()));
    assert!(scenario.nodes.applied[behind][0].0 > index);
}

#[test]
fn the_log_is_kept_for_a_dead_follower_up_to_the_limit() {
    let scenario = Scenario::without_a_follower(9);
    let first = scenario.last() - 9;
    assert!(scenario.record(scenario.leader).truncated_index <= first, "it can catch up from the log");
    let scenario = Scenario::without_a_follower(30);
    assert_eq!(scenario.record(scenario.leader).truncated_index, scenario.last());
}

#[test]
fn a_place_that_is_not_needed_is_handed_back() {
    let mut scenario = Scenario::without_a_follower(30);
    scenario.heal();
    let index = scenario.offer(b"frozen");
    scenario.fetched();
    scenario.install(index - 1, 41);
    assert_eq!(scenario.nodes.told.discarded, vec![(scenario.behind, 41)], "it is not what was asked for");
    scenario.install(index, 42);
    scenario.install(index, 43);
    assert_eq!(scenario.nodes.told.installed, vec![(scenario.behind, 42, index)]);
    assert_eq!(scenario.nodes.told.discarded, vec![(scenario.behind, 41), (scenario.behind, 43)]);
}

#[test]
fn a_state_from_a_leader_that_is_gone_is_installed_all_the_same() {
    let mut scenario = Scenario::without_a_follower(30);
    // Truncate the next leader's log too, so that it cannot send the entries either.
    let (next, last) = ((scenario.leader + 2) % 3, scenario.last());
    scenario.nodes.loops[next].truncate_log(GROUP, last, 1).expect("cut");
    scenario.heal();
    let index = scenario.offer(b"frozen");
    scenario.fetched();
    scenario.nodes.cut_off.insert(scenario.leader as u64 + 1);
    let old = scenario.leader;
    scenario.leader = scenario.nodes.leader();
    assert!(scenario.leader != old && scenario.leader != scenario.behind, "who is behind cannot lead");
    scenario.ticks(3);
    scenario.install(index, 42);
    assert_eq!(scenario.nodes.told.installed, vec![(scenario.behind, 42, index)]);
    scenario.propose(100);
    scenario.ticks(5);
    assert_eq!(scenario.nodes.applied[scenario.behind].last().map(|(_, data)| data.clone()), Some(b"100".to_vec()));
}

#[test]
fn what_a_snapshot_jumps_over_has_an_unknown_outcome() {
    let mut nodes = TestCluster::with_limits(3, LIMITS);
    let old = nodes.leader();
    nodes.cut_off.insert(old as u64 + 1);
    nodes.loops[old].propose(GROUP, Ticket(7), b"cut off").expect("proposed");
    nodes.settle();
    let leader = nodes.leader();
    let mut scenario = Scenario { nodes, leader, behind: old };
    (20..60).for_each(|number| scenario.propose(number));
    scenario.ticks(20);
    let last = scenario.last();
    scenario.nodes.loops[leader].truncate_log(GROUP, last, 1).expect("cut");
    scenario.nodes.settle();
    scenario.heal();
    let index = scenario.offer(b"frozen");
    scenario.fetched();
    scenario.install(index, 42);
    assert_eq!(scenario.nodes.told.unknown, vec![Ticket(7)]);
    assert!(!scenario.nodes.lost.contains(&Ticket(7)), "it is not known to be lost");
}

impl Scenario {
    /// Returns a healthy group in which all nodes have applied `count` commands.
    fn with_commands(count: u64) -> Self {
        let mut nodes = TestCluster::with_limits(3, LIMITS);
        let leader = nodes.leader();
        let mut scenario = Self { behind: (leader + 1) % 3, nodes, leader };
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
fn a_state_is_replaced_by_an_older_one_and_the_log_leads_on() {
    let mut scenario = Scenario::with_commands(9);
    let (at, index) = (scenario.behind, scenario.last() - 4);
    scenario.nodes.loops[at].keep_from(GROUP, Some(index));
    let last = scenario.last();
    scenario.nodes.loops[at].truncate_log(GROUP, last, 1).expect("cut");
    scenario.nodes.settle();
    assert_eq!(scenario.record(at).truncated_index, index, "what comes behind is kept");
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
fn a_leader_whose_state_is_replaced_does_not_know_what_became_of_proposals() {
    let mut scenario = Scenario::with_commands(9);
    let (old, last) = (scenario.leader, scenario.last());
    scenario.nodes.cut_off.insert(old as u64 + 1);
    scenario.propose(100);
    assert_eq!(scenario.relocate(old, last, 42), Some(vec![Ticket(100)]));
    scenario.nodes.cut_off.clear();
    scenario.reopen(old, last);
    scenario.leader = scenario.nodes.leader();
    scenario.propose(101);
    scenario.ticks(5);
    assert_eq!(scenario.nodes.applied[old], scenario.nodes.applied[(old + 1) % 3]);
    assert_eq!(scenario.nodes.applied[old].last().map(|(_, data)| data.clone()), Some(b"101".to_vec()));
}

/// Without the guard for raft-rs #555, the leader would resend entries below the matched index and stall.
#[test]
fn a_late_rejection_of_what_matched_changes_nothing() {
    let mut nodes = TestCluster::new(3);
    let leader = nodes.leader();
    let follower = (leader as u64 + 1) % 3 + 1;
    for number in 0..5 {
        nodes.loops[leader].propose(GROUP, Ticket(number), b"a").expect("proposed");
        nodes.settle();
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
