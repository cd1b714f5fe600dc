mod eligibility;
mod hibernation;
mod holds;
mod leases;
mod lost_log;
mod members;
mod snapshots;

use super::*;
use crate::log_store::memory::MemoryLog;

const GROUP: GroupId = GroupId(1);
/// Low lag limits, so that a follower needs a snapshot after a short absence.
const LIMITS: Limits = Limits {
    lag_entries_max: 10,
    lag_bytes_max: 1 << 20,
    idle_ticks_max: 15,
    offer_ticks_max: 100,
    resend_ticks: 5,
    hibernate_ticks: 50,
};

/// An in-process cluster whose messages the test delivers itself.
struct TestCluster {
    loops: Vec<RaftLoop>,
    applied: Vec<Vec<(u64, Vec<u8>)>>,
    /// Each node's applied index, including entries without commands.
    through: Vec<u64>,
    reads: Vec<(usize, Read)>,
    reads_lost: Vec<Ticket>,
    lost: Vec<Ticket>,
    /// The tickets of the committed entries.
    acknowledged: Vec<Ticket>,
    partitioned: BTreeSet<u64>,
    events: SnapshotEvents,
    /// The time on all nodes' clocks.
    now: BootTime,
    /// The group of each message sent, except for those from partitioned nodes.
    sent: Vec<GroupId>,
}

/// The duration of a tick.
const TICK_MS: u64 = 100;

/// The snapshot effects reported so far, each with the position of its node.
#[derive(Default)]
struct SnapshotEvents {
    wanted: Vec<(usize, u64)>,
    released: Vec<(usize, SnapshotOffer)>,
    fetch: Vec<(usize, SnapshotFetch)>,
    installed: Vec<(usize, u64, u64)>,
    discarded: Vec<(usize, u64)>,
    unknown: Vec<Ticket>,
}

impl SnapshotEvents {
    fn take(&mut self, at: usize, effects: &mut Effects) {
        self.wanted.extend(effects.snapshots_wanted.drain(..).map(|(_, to)| (at, to)));
        self.released.extend(effects.released.drain(..).map(|(_, offer)| (at, offer)));
        self.fetch.extend(effects.fetch.drain(..).map(|(_, fetch)| (at, fetch)));
        self.installed.extend(effects.installed.drain(..).map(|(_, keyspace, index)| (at, keyspace, index)));
        self.discarded.extend(effects.discarded.drain(..).map(|(_, keyspace)| (at, keyspace)));
        self.unknown.append(&mut effects.unknown);
    }
}

impl TestCluster {
    fn new(count: u64) -> Self {
        Self::with_limits(count, Limits::default())
    }

    fn with_limits(count: u64, limits: Limits) -> Self {
        let voters: Vec<u64> = (1..=count).collect();
        let open = |node: &u64| {
            let log = Arc::new(MemoryLog::default());
            let raft = RaftLoop::new(*node, log, Timing { seed: 7, ..Timing::default() }).expect("new");
            let mut raft = raft.with_limits(limits);
            let record = GroupRecord { members: Members::voting(voters.clone()), ..Default::default() };
            raft.open(GROUP, record, 0).expect("open");
            raft
        };
        let loops: Vec<_> = voters.iter().map(open).collect();
        let applied = vec![Vec::new(); loops.len()];
        let through = vec![0; loops.len()];
        let (reads, reads_lost, lost, acknowledged, partitioned, events, now, sent) = Default::default();
        Self { loops, applied, through, reads, reads_lost, lost, acknowledged, partitioned, events, now, sent }
    }

    /// Starts a ready batch on one node.
    fn ready_batch(&mut self, at: usize) -> ReadyBatch {
        self.loops[at].ready_batch(self.now)
    }

    fn tick(&mut self) {
        self.now.0 += TICK_MS;
        self.loops.iter_mut().for_each(RaftLoop::tick);
    }

