use tempfile::TempDir;

use super::*;

const N1: NodeId = NodeId(1);

fn directory() -> TempDir {
    tempfile::tempdir().expect("a directory")
}

/// Starts the run `id` on a log that holds the write count `stored`.
fn start(dir: &TempDir, id: u64, stored: Option<u64>) -> Lineage {
    let log_writes = Arc::new(AtomicU64::new(stored.unwrap_or(0)));
    let supervisor = crate::Supervisor::new(watch::channel(false).1);
    Lineage::begin(dir.path(), "aa", id, stored, log_writes, watch::Sender::new(None), &supervisor).expect("begins")
}

fn call(lineage: &Lineage, from: u64, to: u64) -> Caller {
    lineage.handshake(&Caller { from, to, run_id: lineage.run_id(), ..Caller::default() })
}

/// Returns whether n2 (`peer`) rejects n1 (`node`), after checking that n1 reaches the same verdict on itself.
fn is_rejected(node: &Lineage, peer: &Lineage) -> bool {
    node.check_self(&call(peer, 2, 1));
    let rejected = !peer.accept(&call(node, 1, 2));
    assert_eq!(node.is_fenced(), rejected);
    rejected
}

/// Returns the directories of n1 and of a stopped n2 that has seen 50 writes in run 11 of n1.
fn witnessed_pair() -> (TempDir, TempDir) {
    let own = directory();
    let other = directory();
    let node = start(&own, 11, None);
    let peer = start(&other, 21, None);
    assert!(!is_rejected(&node, &peer));
    assert!(peer.witness(N1, 11, 50));
    peer.sync();
    (own, other)
}

#[tokio::test]
async fn only_a_log_that_lacks_witnessed_writes_is_rejected() {
    // `None` is a log whose count was deleted during a rollback.
    for (stored, rejected) in [(Some(49), true), (Some(50), false), (Some(70), false), (None, false)] {
        let (own, other) = witnessed_pair();
        let node = start(&own, 12, stored);
        let peer = start(&other, 22, Some(1));
        assert_eq!(is_rejected(&node, &peer), rejected, "{stored:?}");
        assert_eq!(peer.is_accepted(N1, 12), !rejected);
        assert_eq!(peer.witness(N1, 11, 51), rejected, "an accepted run replaces the previous one");
    }
}

#[tokio::test]
async fn restarts_and_later_writes_do_not_hide_a_restore() {
    let (own, other) = witnessed_pair();
    drop(start(&own, 12, Some(10)));
    drop(start(&own, 13, Some(500)));
    assert!(is_rejected(&start(&own, 14, Some(900)), &start(&other, 22, Some(1))));
}

#[tokio::test]
async fn a_copy_from_before_the_witnessed_run_is_rejected() {
    let (_, other) = witnessed_pair();
    let copy = directory();
    assert!(is_rejected(&start(&copy, 12, None), &start(&other, 22, Some(1))));
}

#[test]
fn a_forgotten_run_is_accepted() {
    let run = |number| Run { number, id: number, log_writes: 5 };
    assert!(includes(&[run(7), run(8)], &run(6)));
    assert!(!includes(&[run(7), run(8)], &run(9)));
}

#[tokio::test]
async fn torn_slots_and_those_of_another_cluster_are_ignored() {
    let (_, other) = witnessed_pair();
    let witnessed_run = |cluster| Witnessed::open(other.path(), cluster).expect("opens").get(N1);
    assert_eq!(witnessed_run("aa"), Some(Run { number: 1, id: 11, log_writes: 50 }));
    assert_eq!(witnessed_run("bb"), None);
    let path = other.path().join("peers");
    let mut bytes = fs::read(&path).expect("reads");
    bytes[25] ^= 1;
    fs::write(&path, bytes).expect("writes");
    assert_eq!(witnessed_run("aa"), None);
}

#[test]
fn the_files_match_their_golden_bytes() {
    let run = Run { number: 2, id: 3, log_writes: 4 };
    let mut runs = [10, 13, 8, 2, 17, 3, 0, 0, 0, 0, 0, 0, 0, 24, 4, 16, 191, 39, 176];
    assert_eq!(encode(&[run]), runs);
    assert_eq!(decode(&runs), Some(vec![run]));
    runs[3] ^= 1;
    assert_eq!(decode(&runs), None);
    let mut slot = [1u64, 2, 3, 4].map(u64::to_le_bytes).concat();
    slot.extend([231, 136, 255, 178]);
    slot.resize(64, 0);
    assert_eq!(witnessed::encode_slot("aa", N1, &run), slot);
}
