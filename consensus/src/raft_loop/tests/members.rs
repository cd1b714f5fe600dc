//! Tests of membership changes.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft::eraftpb::{Entry, MessageType};

use super::*;
use crate::members::Members;

/// A cluster whose first three nodes are the members. The other nodes have called `join` but are not yet added.
struct Scenario {
    nodes: TestCluster,
    proposed: u64,
    now: u64,
    wanted: Members,
    /// Snapshot transfers in progress: the recipient, the snapshot and the tick at which it arrives.
    transfers: Vec<(usize, SnapshotFetch, u64)>,
}

impl Scenario {
    fn new(count: u64) -> Self {
        let mut nodes = TestCluster::with_limits(3, LIMITS);
        for node in 4..=count {
            let log = Arc::new(MemoryLog::default());
            let raft = RaftLoop::new(node, log, Timing { seed: 7, ..Timing::default() }).expect("new");
            let mut raft = raft.with_limits(LIMITS);
            raft.join(GROUP, 0).expect("joins");
            nodes.loops.push(raft);
            nodes.applied.push(Vec::new());
            nodes.through.push(0);
        }
        Self { nodes, proposed: 0, now: 0, wanted: Members::voting(vec![1, 2, 3]), transfers: Vec::new() }
    }

    fn set_target_members(&mut self, voters: &[u64]) {
        self.wanted = Members::voting(voters.to_vec());
    }

    /// Returns the leader with the highest term.
    fn leader(&self) -> Option<usize> {
        let terms = self.nodes.loops.iter().enumerate().filter_map(|(at, raft)| Some((raft.role(GROUP)?, at)));
        terms.filter(|(role, _)| role.leads).max_by_key(|(role, _)| role.term).map(|(_, at)| at)
    }

    /// Runs one tick, in which it proposes a command and advances the snapshot transfers.
    fn tick(&mut self) {
        self.nodes.now.0 += TICK_MS;
        for raft in &mut self.nodes.loops {
            let term = raft.role(GROUP).unwrap_or_default().term;
            raft.set_target_members(GROUP, term, &self.wanted);
            raft.tick();
        }
        if let Some(leader) = self.leader() {
            self.proposed += 1;
            let ticket = Ticket(self.proposed);
            let data = self.proposed.to_le_bytes();
            let _ = self.nodes.loops[leader].propose(GROUP, ticket, &data);
        }
        self.nodes.run_until_idle();
        for (at, _) in std::mem::take(&mut self.nodes.events.wanted) {
            let offer = SnapshotOffer { index: self.nodes.through[at], data: Bytes::new() };
            let _ = self.nodes.loops[at].offer(GROUP, offer);
        }
        // A transfer takes longer than the leader's resend interval.
        let now = self.now;
        let takes = LIMITS.resend_ticks + 5;
        self.now += 1;
        let begun =
            std::mem::take(&mut self.nodes.events.fetch).into_iter().map(|(at, fetch)| (at, fetch, now + takes));
        self.transfers.extend(begun);
        for (at, fetch, _) in self.transfers.extract_if(.., |(.., there_at)| *there_at <= now) {
            self.nodes.loops[at].install(GROUP, fetch.index, 1).expect("here");
            self.nodes.loops[usize::try_from(fetch.from - 1).expect("small")].renew_offer(GROUP);
        }
        self.nodes.run_until_idle();
        for (at, _, index) in std::mem::take(&mut self.nodes.events.installed) {
            // Copy the state from any node that has applied as far, since an entry is the same on all nodes.
            let sources =
                (0..self.nodes.loops.len()).filter(|other| *other != at && self.nodes.through[*other] >= index);
            let from =
                sources.max_by_key(|other| self.nodes.applied[*other].len()).expect("a replica offered the snapshot");
            let mut state: Vec<_> = self.nodes.applied[from].iter().filter(|(of, _)| *of <= index).cloned().collect();
            state.extend(self.nodes.applied[at].iter().filter(|(of, _)| *of > index).cloned());
            self.nodes.applied[at] = state;
            self.nodes.through[at] = self.nodes.through[at].max(index);
        }
    }

