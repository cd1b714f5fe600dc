//! Reads of shards that are stored on another node.

use std::{
    ops::RangeInclusive,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

use bytes::Bytes;
use galoo_proto::{RollupId, SegmentId, peer::FoldedCells};
use galoo_storage::{
    Error,
    rollup::read::remote::{RemoteFolds, fold_for_peer},
    segment::RemoteFiles,
};

use super::*;

/// A simulated peer that serves segment files and can corrupt its responses.
struct FileServer {
    engine: Arc<dyn Engine>,
    files: Arc<SegmentFiles>,
    sent: AtomicU64,
    damages: AtomicBool,
}

impl RemoteFiles for FileServer {
    fn fetch(&self, keyspace: Keyspace, segment: SegmentId, offset: u64, length: usize) -> Result<Bytes, Error> {
        let served = self.files.serve_range(self.engine.snapshot().as_ref(), keyspace, segment, offset, length)?;
        let mut bytes = served.ok_or_else(|| Error::Remote("it is gone".to_owned()))?.to_vec();
        self.sent.fetch_add(length as u64, Ordering::Relaxed);
        if self.damages.load(Ordering::Relaxed) {
            bytes[length / 2] ^= 1;
        }
        Ok(bytes.into())
    }
}

/// A simulated peer that serves a read snapshot. It declines some fold requests, so the caller must aggregate the
/// events itself.
struct SnapshotServer(View);

impl RemoteFolds for SnapshotServer {
    fn fold(&self, _: Keyspace, rollup: RollupId, seqs: RangeInclusive<u64>) -> Option<FoldedCells> {
        if seqs.end().is_multiple_of(5) { None } else { fold_for_peer(&self.0, rollup, seqs).expect("folds") }
    }
}

/// Returns the view with rollup folding delegated to a simulated peer, as on a node without a replica of the shard.
pub(super) fn folded_remotely(view: &View) -> View {
    view.clone().folded_by(Arc::new(SnapshotServer(view.clone())))
}

/// Returns an event with poorly compressible properties.
fn wide(number: u64) -> Event {
    let noise =
        (0..8).map(|part| format!("{:016x}", xxhash_rust::xxh3::xxh3_64_with_seed(&number.to_le_bytes(), part)));
    Event {
        player_id: format!("p{}", number % 500),
        event_time_ms: number.cast_signed(),
        event_type: "hit".to_owned(),
        properties: format!(r#"{{"noise":"{}"}}"#, noise.collect::<String>()),
        ..Default::default()
    }
}

/// Remote segments give the same results as local ones. Only the blocks that a read needs are transferred, and each
/// only once.
#[test]
fn remote_reads_fetch_only_the_needed_parts_of_segments() {
    let dir = tempfile::tempdir().expect("directory");
    let memory = MemoryEngine::default();
    let mut world = World::new(dir.path(), Arc::new(memory.clone()), Some(memory));
    for batch in 0..50 {
        world.apply(append(None, (0..1_000).map(|event| wide(batch * 1_000 + event)).collect()));
    }
    world.seal();
    world.build_each();
    let Source::Segment(record) = world.view().sources().expect("reads")[0].clone() else { panic!("no segment") };
    let (sent, damages) = (AtomicU64::new(0), AtomicBool::new(false));
    let lender = Arc::new(FileServer { engine: world.engine.clone(), files: world.files.clone(), sent, damages });
    let sent = || lender.sent.load(Ordering::Relaxed);
    let remote_view = || {
        let dir = dir.path().join("borrowed");
        let files = Arc::new(SegmentFiles::remote(&dir, lender.clone(), 1 << 30).expect("directory"));
        View::open(world.engine.snapshot(), KEYSPACE, files).expect("opens").expect("there")
    };
    let last = |view: &View| {
        let (filter, columns) = (EventFilter::player("p7"), Column::event(None));
        view.player_page(&filter, &columns, Direction::Backward, None, 10).expect("reads")
    };
    let view = remote_view();
    assert_eq!(last(&view), last(&world.view()));
    let touched = sent();
    assert!(0 < touched && touched < record.file_bytes / 2, "{touched} of {} bytes travelled", record.file_bytes);
    assert_eq!(last(&view), last(&world.view()));
    assert_eq!(sent(), touched, "nothing new was touched");
    let sum = Checksum::of(&world.view()).expect("sums");
    assert_eq!(Checksum::of(&view).expect("sums"), sum);
    assert!(sent() <= record.file_bytes, "{} of {} bytes travelled", sent(), record.file_bytes);
    println!("{touched} of {} bytes travelled for ten events", record.file_bytes);

    // A corrupt response fails the read and is not cached, so the next read fetches it again.
    let view = remote_view();
    lender.damages.store(true, Ordering::Relaxed);
    let refused = Checksum::of(&view).expect_err("damaged").to_string();
    assert!(refused.contains("corrupt bytes at offset"), "{refused}");
    lender.damages.store(false, Ordering::Relaxed);
    assert_eq!(Checksum::of(&view).expect("sums"), sum);
    let left = std::fs::read_dir(dir.path().join("borrowed")).expect("lists").count();
    assert_eq!(left, 0, "files with names");
}