    /// Runs ready batches and delivers messages until no work is left.
    fn run_until_idle(&mut self) {
        loop {
            let mut messages = Vec::new();
            let mut moved = false;
            for (at, raft) in self.loops.iter_mut().enumerate() {
                let ready_batch = raft.ready_batch(self.now);
                moved |= !ready_batch.writes.is_empty();
                self.reads.extend(ready_batch.reads.into_iter().map(|read| (at, read)));
                messages.extend(ready_batch.messages);
                raft.log.write(&ready_batch.writes).expect("write");
                let mut effects = raft.written();
                self.events.take(at, &mut effects);
                messages.extend(effects.messages);
                self.lost.extend(effects.lost);
                self.reads_lost.extend(effects.reads_lost);
                for (group, entries) in ready_batch.committed.into_iter().chain(effects.committed) {
                    self.through[at] = entries.last().map_or(0, |entry| entry.index);
                    raft.applied(group, self.through[at]);
                    for entry in entries {
                        self.acknowledged.extend(&entry.tickets);
                        let commands = crate::entry::commands(&entry.data).expect("an entry");
                        self.applied[at].extend(commands.into_iter().map(|command| (entry.index, command.to_vec())));
                    }
                }
            }
            let is_there = |(_, message): &&(GroupId, Message)| !self.partitioned.contains(&message.from);
            self.sent.extend(messages.iter().filter(is_there).map(|(group, _)| *group));
            for (group, message) in messages {
                if !self.partitioned.contains(&message.from) && !self.partitioned.contains(&message.to) {
                    let to = usize::try_from(message.to - 1).expect("small");
                    self.loops[to].step(group, message).expect("step");
                    moved = true;
                }
            }
            if !moved {
                return;
            }
        }
    }

    /// Starts a read on a node. Returns its read authority if the same ready batch confirms it.
    fn start_read(&mut self, at: usize) -> Option<ReadAuthority> {
        let published = self.loops[at].leases().read_index(GROUP, self.now);
        self.loops[at].read(GROUP, Ticket(77)).expect("it believes that it leads");
        let ready_batch = self.ready_batch(at);
        self.loops[at].log.write(&ready_batch.writes).expect("write");
        self.loops[at].written();
        let leased = ready_batch.reads.first().filter(|read| read.grant == ReadAuthority::Lease).map(|read| read.index);
        assert!(
            published.is_none() || published == leased,
            "the published index is {published:?}, but the loop has {leased:?}"
        );
        ready_batch.reads.first().map(|read| read.grant)
    }

    fn leader(&mut self) -> usize {
        for _ in 0..200 {
            let leads = |raft: &RaftLoop| {
                !self.partitioned.contains(&raft.node) && raft.role(GROUP).is_some_and(|role| role.leads)
            };
            if let Some(leader) = self.loops.iter().position(leads) {
                return leader;
            }
            self.tick();
            self.run_until_idle();
        }
        panic!("no leader after 200 ticks");
    }
}

#[test]
fn a_sole_voter_leads_at_once_and_serves_reads() {
    let mut nodes = TestCluster::new(1);
    nodes.run_until_idle();
    assert!(nodes.loops[0].role(GROUP).expect("here").leads);
    nodes.loops[0].propose(GROUP, Ticket(1), b"a").expect("proposed");
    nodes.run_until_idle();
    assert_eq!(nodes.applied[0], vec![(2, b"a".to_vec())]);
    nodes.loops[0].read(GROUP, Ticket(2)).expect("read");
    nodes.run_until_idle();
    assert_eq!(nodes.reads, vec![(0, Read { group: GROUP, ticket: Ticket(2), index: 2, grant: ReadAuthority::Lease })]);
}

#[test]
fn a_new_group_elects_a_leader_once_a_majority_has_created_it() {
    let mut nodes = TestCluster::new(3);
    let new = GroupId(2);
    let record = GroupRecord { members: Members::voting(vec![1, 2, 3]), ..Default::default() };
    nodes.loops[0].open(new, record.clone(), 0).expect("open");
    nodes.loops[0].campaign(new);
    nodes.run_until_idle();
    assert!(!nodes.loops[0].role(new).expect("here").leads);
    nodes.loops[1].open(new, record, 0).expect("open");
    nodes.run_until_idle();
    assert!(nodes.loops[0].role(new).expect("here").leads, "no tick has passed");
}

