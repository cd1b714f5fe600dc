//! Cuts through transactions, splits and merges whose timestamps come from skewed clocks.

use galoo_proto::{
    command::{
        ColocatedPart, CommitTransaction, Committed, Freeze, Lock, MutatePlayer, PrepareTransaction, Prepared, Split,
        TransactionId, TransactionPart,
    },
    value::{Mutation, PlayerWrite, mutation::Change, value::Kind},
};

use prost::Message;

use super::*;
use crate::{engine::memory::MemoryEngine, key::Selection, shard::address};

/// The format of the oldest release with backups, which must be able to open what a replay makes of its commands.
const FORMAT: u32 = 11;
const LOW: ShardId = ShardId(2);
const HIGH: ShardId = ShardId(3);
/// The time at which the journal has an erasure of the player of `HIGH`.
const ERASED: Hlc = Hlc(8);
const ID: Option<TransactionId> = Some(TransactionId { started: 5, nonce: 1, epoch: 0 });

fn half(shard: ShardId) -> TokenRange {
    TokenRange::cut(2)[usize::from(shard == HIGH)]
}

fn player(shard: ShardId) -> String {
    (0..).map(|number| format!("p{number}")).find(|player| half(shard).contains(Token::of(player))).unwrap()
}

fn add(gold: i64) -> Vec<Mutation> {
    let change = Some(Change::Increment(gold));
    vec![Mutation { family: "f".into(), qualifier: "gold".into(), change, ..Mutation::default() }]
}

fn earn(shard: ShardId, gold: i64) -> Body {
    let (range, player_id) = (Some(half(shard).into()), player(shard));
    Body::Mutate(MutatePlayer { range, player_id, mutations: add(gold), ..MutatePlayer::default() })
}

fn part(shard: ShardId, gold: i64) -> Option<TransactionPart> {
    let writes = vec![PlayerWrite { player_id: player(shard), mutations: add(gold), ..PlayerWrite::default() }];
    Some(TransactionPart { writes, players: vec![u32::from(shard == HIGH)], ..TransactionPart::default() })
}

/// A group, the target shard, the leader's timestamp and the command.
type Logged = (ShardId, ShardId, u64, Body);

/// Replays `log` from the empty shards `initial`. Returns the gold of both players and the number of shards.
fn replay(initial: &[(ShardId, TokenRange)], log: &[Logged], cutoff: u64) -> Result<([i64; 2], usize)> {
    let dir = tempfile::tempdir().unwrap();
    let (engine, files) = (Arc::new(MemoryEngine::default()), Arc::new(SegmentFiles::new(dir.path())?));
    let mut replay = Replay::new(engine, files, GameId(1));
    replay.set_cutoff(Hlc(cutoff));
    initial.iter().try_for_each(|shard| replay.add_group(shard.0, &[*shard]))?;
    for (index, (group, shard, hlc, body)) in (1..).zip(log) {
        let mut command = Command { version: FORMAT, hlc: *hlc, body: Some(body.clone()) }.encode_to_vec();
        address(&mut command, *shard);
        replay.apply(*group, index, &[&command])?;
    }
    replay.finish()?;
    replay.forget(&[(Token::of(&player(HIGH)), ERASED)], |_, _| true, |_| true)?;
    let views = replay.views()?;
    assert!(views.iter().all(|(_, view)| !view.has_locks() && !view.state().merge.unwrap_or_default().frozen));
    assert!(views.iter().all(|(_, view)| view.state().version <= FORMAT));
    let gold = |player: String| {
        let (_, view) = views.iter().find(|(_, view)| view.range().contains(Token::of(&player))).unwrap();
        let cell = view.cells(&player, &Selection::Cell("f", "gold").into()).unwrap().pop();
        if let Some(Kind::Int(gold)) = cell.and_then(|cell| cell.value?.kind) { gold } else { 0 }
    };
    Ok(([LOW, HIGH].map(player).map(gold), views.len()))
}

fn halves(log: &[Logged], cutoff: u64) -> [i64; 2] {
    replay(&[LOW, HIGH].map(|shard| (shard, half(shard))), log, cutoff).unwrap().0
}

