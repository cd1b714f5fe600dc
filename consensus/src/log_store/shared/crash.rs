//! Crash tests of the shared log: a writer process is killed repeatedly, and every acknowledged write must survive.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Command, Stdio},
    sync::{
        RwLock,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
};

use raft::eraftpb::{Entry, HardState};

use super::SharedLog;
use crate::{
    GroupId,
    log_store::{GroupRecord, GroupWrite, LogStore},
    raft_loop::splitmix64,
};

const DIR: &str = "GALOO_TEST_LOG_FOLDER";
const SEED: &str = "GALOO_TEST_LOG_SEED";
/// Small, so that files are constantly rotated, rewritten and deleted.
const LOG_BYTES: u64 = 1 << 20;
const GROUPS: u64 = 5;
/// The number of writes between two purges.
const PURGE_WRITES: u64 = 5;

/// A group's last index, truncated index and commit index, as stored in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct GroupState {
    last: u64,
    truncated: u64,
    commit: u64,
}

fn stored_state(log: &SharedLog, group: u64) -> GroupState {
    let group = GroupId(group);
    let truncated = log.record(group).expect("a record").map_or(0, |record| record.truncated_index);
    let commit = log.hard_state(group).expect("a hard state").map_or(0, |hard| hard.commit);
    let last = match log.bounds(group).expect("bounds") {
        None => truncated,
        Some((first, last)) => {
            let entries = log.entries(group, first, last + 1, None).expect("entries");
            assert!(
                entries.iter().zip(first..).all(|(entry, index)| *entry == self::entry(index)),
                "{group}: {first}..={last}"
            );
            assert!(first == truncated + 1, "{group} begins at {first}, and was truncated at {truncated}");
            last
        }
    };
    GroupState { last, truncated, commit }
}

fn entry(index: u64) -> Entry {
    let mut seed = index;
    // Some entries are larger than a log file.
    let words = if random(&mut seed, 8) == 0 { 20_000 } else { 100 };
    let data: Vec<u8> = (0..words).flat_map(|_| random(&mut seed, u64::MAX).to_le_bytes()).collect();
    Entry { index, term: 1 + index / 7, data: data.into(), ..Default::default() }
}

fn random(state: &mut u64, end: u64) -> u64 {
    splitmix64(state) % end
}

/// Reads succeed while a purge moves the entries being read and deletes their files.
#[test]
fn entries_are_readable_while_a_purge_rewrites_them() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = SharedLog::open(dir.path(), LOG_BYTES).expect("opens");
    // Each group's live index range. The read lock prevents truncation, but not rewriting by a purge.
    let live_ranges = RwLock::new([(1, 0); GROUPS as usize]);
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                log.purge().expect("purges");
            }
        });
        scope.spawn(|| {
            let mut seed = 1;
            for index in 1..=500 {
                let mut live_ranges = live_ranges.write().expect("the lock is not poisoned");
                let writes = (1..).zip(live_ranges.iter_mut()).map(|(group, (first, last))| {
                    *last = index;
                    let truncated = (random(&mut seed, 40) == 0).then_some(index - 1);
                    *first = truncated.map_or(*first, |truncated| truncated + 1);
                    let record = truncated.map(|truncated_index| GroupRecord { truncated_index, ..Default::default() });
                    (
                        GroupId(group),
                        GroupWrite {
                            record,
                            entries: vec![entry(index)],
                            truncate_to: truncated,
                            ..Default::default()
                        },
                    )
                });
                log.write(&writes.collect::<Vec<_>>()).expect("writes");
            }
            done.store(true, Ordering::Relaxed);
        });
        let mut seed = 2;
        while !done.load(Ordering::Relaxed) {
            let group = random(&mut seed, GROUPS);
            let live_ranges = live_ranges.read().expect("the lock is not poisoned");
            let (first, last) = live_ranges[usize::try_from(group).expect("small")];
            let entries = log.entries(GroupId(group + 1), first, last + 1, None).expect("entries");
            assert!(entries.len() as u64 == last + 1 - first, "{first}..={last}");
        }
    });
}

#[test]
fn a_rewrite_leaves_no_truncated_entry_in_any_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = SharedLog::open(dir.path(), LOG_BYTES).expect("opens");
    let is_stored = |index: u64| {
        let data = entry(index).data;
        let mut files = std::fs::read_dir(dir.path()).expect("lists").map(|file| file.expect("a file").path());
        files.any(|path| std::fs::read(path).expect("reads").windows(32).any(|bytes| *bytes == data[..32]))
    };
    let entries = (1..=4).map(entry).collect();
    let write = GroupWrite { record: Some(GroupRecord::default()), entries, ..Default::default() };
    log.write(&[(GroupId(1), write)]).expect("writes");

    // The second truncation removes an entry that the first rewrite has copied.
    for truncated_index in [1, 2] {
        let record = Some(GroupRecord { truncated_index, ..Default::default() });
        let write = GroupWrite { record, truncate_to: Some(truncated_index), ..Default::default() };
        log.write(&[(GroupId(1), write)]).expect("truncates");
        assert!(is_stored(truncated_index));
        log.rewrite().expect("rewrites");
        assert!(!is_stored(truncated_index) && is_stored(truncated_index + 1));
    }
    drop(log);
    let log = SharedLog::open(dir.path(), LOG_BYTES).expect("opens");
    assert_eq!(stored_state(&log, 1), GroupState { last: 4, truncated: 2, commit: 0 });
}

