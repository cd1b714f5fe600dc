//! The change stream and paged scans return each event once and in order, even if chunks and segments change between
//! pages (P6, ordered).

use super::*;

/// Returns an append of `count` events in time order, each with a payload of `bytes` bytes. Every other event belongs
/// to the player `hero`.
fn events(first: u64, count: u64, bytes: usize) -> Body {
    let event_at = |seq: u64| Event {
        player_id: if seq.is_multiple_of(2) { "other" } else { "hero" }.to_owned(),
        event_time_ms: seq.cast_signed(),
        event_type: "hit".to_owned(),
        properties: format!(r#"{{"with":"{}"}}"#, "x".repeat(bytes)),
        ..Default::default()
    };
    append(None, (first..first + count).map(event_at).collect())
}

fn seal(world: &mut World) {
    world.seal();
}

fn merge(world: &mut World) {
    let segments = merges::segments(world);
    assert!(segments.len() < 2 || merges::merge(world, &segments));
}

fn restart(world: &mut World) {
    world.flush();
    world.crash();
}

fn seqs(found: impl Iterator<Item = galoo_storage::Result<StoredEvent>>) -> Vec<u64> {
    found.map(|event| event.expect("reads").seq).collect()
}

#[derive(Clone, Copy, Debug)]
enum Scan {
    Hero(Direction),
    Shard(Direction),
}

impl Scan {
    /// Returns the sequence numbers of the page after event `after`. An event's time equals its sequence number.
    fn page(self, view: &View, after: Option<u64>) -> Vec<u64> {
        const LIMIT: usize = 60;
        match self {
            Self::Hero(direction) => {
                let after = after.map(|seq| (seq.cast_signed(), Seq(seq)));
                let (filter, columns) = (EventFilter::player("hero"), Column::event(None));
                let page = view.player_page(&filter, &columns, direction, after, LIMIT).expect("reads");
                page.events.iter().map(|event| event.seq).collect()
            }
            Self::Shard(Direction::Forward) => {
                seqs(view.events_after(Seq(after.unwrap_or(0)), EventFilter::default()).take(LIMIT))
            }
            Self::Shard(Direction::Backward) => {
                seqs(view.events_before(Seq(after.unwrap_or(u64::MAX)), EventFilter::default()).take(LIMIT))
            }
        }
    }
}

#[test]
fn pages_are_contiguous_across_seals_builds_merges_and_restarts() {
    const BEFORE: u64 = 400;
    let dir = tempfile::tempdir().expect("directory");
    let memory = MemoryEngine::default();
    let mut world = World::new(dir.path(), Arc::new(memory.clone()), Some(memory));
    for first in (1..BEFORE).step_by(100) {
        // More data than a single read of a chunk returns.
        world.apply(events(first, 100, 64 << 10));
        if first < 300 {
            seal(&mut world);
        }
    }
    let changes: [fn(&mut World); 12] = [
        World::build_each,
        merge,
        World::crash,
        World::build_each,
        seal,
        World::build_each,
        restart,
        merge,
        seal,
        restart,
        World::build_each,
        merge,
    ];
    let scans =
        [Direction::Forward, Direction::Backward].map(|direction| [Scan::Hero(direction), Scan::Shard(direction)]);
    let mut read = scans.concat().into_iter().map(|scan| (scan, Vec::new())).collect::<Vec<_>>();
    let mut last = BEFORE;
    for change in changes {
        let view = world.view();
        for (scan, found) in &mut read {
            let page = scan.page(&view, found.last().copied());
            found.extend(page);
        }
        // Reads ranges of the stream that lie in different tiers.
        for (after, through) in [(0, 10), (95, 305), (last - 30, last), (last, last + 5)] {
            let filter = EventFilter { seqs: 0..=through, ..EventFilter::default() };
            let expected: Vec<u64> = (after + 1..=through.min(last)).collect();
            assert_eq!(seqs(view.events_after(Seq(after), filter)), expected);
        }
        drop(view);
        world.apply(events(last + 1, 10, 100));
        last += 10;
        change(&mut world);
    }
    for (scan, found) in read {
        let is_wanted = |seq: &u64| matches!(scan, Scan::Shard(_)) || !seq.is_multiple_of(2);
        // A backward scan does not see events that were appended after it began.
        let expected: Vec<u64> = match scan {
            Scan::Hero(Direction::Forward) | Scan::Shard(Direction::Forward) => {
                (1..=last - 10).filter(is_wanted).collect()
            }
            Scan::Hero(Direction::Backward) | Scan::Shard(Direction::Backward) => {
                (1..=BEFORE).rev().filter(is_wanted).collect()
            }
        };
        assert_eq!(found, expected, "{scan:?}");
    }
}

/// A segment is not stored in sequence order. If it exceeds a read's memory limit, it is sorted one part at a time.
#[test]
fn a_large_segment_is_read_in_parts_in_both_directions() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    world.apply(events(1, 70, 1 << 20));
    seal(&mut world);
    world.build();
    let view = world.view();
    assert_eq!(seqs(view.events_after(Seq(0), EventFilter::default())), (1..=70).collect::<Vec<_>>());
    assert_eq!(seqs(view.events_before(Seq(70), EventFilter::default())), (1..70).rev().collect::<Vec<_>>());
}

/// The newest events are in the engine's memtables, so tailing the stream reads no SST blocks.
#[test]
fn the_tail_is_read_from_memory() {
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
    let dir = tempfile::tempdir().expect("directory");
    let engine = RocksEngine::open(&dir.path().join("rocks"), &rocks::Options::default()).expect("opens");
    let mut world = World::new(dir.path(), Arc::new(engine), None);
    // The earlier events of the same chunk are flushed to an SST file.
    for first in 1..=50 {
        world.apply(events(first, 1, 1 << 10));
    }
    world.engine.flush().expect("flushes");
    world.apply(events(51, 2, 100));
    world.apply(events(53, 1, 100));
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut context = PerfContext::default();
    let mut read = |after: u64| {
        context.reset();
        let found = seqs(world.view().events_after(Seq(after), EventFilter::default()));
        assert_eq!(found, (after + 1..=53).collect::<Vec<_>>());
        context.metric(PerfMetric::BlockReadCount)
    };
    let blocks = [50, 52, 0].map(&mut read);
    set_perf_stats(PerfStatsLevel::Disable);
    assert!(blocks[..2] == [0, 0] && blocks[2] > 0, "{blocks:?} blocks read");
}