#[test]
fn a_partitioned_leader_commits_nothing_and_loses_its_proposal_after_healing() {
    let mut nodes = TestCluster::new(3);
    let old = nodes.leader();
    nodes.loops[old].propose(GROUP, Ticket(1), b"kept").expect("proposed");
    nodes.run_until_idle();
    nodes.partitioned.insert(old as u64 + 1);
    nodes.loops[old].propose(GROUP, Ticket(2), b"lost").expect("proposed");
    nodes.run_until_idle();
    let new = nodes.leader();
    assert_ne!(new, old);
    nodes.loops[new].propose(GROUP, Ticket(3), b"new").expect("proposed");
    nodes.run_until_idle();
    nodes.partitioned.clear();
    for _ in 0..5 {
        nodes.tick();
        nodes.run_until_idle();
    }
    let words = |at: usize| nodes.applied[at].iter().map(|(_, data)| data.clone()).collect::<Vec<_>>();
    assert_eq!(words(old), vec![b"kept".to_vec(), b"new".to_vec()]);
    assert_eq!(words(old), words(new));
    assert_eq!(nodes.lost, vec![Ticket(2)]);
}

/// A caller retries a lost proposal, so reporting an applied one as lost would apply its command twice.
#[test]
fn a_reelected_leader_acknowledges_a_proposal_below_those_of_its_earlier_term() {
    let mut nodes = TestCluster::new(3);
    let old = nodes.leader();
    nodes.partitioned.insert(old as u64 + 1);
    for ticket in 1..=5 {
        nodes.loops[old].propose(GROUP, Ticket(ticket), b"lost").expect("proposed");
        nodes.run_until_idle();
    }
    let new = nodes.leader();
    nodes.partitioned.clear();
    for _ in 0..5 {
        nodes.tick();
        nodes.run_until_idle();
    }
    nodes.loops[new].transfer_leader(GROUP, old as u64 + 1);
    nodes.run_until_idle();
    assert_eq!(nodes.leader(), old);

    // The first entries of the two later terms have replaced two proposals. These replace the other three.
    for ticket in 6..=9 {
        nodes.loops[old].propose(GROUP, Ticket(ticket), b"kept").expect("proposed");
        nodes.run_until_idle();
    }
    assert_eq!(nodes.applied[old].len(), 4);
    assert_eq!(nodes.lost, (1..=5).map(Ticket).collect::<Vec<_>>());
    assert_eq!(nodes.acknowledged, (6..=9).map(Ticket).collect::<Vec<_>>());
}

#[test]
fn the_commit_index_is_broadcast_once_per_tick() {
    let mut nodes = TestCluster::new(3);
    let leader = nodes.leader();
    let follower = (leader + 1) % 3;
    // Run twice, an odd number of ticks apart, because a heartbeat also carries the commit index every other tick.
    for round in 1..=2 {
        for _ in 0..round {
            nodes.tick();
            nodes.run_until_idle();
        }
        let mut seen = Vec::new();
        for offset in 0..3 {
            nodes.loops[leader].propose(GROUP, Ticket(10 * round + offset), b"word").expect("proposed");
            nodes.run_until_idle();
            seen.push((nodes.applied[leader].len(), nodes.applied[follower].len()));
        }
        let before = nodes.applied[leader].len() - 3;
        // The first commit is broadcast at once, the second rides on the next append, and the third is still pending.
        assert_eq!(seen, [(before + 1, before + 1), (before + 2, before + 1), (before + 3, before + 2)]);
        nodes.tick();
        nodes.run_until_idle();
        assert_eq!(nodes.applied[follower], nodes.applied[leader], "round {round}");
    }
}

#[test]
fn a_follower_read_gets_the_commit_index_within_the_tick() {
    let mut nodes = TestCluster::new(3);
    let leader = nodes.leader();
    let follower = (leader + 1) % 3;
    for ticket in 1..=3 {
        nodes.loops[leader].propose(GROUP, Ticket(ticket), b"word").expect("proposed");
        nodes.run_until_idle();
    }
    assert_ne!(nodes.applied[follower], nodes.applied[leader]);
    nodes.loops[leader].announce_commit(GROUP);
    nodes.run_until_idle();
    assert_eq!(nodes.applied[follower], nodes.applied[leader]);
    nodes.loops[leader].announce_commit(GROUP);
    assert!(nodes.ready_batch(leader).messages.is_empty(), "an index is announced once");
}