    /// Runs ticks until the membership is `voters`, then checks that all of them have applied the same commands.
    fn converge_to(&mut self, voters: &[u64]) {
        let members = Members::voting(voters.to_vec());
        for _ in 0..600 {
            self.tick();
            let here = |node: &u64| usize::try_from(*node - 1).expect("small");
            let know = |node: &u64| self.nodes.loops[here(node)].members(GROUP) == Some(&members);
            if voters.iter().all(know) && self.leader().is_some_and(|leader| voters.contains(&(leader as u64 + 1))) {
                for _ in 0..10 {
                    self.tick();
                }
                self.nodes.tick();
                self.nodes.run_until_idle();
                let first = &self.nodes.applied[here(&voters[0])];
                for node in voters {
                    assert_eq!(&self.nodes.applied[here(node)], first, "n{node}");
                }
                return;
            }
        }
        let views: Vec<_> = self.nodes.loops.iter().map(|raft| (raft.members(GROUP), raft.role(GROUP))).collect();
        panic!("{voters:?} do not become the members: {views:?}");
    }

    fn restart(&mut self, at: usize) {
        let log = self.nodes.loops[at].log.clone();
        let raft = RaftLoop::new(at as u64 + 1, log, Timing { seed: 8, ..Timing::default() }).expect("new");
        let mut raft = raft.with_limits(LIMITS);
        raft.open(GROUP, GroupRecord::default(), self.nodes.through[at]).expect("open");
        self.nodes.loops[at] = raft;
        self.transfers.retain(|(of, ..)| *of != at);
    }

    fn knows_last_members(&self, at: usize) -> bool {
        let index = |raft: &RaftLoop| raft.log.record(GROUP).expect("reads").map_or(0, |record| record.members_index);
        self.nodes.loops.iter().all(|other| index(other) <= index(&self.nodes.loops[at]))
    }

    /// Destroys the replica of a former member and joins the group again.
    fn join_again(&mut self, at: usize) {
        self.nodes.loops[at].destroy(GROUP).expect("destroyed");
        self.transfers.retain(|(of, ..)| *of != at);
        self.nodes.applied[at].clear();
        self.nodes.through[at] = 0;
        self.nodes.loops[at].join(GROUP, 2).expect("joins");
    }

    /// Checks that all nodes applied the same commands at each index.
    fn check(&self) {
        let mut commands: BTreeMap<(u64, usize), &[u8]> = BTreeMap::new();
        for applied in &self.nodes.applied {
            let mut position = (0, 0);
            for (index, data) in applied {
                position = if position.0 == *index { (*index, position.1 + 1) } else { (*index, 0) };
                assert_eq!(*commands.entry(position).or_insert(data), data, "entry {index}");
            }
        }
    }
}

#[test]
fn a_new_node_replaces_a_follower_or_the_leader() {
    let mut scenario = Scenario::new(4);
    scenario.converge_to(&[1, 2, 3]);
    let leader = scenario.leader().expect("a leader") as u64 + 1;
    let others: Vec<u64> = (1..=4).filter(|node| *node != leader).collect();
    scenario.set_target_members(&others);
    scenario.converge_to(&others);
    scenario.check();
    assert!(scenario.nodes.applied[3].len() > 20, "the newcomer has all that was before");
    // The old leader rejoins and must not be credited with its earlier progress.
    scenario.join_again(usize::try_from(leader - 1).expect("small"));
    scenario.set_target_members(&[1, 2, 3, 4]);
    scenario.converge_to(&[1, 2, 3, 4]);
    scenario.check();
}

