use std::collections::{BTreeSet, HashMap};

use ResponseError::*;
use proptest::prelude::*;

use super::*;
use crate::groups::{
    format::Protocol,
    limits::{INITIAL_DELAY_MS, MEMBERS_MAX, PROFILES_BYTES_MAX},
};

const SESSION_MS: u64 = 10_000;
const REBALANCE_MS: u64 = 25_000;

/// A group whose waiters are member ids, with its clock, its stored roster and its uncollected responses.
struct Group {
    state: Membership<String, String>,
    now: u64,
    stored: Roster,
    joins: HashMap<String, Result<Joined, ResponseError>>,
    syncs: HashMap<String, Result<Bytes, ResponseError>>,
}

/// Returns a first request that subscribes to the topic `t`.
fn first(id: &str) -> Join {
    let profile = Profile {
        id: id.to_owned(),
        session_timeout_ms: SESSION_MS as u32,
        rebalance_timeout_ms: REBALANCE_MS as u32,
        protocols: vec![Protocol { name: "range".into(), metadata: Bytes::from_static(b"\0\0\0\0\0\x01\0\x01t") }],
        ..Profile::default()
    };
    Join { profile, is_id_new: true, can_repeat_with_id: false, protocol_type: "consumer".into() }
}

fn again(id: &str) -> Join {
    Join { is_id_new: false, ..first(id) }
}

fn with_instance(mut join: Join, instance: &str) -> Join {
    (join.profile.instance, join.can_repeat_with_id) = (Some(instance.to_owned()), true);
    join
}

fn with_metadata(mut join: Join, metadata: &[u8]) -> Join {
    join.profile.protocols[0].metadata = Bytes::copy_from_slice(metadata);
    join
}

fn from(member: &str, generation: i32) -> Identity {
    Identity { member: member.to_owned(), instance: None, generation }
}

impl Group {
    fn new() -> Self {
        let state = Membership::new(Roster::default(), 0);
        Self { state, now: 0, stored: Roster::default(), joins: HashMap::new(), syncs: HashMap::new() }
    }

    /// Returns a group in generation 1, led by the first member.
    fn stable(joins: &[Join]) -> Self {
        let mut group = Self::new();
        joins.iter().for_each(|join| group.join(join.clone()));
        group.wait(INITIAL_DELAY_MS);
        joins.iter().for_each(|join| group.sync(&join.profile.id, 1));
        assert_eq!(group.phase(), "Stable");
        group.joins.clear();
        group.syncs.clear();
        group
    }

    fn collect(&mut self) {
        self.stored = self.state.take_roster().unwrap_or_else(|| self.stored.clone());
        let Responses { joins, syncs } = self.state.take_responses();
        self.joins.extend(joins);
        self.syncs.extend(syncs);
    }

    fn join(&mut self, join: Join) {
        let id = join.profile.id.clone();
        self.state.join(self.now, join, usize::MAX, id);
        self.collect();
    }

    /// Assigns each member its own id.
    fn sync(&mut self, id: &str, generation: i32) {
        let assignments = self.state.profiles().map(|member| (member.id.clone(), member.id.clone().into())).collect();
        self.state.sync(self.now, &from(id, generation), assignments, usize::MAX, id.to_owned());
        self.collect();
    }

    fn wait(&mut self, ms: u64) {
        self.now += ms;
        self.state.tick(self.now);
        self.collect();
    }

    fn heartbeat(&mut self, id: &str, generation: i32) -> Result<(), ResponseError> {
        self.state.heartbeat(self.now, &from(id, generation))
    }

    fn leave(&mut self, id: &str, instance: Option<&str>) -> Result<(), ResponseError> {
        let result = self.state.leave(self.now, id, instance);
        self.collect();
        result
    }

    fn fail_over(&mut self) {
        self.state = Membership::new(self.stored.clone(), self.now);
    }

    fn phase(&self) -> &'static str {
        self.state.describe().state
    }

    /// Returns the generation, the leader and the number of members in a member's response.
    fn joined(&mut self, id: &str) -> (i32, String, usize) {
        let joined = self.joins.remove(id).expect("a response").expect("a success");
        (joined.generation, joined.leader, joined.members.len())
    }
}

#[test]
fn members_that_start_together_share_the_first_generation() {
    let mut group = Group::new();
    group.join(first("b"));
    group.wait(INITIAL_DELAY_MS - 1);
    group.join(first("a"));
    group.wait(INITIAL_DELAY_MS - 1);
    assert_eq!((group.phase(), group.joins.len()), ("PreparingRebalance", 0));
    group.wait(1);
    assert_eq!((group.joined("b"), group.joined("a")), ((1, "b".into(), 2), (1, "b".into(), 0)));
    group.sync("a", 1);
    assert_eq!((group.phase(), group.syncs.len()), ("CompletingRebalance", 0));
    group.sync("b", 1);
    assert_eq!((&group.syncs["a"], &group.syncs["b"]), (&Ok("a".into()), &Ok("b".into())));
    assert!(group.stored.is_stable);
}

