//! Tests of replicas that must not lead.

use super::*;

const HIBERNATING_LIMITS: Limits = Limits { hibernate_ticks: 3, ..LIMITS };

/// Makes a node's replica ineligible.
type Restriction = fn(&mut RaftLoop);

const RESTRICTIONS: [Restriction; 2] = [|raft| raft.apply_failed(GROUP), |raft| raft.set_may_lead(false)];

/// Returns a group with one applied command, and its leader. With [`HIBERNATING_LIMITS`], the group hibernates.
fn group(count: u64, limits: Limits) -> (TestCluster, usize) {
    let mut nodes = TestCluster::with_limits(count, limits);
    let leader = nodes.leader();
    nodes.loops[leader].propose(GROUP, Ticket(0), b"first").expect("proposed");
    advance(&mut nodes, 20);
    (nodes, leader)
}

fn advance(nodes: &mut TestCluster, ticks: usize) {
    for _ in 0..ticks {
        nodes.tick();
        nodes.run_until_idle();
    }
}

fn leading(nodes: &TestCluster) -> Vec<usize> {
    (0..nodes.loops.len()).filter(|at| nodes.loops[*at].role(GROUP).is_some_and(|role| role.leads)).collect()
}

#[test]
fn an_ineligible_leader_hands_over_without_an_election_timeout() {
    for restrict in RESTRICTIONS {
        for limits in [LIMITS, HIBERNATING_LIMITS] {
            let (mut nodes, old) = group(3, limits);
            restrict(&mut nodes.loops[old]);
            assert_eq!(nodes.loops[old].propose(GROUP, Ticket(1), b"no"), Err(Rejection::NotLeader { leader: 0 }));
            assert_eq!(nodes.loops[old].read(GROUP, Ticket(2)), Err(Rejection::NotLeader { leader: 0 }));
            nodes.run_until_idle();
            assert_eq!(nodes.loops[old].leases().read_index(GROUP, nodes.now), None);
            let [new] = leading(&nodes)[..] else { panic!("expected exactly one leader") };
            assert_ne!(new, old);
            let redirected = nodes.loops[old].propose(GROUP, Ticket(3), b"no");
            assert_eq!(redirected, Err(Rejection::NotLeader { leader: new as u64 + 1 }));
        }
    }
}

#[test]
fn requests_that_were_queued_fail_definitely() {
    let (mut nodes, old) = group(3, LIMITS);
    nodes.loops[old].propose(GROUP, Ticket(1), b"queued").expect("proposed");
    nodes.loops[old].read(GROUP, Ticket(2)).expect("a leader");
    nodes.loops[old].apply_failed(GROUP);
    nodes.run_until_idle();
    assert_eq!((nodes.lost, nodes.reads_lost), (vec![Ticket(1)], vec![Ticket(2)]));
}

#[test]
fn an_ineligible_follower_votes_and_replicates_but_does_not_lead() {
    for restrict in RESTRICTIONS {
        for limits in [LIMITS, HIBERNATING_LIMITS] {
            let (mut nodes, old) = group(3, limits);
            let ineligible = (old + 1) % 3;
            let other = (old + 2) % 3;
            restrict(&mut nodes.loops[ineligible]);
            nodes.loops[old].transfer_leader(GROUP, ineligible as u64 + 1);
            advance(&mut nodes, 30);
            assert_eq!(leading(&nodes), [old]);
            nodes.partitioned.insert(old as u64 + 1);
            nodes.loops[ineligible].campaign(GROUP);
            assert_eq!(nodes.leader(), other);
            nodes.loops[other].propose(GROUP, Ticket(1), b"second").expect("proposed");
            nodes.run_until_idle();
            assert_eq!(nodes.applied[other].len(), 2, "the ineligible follower completes the quorum");
        }
    }
}

#[test]
fn a_handover_skips_voters_that_are_ineligible() {
    for skipped in [1, 2] {
        let (mut nodes, old) = group(3, LIMITS);
        nodes.loops[(old + skipped) % 3].set_may_lead(false);
        nodes.loops[old].apply_failed(GROUP);
        advance(&mut nodes, 5);
        assert_eq!(leading(&nodes), [(old + 3 - skipped) % 3]);
    }
}