/// The group survives if the former member disappears as soon as the leader reports convergence, and the leader then
/// fails permanently.
#[test]
fn the_group_survives_losing_the_leader_that_changed_its_membership() {
    for lost in 0..20 {
        let mut scenario = Scenario::new(4);
        scenario.converge_to(&[1, 2, 3]);
        let leader = scenario.leader().expect("a leader");
        let old = if leader == 0 { 2 } else { 1 };
        let wanted: Vec<u64> = (1..=4).filter(|node| *node != old).collect();
        scenario.set_target_members(&wanted);
        let expected = Members::voting(wanted.clone());
        let mut ticks = 0;
        while scenario.nodes.loops[leader].converged_members(GROUP) != Some(&expected) {
            ticks += 1;
            assert!(ticks < 600, "they are never settled");
            // Partition one member briefly, at a different moment in each run, so that it misses part of the change.
            match ticks % 20 {
                at if at == lost => drop(scenario.nodes.partitioned.insert(if leader == 2 { 2 } else { 3 })),
                at if at == (lost + 5) % 20 => scenario.nodes.partitioned.clear(),
                _ => {}
            }
            scenario.tick();
        }
        scenario.nodes.partitioned = [old, leader as u64 + 1].into();
        let recovers = |scenario: &mut Scenario| {
            scenario.tick();
            let leads =
                |node: &u64| scenario.nodes.loops[*node as usize - 1].role(GROUP).is_some_and(|role| role.leads);
            wanted.iter().filter(|node| **node != leader as u64 + 1).any(leads)
        };
        assert!((0..600).any(|_| recovers(&mut scenario)), "no leader after moment {lost}");
    }
}

/// A late response from an earlier incarnation must not cause the empty, rejoined replica to be promoted.
#[test]
fn responses_from_an_earlier_incarnation_do_not_promote_a_rejoined_replica() {
    let mut scenario = Scenario::new(3);
    scenario.converge_to(&[1, 2, 3]);
    let leader = scenario.leader().expect("a leader");
    let [back, stays] = [1, 2].map(|next| (leader + next) % 3);
    let term = scenario.nodes.loops[leader].role(GROUP).expect("here").term;
    let number = |at: usize| at as u64 + 1;
    let mut late = Message { from: number(back), to: number(leader), term, ..Default::default() };
    late.index = scenario.nodes.through[back];
    late.set_msg_type(MessageType::MsgAppendResponse);
    let mut left = [number(leader), number(stays)];
    left.sort_unstable();
    scenario.set_target_members(&left);
    scenario.converge_to(&left);
    scenario.join_again(back);
    scenario.nodes.partitioned.insert(number(back));
    scenario.set_target_members(&[1, 2, 3]);
    for _ in 0..30 {
        scenario.tick();
        scenario.nodes.loops[leader].step(GROUP, late.clone()).expect("steps");
        assert_eq!(scenario.nodes.loops[leader].members(GROUP).expect("here").voters, left, "it has no state yet");
    }
    let matched = |scenario: &Scenario| scenario.nodes.loops[leader].replicas[&GROUP].progress(number(back)).0;
    assert_eq!(matched(&scenario), late.index, "the leader cannot know better yet");
    // The new incarnation's first response, which requests a snapshot.
    let first = Message { priority: 1, reject: true, request_snapshot: 1, index: late.index, ..late.clone() };
    for response in [first, late] {
        scenario.nodes.loops[leader].step(GROUP, response).expect("steps");
        assert_eq!(matched(&scenario), 0, "what it had is forgotten for good");
    }
    scenario.nodes.partitioned.clear();
    scenario.converge_to(&[1, 2, 3]);
    assert_eq!(scenario.nodes.loops[leader].role(GROUP).expect("here").term, term, "it leads on");
    scenario.check();
}

/// The old members committed the change and the record was written, but the commit index was not. The new members must
/// not have to commit it again, because one of them may be waiting for a snapshot of this very state.
#[test]
fn a_membership_change_stays_committed_after_a_crash() {
    let log = Arc::new(MemoryLog::default());
    let record = GroupRecord {
        truncated_index: 2,
        truncated_term: 1,
        members: Members::voting(vec![1, 3]),
        members_index: 3,
        ..Default::default()
    };
    let write = GroupWrite {
        record: Some(record),
        hard_state: Some(HardState { term: 1, vote: 1, commit: 2, ..Default::default() }),
        entries: vec![Entry { index: 3, term: 1, ..Default::default() }],
        ..Default::default()
    };
    log.write(&[(GROUP, write)]).expect("write");
    let mut raft = RaftLoop::new(1, log.clone(), Timing::default()).expect("new");
    raft.open(GROUP, GroupRecord::default(), 2).expect("open");
    let committed = raft.ready_batch(BootTime(0)).committed;
    assert_eq!(committed.iter().flat_map(|(_, entries)| entries).map(|entry| entry.index).collect::<Vec<_>>(), [3]);
}