/// All reads between two ready batches share one read index round.
#[test]
fn reads_of_one_ready_batch_share_a_read_index_round() {
    let mut nodes = TestCluster::new(3);
    let leader = nodes.leader();
    nodes.run_until_idle();
    for ticket in 1..=50 {
        nodes.loops[leader].read(GROUP, Ticket(ticket)).expect("a leader");
    }
    let ready_batch = nodes.ready_batch(leader);
    assert_eq!(ready_batch.messages.len(), 2, "one to each follower: {:?}", ready_batch.messages);
    nodes.loops[leader].log.write(&ready_batch.writes).expect("write");
    nodes.loops[leader].written();
    for (group, message) in ready_batch.messages {
        nodes.loops[usize::try_from(message.to - 1).expect("small")].step(group, message).expect("step");
    }
    nodes.run_until_idle();
    let tickets: Vec<_> = nodes.reads.iter().map(|(_, read)| read.ticket.0).collect();
    assert_eq!(tickets, (1..=50).collect::<Vec<_>>());
    // The responses also granted a lease. Let it expire.
    nodes.now.0 += 10 * TICK_MS;
    // A read without a quorum is reported as lost once the leader notices that it is partitioned.
    nodes.partitioned.insert(leader as u64 + 1);
    nodes.loops[leader].read(GROUP, Ticket(51)).expect("it still leads");
    for _ in 0..30 {
        nodes.tick();
        nodes.run_until_idle();
    }
    assert_eq!(nodes.reads_lost, [Ticket(51)]);
}

#[test]
fn a_destroyed_group_cannot_be_reopened() {
    let mut nodes = TestCluster::new(1);
    nodes.run_until_idle();
    nodes.loops[0].propose(GROUP, Ticket(9), b"waits").expect("proposed");
    assert_eq!(nodes.loops[0].destroy(GROUP).expect("destroyed"), [Ticket(9)]);
    let again = GroupRecord { members: Members::voting(vec![1]), ..Default::default() };
    assert!(matches!(nodes.loops[0].open(GROUP, again, 0), Err(Error::Destroyed(GROUP))));
}

#[test]
fn a_log_that_ends_before_the_applied_index_is_corrupt() {
    let log = Arc::new(MemoryLog::default());
    let mut raft = RaftLoop::new(1, log, Timing::default()).expect("new");
    let record = GroupRecord { members: Members::voting(vec![1]), ..Default::default() };
    assert!(matches!(raft.open(GROUP, record, 5), Err(Error::Corrupt { .. })));
}

#[test]
fn a_truncated_log_reopens_after_the_truncated_index() {
    let log = Arc::new(MemoryLog::default());
    let record = GroupRecord { members: Members::voting(vec![1]), ..Default::default() };
    let mut raft = RaftLoop::new(1, log.clone(), Timing::default()).expect("new");
    raft.open(GROUP, record.clone(), 0).expect("open");
    let run = |raft: &mut RaftLoop| loop {
        let ready_batch = raft.ready_batch(BootTime(0));
        if ready_batch.writes.is_empty() {
            break;
        }
        log.write(&ready_batch.writes).expect("write");
        for (group, entries) in ready_batch.committed.into_iter().chain(raft.written().committed) {
            raft.applied(group, entries.last().map_or(0, |entry| entry.index));
        }
    };
    run(&mut raft);
    for i in 0..10 {
        raft.propose(GROUP, Ticket(i), &[1]).expect("proposed");
        run(&mut raft);
    }
    raft.truncate_log(GROUP, 8, 1).expect("truncates");
    run(&mut raft);
    assert_eq!(log.bounds(GROUP).expect("bounds"), Some((9, 11)));
    let mut raft = RaftLoop::new(1, log.clone(), Timing::default()).expect("new");
    assert!(matches!(raft.open(GROUP, record.clone(), 7), Err(Error::Corrupt { .. })), "entry 8 is gone");
    raft.open(GROUP, record, 8).expect("open");
    run(&mut raft);
    assert!(raft.role(GROUP).expect("here").leads);
}