#[test]
fn a_leader_that_is_being_removed_skips_an_ineligible_transferee() {
    for skipped in [1, 2] {
        let (mut nodes, old) = group(3, LIMITS);
        nodes.loops[(old + skipped) % 3].set_may_lead(false);
        let term = nodes.loops[old].role(GROUP).expect("here").term;
        let others = (1..=3).filter(|node| *node != old as u64 + 1).collect();
        nodes.loops[old].set_target_members(GROUP, term, &Members::voting(others));
        advance(&mut nodes, 25);
        assert_eq!(leading(&nodes), [(old + 3 - skipped) % 3]);
    }
}

/// The followers miss the whole handover, and the old leader's node stays live, so nothing else wakes them.
#[test]
fn followers_that_hibernate_through_a_handover_are_woken() {
    let (mut nodes, old) = group(3, HIBERNATING_LIMITS);
    nodes.loops[old].apply_failed(GROUP);
    for _ in 0..21 {
        nodes.tick();
        for at in 0..3 {
            let ready_batch = nodes.ready_batch(at);
            nodes.loops[at].log.write(&ready_batch.writes).expect("write");
            nodes.loops[at].written();
            for (group, message) in ready_batch.messages.into_iter().filter(|(group, _)| *group == GroupId::NODES) {
                nodes.loops[usize::try_from(message.to - 1).expect("small")].step(group, message).expect("step");
            }
        }
    }
    assert_eq!(leading(&nodes), [0; 0]);
    assert_ne!(nodes.leader(), old);
}

#[test]
fn a_group_has_no_leader_while_all_its_nodes_are_barred() {
    let (mut nodes, old) = group(3, HIBERNATING_LIMITS);
    nodes.loops.iter_mut().for_each(|raft| raft.set_may_lead(false));
    advance(&mut nodes, 100);
    assert_eq!(leading(&nodes), [0; 0]);
    nodes.loops[(old + 1) % 3].set_may_lead(true);
    assert_eq!(nodes.leader(), (old + 1) % 3);
}

#[test]
fn requests_are_not_redirected_once_all_replicas_have_failed() {
    let (mut nodes, _) = group(3, LIMITS);
    nodes.loops.iter_mut().for_each(|raft| raft.apply_failed(GROUP));
    advance(&mut nodes, 85);
    for raft in &mut nodes.loops {
        assert_eq!(raft.propose(GROUP, Ticket(1), b"no"), Err(Rejection::ApplyFailed));
        assert_eq!(raft.read(GROUP, Ticket(2)), Err(Rejection::ApplyFailed));
    }
}

#[test]
fn a_sole_voter_leads_while_barred_but_not_after_a_failure() {
    let (mut nodes, _) = group(1, HIBERNATING_LIMITS);
    nodes.loops[0].set_may_lead(false);
    nodes.loops[0].propose(GROUP, Ticket(1), b"second").expect("proposed");
    advance(&mut nodes, 50);
    assert_eq!((leading(&nodes), nodes.applied[0].len()), (vec![0], 2));
    nodes.loops[0].apply_failed(GROUP);
    assert_eq!(nodes.loops[0].propose(GROUP, Ticket(2), b"no"), Err(Rejection::ApplyFailed));
    advance(&mut nodes, 50);
    assert_eq!(leading(&nodes), [0; 0]);
    assert_eq!(nodes.loops[0].leases().read_index(GROUP, nodes.now), None);
}

/// The only eligible voter cannot be elected, because it lacks a committed entry.
#[test]
fn an_ineligible_replica_passes_its_newer_log_to_the_next_leader() {
    for restrict in RESTRICTIONS {
        let (mut nodes, old) = group(3, LIMITS);
        let ineligible = (old + 1) % 3;
        let lagging = (old + 2) % 3;
        nodes.partitioned.insert(lagging as u64 + 1);
        nodes.loops[old].propose(GROUP, Ticket(1), b"second").expect("proposed");
        advance(&mut nodes, 2);
        restrict(&mut nodes.loops[ineligible]);
        nodes.partitioned = [old as u64 + 1].into();
        advance(&mut nodes, 100);
        assert_eq!(nodes.leader(), lagging);
        assert_eq!(nodes.applied[lagging].len(), 2);
    }
}