#[test]
fn a_group_moves_to_a_disjoint_set_of_nodes() {
    let mut scenario = Scenario::new(6);
    scenario.converge_to(&[1, 2, 3]);
    scenario.set_target_members(&[4, 5, 6]);
    scenario.converge_to(&[4, 5, 6]);
    scenario.check();
}

/// A group created by a split starts from a state. A member that lacks the state votes for one that has it, does not
/// become leader, and receives a snapshot.
#[test]
fn members_without_the_initial_state_vote_but_do_not_lead() {
    for with_state in 0..3 {
        let mut scenario = Scenario::new(3);
        let all = vec![1, 2, 3];
        for (at, raft) in scenario.nodes.loops.iter_mut().enumerate() {
            let log = Arc::new(MemoryLog::default());
            let timing = Timing { seed: 9, ..Timing::default() };
            *raft = RaftLoop::new(at as u64 + 1, log, timing).expect("new").with_limits(LIMITS);
            let (members, applied) = match at == with_state {
                true => (Members::voting(all.clone()), 10),
                false => (Members { learners: all.clone(), ..Members::default() }, 0),
            };
            let record =
                GroupRecord { truncated_index: applied, truncated_term: applied.min(1), members, ..Default::default() };
            raft.open(GROUP, record, applied).expect("open");
            scenario.nodes.through[at] = applied;
        }
        while scenario.leader().is_none() {
            scenario.tick();
            assert!(scenario.now < 600, "no leader");
        }
        assert_eq!(scenario.leader(), Some(with_state));
        scenario.converge_to(&all);
        scenario.check();
    }
}

/// Under random membership changes, restarts and partitions, no entry is lost or diverges, and the group converges on
/// the last target.
#[test]
fn members_change_under_faults() {
    for seed in 0..galoo_harness::tier::pick(20_u64, 100) {
        let mut scenario = Scenario::new(5);
        let mut state = seed;
        let mut random = |end: u64| crate::raft_loop::splitmix64(&mut state) % end;
        for _ in 0..400 {
            let some = usize::try_from(random(5)).expect("small");
            match random(60) {
                0..3 => {
                    let mut wanted: Vec<u64> = (1..=5).filter(|_| random(2) == 0).collect();
                    wanted.truncate(4);
                    if wanted.len() >= 2 {
                        scenario.set_target_members(&wanted);
                    }
                }
                3 => scenario.restart(some),
                4 => drop(scenario.nodes.partitioned.insert(some as u64 + 1)),
                5..9 => scenario.nodes.partitioned.clear(),
                _ => {}
            }
            scenario.tick();
            // Removed nodes rejoin. A stale leader does not know which nodes were removed.
            if let Some(leader) = scenario.leader().filter(|leader| scenario.knows_last_members(*leader)) {
                let members = scenario.nodes.loops[leader].members(GROUP).expect("here").clone();
                let is_gone = |node: &u64| {
                    let own = scenario.nodes.loops[*node as usize - 1].members(GROUP).expect("here");
                    members.outgoing.is_empty() && !members.contains(*node) && !own.voters.is_empty()
                };
                let gone: Vec<u64> = (1..=5).filter(is_gone).collect();
                for node in gone {
                    scenario.join_again(usize::try_from(node - 1).expect("small"));
                }
            }
        }
        scenario.check();
        scenario.nodes.partitioned.clear();
        scenario.set_target_members(&[1, 2, 3]);
        scenario.converge_to(&[1, 2, 3]);
        scenario.check();
    }
}