#[test]
fn an_unused_member_id_delays_a_rebalance_only_until_it_expires() {
    let mut group = Group::new();
    for id in ["a", "b"] {
        group.join(Join { can_repeat_with_id: true, ..first(id) });
        assert_eq!(group.joins.remove(id), Some(Err(MemberIdRequired)));
    }
    assert_eq!(group.phase(), "Empty");
    group.join(again("a"));
    group.wait(SESSION_MS - 1);
    assert!(group.joins.is_empty());
    group.wait(1);
    assert_eq!(group.joined("a"), (1, "a".into(), 1));
    group.join(again("b"));
    assert_eq!(group.joins["b"], Err(UnknownMemberId));
}

#[test]
fn each_phase_responds_to_heartbeats_and_commits_as_kafka_does() {
    let mut group = Group::stable(&[first("a")]);
    let check = |group: &mut Group, member, generation, heartbeat, commit| {
        let found = (group.heartbeat(member, generation), group.state.check_commit(0, &from(member, generation)));
        assert_eq!(found, (heartbeat, commit), "{member:?} in generation {generation}, {}", group.phase());
    };
    check(&mut group, "a", 1, Ok(()), Ok(()));
    check(&mut group, "a", 0, Err(IllegalGeneration), Err(IllegalGeneration));
    check(&mut group, "x", 1, Err(UnknownMemberId), Err(UnknownMemberId));
    check(&mut group, "", -1, Err(UnknownMemberId), Err(UnknownMemberId));
    group.join(first("b"));
    check(&mut group, "a", 1, Err(RebalanceInProgress), Ok(()));
    group.join(again("a"));
    check(&mut group, "a", 1, Err(IllegalGeneration), Err(IllegalGeneration));
    check(&mut group, "a", 2, Ok(()), Err(RebalanceInProgress));
    assert_eq!((group.leave("a", None), group.leave("b", None)), (Ok(()), Ok(())));
    assert_eq!((group.phase(), group.stored.generation), ("Empty", 3));
    check(&mut group, "a", 3, Err(UnknownMemberId), Err(UnknownMemberId));
    check(&mut group, "", -1, Err(UnknownMemberId), Ok(()));
}

#[test]
fn a_silent_member_expires_and_a_waiting_one_does_not() {
    let mut group = Group::stable(&[first("a"), first("b")]);
    group.wait(SESSION_MS - 1);
    assert_eq!(group.heartbeat("b", 1), Ok(()));
    group.wait(1);
    assert_eq!((group.heartbeat("a", 1), group.heartbeat("b", 1)), (Err(UnknownMemberId), Err(RebalanceInProgress)));

    // `b` keeps its session but never rejoins.
    group.join(first("c"));
    for _ in 0..5 {
        assert_eq!((group.heartbeat("b", 1), group.joins.len()), (Err(RebalanceInProgress), 0));
        group.wait(REBALANCE_MS / 5);
    }
    assert_eq!(group.joined("c"), (2, "c".into(), 1));
}

#[test]
fn a_leader_that_never_syncs_is_removed() {
    let mut group = Group::new();
    group.join(first("a"));
    group.join(first("b"));
    group.wait(INITIAL_DELAY_MS);
    group.sync("b", 1);
    for _ in 0..5 {
        assert_eq!(group.heartbeat("a", 1), Ok(()));
        group.wait(REBALANCE_MS / 5);
    }
    assert_eq!((group.heartbeat("a", 1), &group.syncs["b"]), (Err(UnknownMemberId), &Err(RebalanceInProgress)));
}

#[test]
fn a_join_during_the_wait_for_assignments_restarts_the_rebalance() {
    let mut group = Group::stable(&[first("a"), first("b")]);
    group.join(again("a"));
    group.join(again("b"));
    group.sync("b", 2);
    group.join(first("c"));
    group.sync("a", 2);
    assert_eq!((&group.syncs["a"], &group.syncs["b"]), (&Err(RebalanceInProgress), &Err(RebalanceInProgress)));
    group.join(again("a"));
    group.join(again("b"));
    assert_eq!(group.joined("a"), (3, "a".into(), 3));
}

#[test]
fn a_follower_starts_a_rebalance_only_with_new_metadata() {
    let mut group = Group::stable(&[first("a"), first("b")]);
    group.join(again("b"));
    assert_eq!((group.joined("b"), group.phase()), ((1, "a".into(), 0), "Stable"));
    // A cooperative consumer rejoins like this after it has given up partitions.
    group.join(with_metadata(again("b"), b"\0\0\0\0\0\x01\0\x01t owns less"));
    assert_eq!(group.phase(), "PreparingRebalance");
}