#[test]
fn a_transaction_is_restored_completely_or_not_at_all() {
    let lock = Some(Lock { id: ID, home: 0, ..Lock::default() });
    let prepare = PrepareTransaction { range: Some(half(HIGH).into()), lock, part: part(HIGH, 7) };
    let (range, prepared) = (Some(half(LOW).into()), vec![Prepared { hlc: 100, ..Prepared::default() }]);
    let commit = CommitTransaction { range, id: ID, part: part(LOW, -7), prepared, ..CommitTransaction::default() };
    let committed = Some(Committed { version: 101, ..Committed::default() });
    let resolve = ResolveTransaction { range: Some(half(HIGH).into()), id: ID, committed };
    let collect = |hlc| (LOW, LOW, hlc, Body::CollectTransactions(CollectTransactions { before: 50, fence: 50 }));
    // The home shard's clock is slow, so its commands have earlier timestamps in the log than the prepare.
    let log = [
        (HIGH, HIGH, 100, Body::PrepareTransaction(prepare)),
        (LOW, LOW, 10, Body::CommitTransaction(commit)),
        collect(11),
        collect(12),
        (HIGH, HIGH, 200, Body::ResolveTransaction(resolve)),
    ];
    for (cutoff, gold) in [(50, [0, 0]), (100, [0, 0]), (101, [-7, 7]), (150, [-7, 7]), (300, [-7, 7])] {
        assert_eq!((halves(&log, cutoff), halves(&log[..4], cutoff)), (gold, gold), "cutoff {cutoff}");
    }
    // The archive read the home shard's log before the commit, and the participant's after the resolution.
    assert_eq!(halves(&[log[0].clone(), log[4].clone()], 150), [0, 0]);
}

#[test]
fn a_merge_is_followed_whichever_side_stops_first() {
    let log = |frozen_at, primary_at| {
        [
            (HIGH, HIGH, 10, earn(HIGH, 1)),
            (HIGH, HIGH, frozen_at, Body::Freeze(Freeze { merge: 9 })),
            (LOW, LOW, primary_at, earn(LOW, 1)),
            (LOW, LOW, 30, Body::Join(Join { shard: HIGH.0, merge: 9 })),
            (LOW, HIGH, 40, earn(HIGH, 10)),
        ]
    };
    assert_eq!(halves(&log(20, 20), 25), [1, 1]);
    assert_eq!(halves(&log(20, 20), 50), [1, 11]);
    assert_eq!(halves(&log(60, 20), 50), [1, 1]);
    assert_eq!(halves(&log(20, 60), 50), [0, 11]);

    let without_freeze = [&log(20, 20)[..1], &log(20, 20)[2..]].concat();
    assert!(replay(&[LOW, HIGH].map(|shard| (shard, half(shard))), &without_freeze, 50).is_err());
}

#[test]
fn a_joint_commit_stops_all_its_shards_or_none() {
    let colocated = vec![ColocatedPart { shard: HIGH.0, range: Some(half(HIGH).into()), part: part(HIGH, 7) }];
    let commit =
        CommitTransaction { range: Some(half(LOW).into()), part: part(LOW, -7), colocated, ..Default::default() };
    // The clock of `HIGH` is ahead of the log, so the commit and the write after it have the timestamps 61 and 62.
    let log = [
        (HIGH, HIGH, 20, Body::Freeze(Freeze { merge: 9 })),
        (LOW, LOW, 30, Body::Join(Join { shard: HIGH.0, merge: 9 })),
        (LOW, HIGH, 60, earn(HIGH, 100)),
        (LOW, LOW, 40, Body::CommitTransaction(commit)),
        (LOW, LOW, 41, earn(LOW, 1)),
    ];
    assert_eq!([50, 60, 61, 62].map(|cutoff| halves(&log, cutoff)), [[0, 0], [0, 100], [-7, 107], [-6, 107]]);
}

#[test]
fn a_child_exists_only_from_its_split_on() {
    let split = Split { shard: HIGH.0, start: half(HIGH).start, end: 0, nodes: vec![1] };
    let log = [(LOW, LOW, 20, Body::Split(split)), (HIGH, HIGH, 5, earn(HIGH, 3))];
    for (cutoff, restored) in [(10, ([0, 0], 1)), (20, ([0, 0], 2)), (21, ([0, 3], 2))] {
        assert_eq!(replay(&[(LOW, TokenRange::FULL)], &log, cutoff).unwrap(), restored, "cutoff {cutoff}");
    }
    assert!(replay(&[(LOW, half(LOW))], &[], 10).is_err(), "half of the ring is missing");
}

#[test]
fn an_erasure_after_the_cutoff_applies_but_an_earlier_one_keeps_later_writes() {
    let forget = || {
        Body::ForgetPlayer(ForgetPlayer { range: Some(half(LOW).into()), player_id: player(LOW), ..Default::default() })
    };
    let log = [(LOW, LOW, 10, earn(LOW, 1)), (LOW, LOW, 20, forget()), (LOW, LOW, 30, earn(LOW, 10))];
    assert_eq!([15, 25, 35].map(|cutoff| halves(&log, cutoff)[0]), [0, 0, 10]);
}

#[test]
fn the_journal_erases_only_what_was_written_before_the_erasure() {
    assert_eq!([7, 9].map(|at| halves(&[(HIGH, HIGH, at, earn(HIGH, 1))], 50)[1]), [0, 1]);
}