/// The child process that is killed. It writes group 1 rarely and the others constantly, and truncates each at random.
#[test]
fn writer() {
    let Ok(dir) = std::env::var(DIR) else { return };
    let mut seed = std::env::var(SEED).expect("a seed").parse().expect("a number");
    let log = SharedLog::open(Path::new(&dir), LOG_BYTES).expect("opens");
    let mut groups: BTreeMap<u64, GroupState> = (1..=GROUPS).map(|group| (group, stored_state(&log, group))).collect();
    std::thread::scope(|scope| {
        let (purge, wanted) = mpsc::sync_channel(1);
        let log = &log;
        scope.spawn(move || {
            for (count, ()) in wanted.iter().enumerate() {
                if count % 4 == 3 { log.rewrite() } else { log.purge().map(drop) }.expect("purges");
            }
        });
        let mut stdout = std::io::stdout();
        for round in 1.. {
            if round % PURGE_WRITES == 0 {
                // Skipped if a purge is already pending.
                let _ = purge.try_send(());
            }
            let mut writes = Vec::new();
            for (group, state) in &mut groups {
                if random(&mut seed, if *group == 1 { 100 } else { 3 }) > 0 {
                    continue;
                }
                let mut write = GroupWrite::default();
                if state.last == 0 {
                    write.record = Some(GroupRecord::default());
                }
                let more = 1 + random(&mut seed, 3);
                write.entries = (state.last + 1..=state.last + more).map(entry).collect();
                if random(&mut seed, 8) == 0 {
                    state.commit = state.last;
                    write.hard_state = Some(HardState { term: 1, commit: state.commit, ..Default::default() });
                }
                state.last += more;
                if random(&mut seed, 20) == 0 && state.last > state.truncated + 10 {
                    state.truncated = state.last - random(&mut seed, 10);
                    write.record = Some(GroupRecord { truncated_index: state.truncated, ..Default::default() });
                    write.truncate_to = Some(state.truncated);
                }
                writes.push((GroupId(*group), write));
            }
            log.write(&writes).expect("writes");
            let lines: String = writes
                .iter()
                .map(|(GroupId(group), _)| (group, groups[group]))
                .map(|(group, GroupState { last, truncated, commit })| {
                    format!("held {group} {last} {truncated} {commit}\n")
                })
                .collect();
            // The parent test has exited.
            if stdout.write_all(lines.as_bytes()).and_then(|()| stdout.flush()).is_err() {
                break;
            }
        }
    });
}

#[test]
fn acknowledged_writes_survive_a_process_kill() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut acknowledged: BTreeMap<u64, GroupState> = BTreeMap::new();
    let mut seed = 7;
    for kill in 0..galoo_harness::tier::pick(6_u64, 30) {
        let mut child = Command::new(std::env::current_exe().expect("this test"))
            .args(["--exact", "log_store::shared::crash::writer", "--nocapture", "--test-threads", "1"])
            .env(DIR, dir.path())
            .env(SEED, kill.to_string())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("starts");
        let mut lines = BufReader::new(child.stdout.take().expect("its output")).lines();
        let until = 1 + random(&mut seed, 1_000);
        let mut take = |line: String| {
            let Some(line) = line.strip_prefix("held ") else { return };
            let numbers: Vec<u64> = line.split(' ').filter_map(|number| number.parse().ok()).collect();
            if let [group, last, truncated, commit] = numbers[..] {
                acknowledged.insert(group, GroupState { last, truncated, commit });
            }
        };
        (&mut lines).take(usize::try_from(until).expect("small")).for_each(|line| take(line.expect("a line")));
        child.kill().expect("killed");
        lines.map_while(Result::ok).for_each(take);
        let ended = child.wait_with_output().expect("ends");
        assert!(ended.stderr.is_empty(), "{}", String::from_utf8_lossy(&ended.stderr));
        let log = SharedLog::open(dir.path(), LOG_BYTES).expect("opens again");
        for (group, acknowledged) in &acknowledged {
            let found = stored_state(&log, *group);
            let holds = found.last >= acknowledged.last
                && found.truncated >= acknowledged.truncated
                && found.commit >= acknowledged.commit;
            assert!(holds, "kill {kill}: group {group} acknowledged {acknowledged:?}, and has {found:?}");
        }
    }
}

/// Truncated entries stay gone, even if the engine had rewritten them and then deletes the file with the truncation.
#[test]
fn truncated_entries_do_not_reappear() {
    let dir = tempfile::tempdir().expect("a directory");
    let quiet = GroupId(1);
    let busy = GroupId(2);
    let log = SharedLog::open(dir.path(), LOG_BYTES).expect("opens");
    let made = |entries| GroupWrite { record: Some(GroupRecord::default()), entries, ..Default::default() };
    let truncate = |at| {
        let record = Some(GroupRecord { truncated_index: at, ..Default::default() });
        GroupWrite { record, truncate_to: Some(at), ..Default::default() }
    };
    log.write(&[(quiet, made((1..=3).map(entry).collect())), (busy, made(vec![]))]).expect("writes");
    let mut last = 0;
    let mut fill = || {
        for _ in 0..20 {
            let entries: Vec<_> = (last + 1..=last + 50).map(entry).collect();
            last += 50;
            log.write(&[(busy, GroupWrite { entries, ..Default::default() })]).expect("writes");
            log.write(&[(busy, truncate(last))]).expect("truncates");
        }
        log.purge().expect("purges");
    };
    fill();
    log.write(&[(quiet, truncate(3))]).expect("truncates");
    fill();
    drop(log);
    let log = SharedLog::open(dir.path(), LOG_BYTES).expect("opens again");
    assert_eq!(stored_state(&log, 1), GroupState { last: 3, truncated: 3, commit: 0 });
    assert_eq!(log.bounds(quiet).expect("bounds"), None);
    log.write(&[(quiet, GroupWrite { entries: vec![entry(4)], ..Default::default() })]).expect("goes on");
    assert_eq!(log.bounds(quiet).expect("bounds"), Some((4, 4)));
}