#[test]
fn a_restarted_static_member_keeps_its_assignment_and_fences_its_predecessor() {
    let mut group = Group::stable(&[with_instance(first("a"), "i"), first("b")]);
    group.join(with_instance(with_metadata(first("a2"), b"\0\0\0\0\0\x01\0\x01t owns none"), "i"));
    assert_eq!(group.joined("a2"), (1, "a".into(), 0));
    group.fail_over();
    group.sync("a2", 1);
    assert_eq!((&group.syncs["a2"], group.phase()), (&Ok("a".into()), "Stable"));

    let old = Identity { instance: Some("i".into()), ..from("a", 1) };
    assert_eq!(group.state.heartbeat(0, &old), Err(FencedInstanceId));
    assert_eq!(group.state.check_commit(0, &old), Err(FencedInstanceId));
    assert_eq!(group.leave("a", Some("i")), Err(FencedInstanceId));
    group.join(with_instance(again("a"), "i"));
    assert_eq!(group.joins["a"], Err(FencedInstanceId));

    group.join(with_instance(with_metadata(first("a3"), b"\0\0\0\0\0\x01\0\x01u"), "i"));
    assert_eq!(group.phase(), "PreparingRebalance", "another topic needs new assignments");
    assert_eq!((group.leave("", Some("i")), group.leave("", Some("i"))), (Ok(()), Err(UnknownMemberId)));
    assert_eq!(group.joins["a3"], Err(UnknownMemberId));
}

#[test]
fn a_static_member_outlasts_the_rebalance_timeout() {
    let mut absent = with_instance(first("a"), "i");
    absent.profile.session_timeout_ms = 100_000;
    let mut group = Group::stable(&[absent]);
    group.join(first("b"));
    group.wait(REBALANCE_MS);
    assert_eq!(group.joined("b"), (2, "b".into(), 2));
}

#[test]
fn a_failover_resumes_a_stable_group_and_repeats_an_interrupted_rebalance() {
    let mut group = Group::stable(&[first("a"), first("b")]);
    group.fail_over();
    assert_eq!(group.heartbeat("b", 1), Ok(()));
    group.leave("b", None).unwrap();
    group.join(again("a"));
    assert_eq!(group.joined("a").0, 2);
    group.fail_over();
    assert_eq!(group.heartbeat("a", 2), Err(RebalanceInProgress));
    group.join(again("a"));
    assert_eq!(group.joined("a"), (3, "a".into(), 1));
}

#[test]
fn invalid_and_excessive_requests_are_refused() {
    let changed = |change: fn(&mut Join)| {
        let mut join = first("b");
        change(&mut join);
        join
    };
    for (join, error) in [
        (changed(|join| join.profile.session_timeout_ms = 5_999), InvalidSessionTimeout),
        (changed(|join| join.profile.session_timeout_ms = 1_800_001), InvalidSessionTimeout),
        (changed(|join| join.profile.protocols.clear()), InconsistentGroupProtocol),
        (changed(|join| join.profile.protocols = vec![Protocol::default(); 17]), InconsistentGroupProtocol),
        (changed(|join| join.protocol_type.clear()), InconsistentGroupProtocol),
        (with_instance(first("b"), &"i".repeat(256)), InvalidRequest),
    ] {
        assert_eq!(join.check(), Err(error));
    }
    let mut group = Group::stable(&[first("a")]);
    for (join, error) in [
        (changed(|join| join.protocol_type = "connect".into()), InconsistentGroupProtocol),
        (changed(|join| join.profile.protocols[0].name = "sticky".into()), InconsistentGroupProtocol),
        (with_metadata(first("b"), &vec![0; PROFILES_BYTES_MAX]), GroupMaxSizeReached),
    ] {
        group.join(join);
        assert_eq!((&group.joins["b"], group.phase()), (&Err(error), "Stable"));
    }
    group.state.join(0, first("b"), 0, "b".into());
    group.collect();
    assert_eq!(group.joins["b"], Err(CoordinatorNotAvailable));

    group.join(again("a"));
    let assignments = BTreeMap::from([("a".to_owned(), vec![0; ASSIGNMENTS_BYTES_MAX + 1].into())]);
    group.state.sync(0, &from("a", 2), assignments, usize::MAX, "a".into());
    group.collect();
    assert_eq!((&group.syncs["a"], group.phase()), (&Err(MessageTooLarge), "PreparingRebalance"));

    for id in 1..=MEMBERS_MAX {
        group.join(Join { can_repeat_with_id: true, ..first(&id.to_string()) });
    }
    assert_eq!((&group.joins["999"], &group.joins["1000"]), (&Err(MemberIdRequired), &Err(GroupMaxSizeReached)));
}

#[derive(Clone, Debug)]
enum Step {
    Start { client: usize, is_static: bool, can_repeat_with_id: bool },
    Rejoin { client: usize, metadata: u8 },
    Sync { client: usize, generations_back: i32 },
    Heartbeat(usize),
    Leave(usize),
    Wait(u64),
    FailOver,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let client = || 0..4_usize;
    let step = prop_oneof![
        3 => (client(), any::<bool>(), any::<bool>())
            .prop_map(|(client, is_static, can_repeat_with_id)| Step::Start { client, is_static, can_repeat_with_id }),
        6 => (client(), 0..2_u8).prop_map(|(client, metadata)| Step::Rejoin { client, metadata }),
        8 => (client(), 0..5_i32).prop_map(|(client, back)| Step::Sync { client, generations_back: back / 4 }),
        2 => client().prop_map(Step::Heartbeat),
        1 => client().prop_map(Step::Leave),
        4 => prop_oneof![0..1_000_u64, 0..12_000_u64].prop_map(Step::Wait),
        1 => Just(Step::FailOver),
    ];
    prop::collection::vec(step, 0..120)
}

proptest! {
    #[test]
    fn any_history_keeps_the_invariants(steps in steps()) {
        let mut state = Membership::<(usize, String), (usize, String, i32)>::new(Roster::default(), 0);
        let (mut now, mut stored, mut ids) = (0, Roster::default(), vec![String::new(); 4]);
        let (mut waiting, mut assigned) = (BTreeSet::new(), HashMap::new());
        let silence = std::iter::repeat_n(Step::Wait(REBALANCE_MS), 3);
        for (number, step) in steps.into_iter().chain(silence).enumerate() {
            match step {
                Step::Start { client, is_static, can_repeat_with_id } => {
                    ids[client] = format!("m{number}");
                    let mut join = Join { can_repeat_with_id, ..first(&ids[client]) };
                    join.profile.instance = is_static.then(|| client.to_string());
                    waiting.insert(number);
                    state.join(now, join, usize::MAX, (number, ids[client].clone()));
                }
                Step::Rejoin { client, metadata } => {
                    waiting.insert(number);
                    let join = with_metadata(again(&ids[client]), &[metadata]);
                    state.join(now, join, usize::MAX, (number, ids[client].clone()));
                }
                Step::Sync { client, generations_back } => {
                    waiting.insert(number);
                    let sender = from(&ids[client], state.generation - generations_back);
                    let all = state.profiles().map(|member| (member.id.clone(), number.to_string().into())).collect();
                    state.sync(now, &sender, all, usize::MAX, (number, sender.member.clone(), sender.generation));
                }
                Step::Heartbeat(client) => state.heartbeat(now, &from(&ids[client], state.generation)).unwrap_or(()),
                Step::Leave(client) => state.leave(now, &ids[client], None).unwrap_or(()),
                Step::Wait(ms) => now += ms,
                Step::FailOver => {
                    state = Membership::new(stored.clone(), now);
                    waiting.clear();
                }
            }
            state.tick(now);
            if let Some(roster) = state.take_roster() {
                prop_assert!(roster.generation >= stored.generation);
                stored = roster;
            }
            let stored_member = |id: &str| stored.members.iter().find(|member| member.profile.id == id);
            let Responses { joins, syncs } = state.take_responses();
            for ((number, id), response) in joins {
                prop_assert!(waiting.remove(&number), "a request is answered once");
                if let Ok(joined) = response {
                    prop_assert_eq!(joined.generation, stored.generation);
                    prop_assert!(stored_member(&id).is_some());
                    prop_assert_eq!(joined.members.len(), if joined.leader == id { stored.members.len() } else { 0 });
                }
            }
            for ((number, id, generation), response) in syncs {
                prop_assert!(waiting.remove(&number), "a request is answered once");
                if let Ok(assignment) = response {
                    prop_assert_eq!(Some(&assignment), stored_member(&id).map(|member| &member.assignment));
                    // All assignments of a generation come from one request, also across failovers.
                    prop_assert_eq!(&*assigned.entry(generation).or_insert(assignment.clone()), &assignment);
                }
            }
            let instances: Vec<_> = state.profiles().filter_map(|member| member.instance.as_ref()).collect();
            prop_assert_eq!(instances.iter().collect::<BTreeSet<_>>().len(), instances.len());
            prop_assert_eq!(state.phase == Phase::Empty, !state.has_members());
            prop_assert!(state.next_deadline().map_or(state.is_vacant(), |deadline| deadline > now));
        }
        prop_assert!(state.is_vacant() && waiting.is_empty() && stored.members.is_empty());
    }
}
