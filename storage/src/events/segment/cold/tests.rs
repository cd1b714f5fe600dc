//! Tests of cold segments on a directory store that can fail.

use std::sync::atomic::AtomicBool;

use galoo_proto::{
    ChunkId, ShardId, Token, TokenRange,
    command::{self, Command, command::Body},
    value::Event,
};
use prost::Message;

use super::*;
use crate::{
    compaction::{build_segment, commit_segment, property_indexes::index_new_segment, referenced_segments},
    engine::{Engine, memory::MemoryEngine},
    scan::{Condition, EventFilter, Scalar, Step, Test},
    segment::{IndexTarget, SegmentFiles},
    shard::{Checksum, FORMAT_VERSION, Shard},
    snapshot::{Export, Import},
    view::View,
};

const GAME: GameId = GameId(1);
const SHARD: ShardId = ShardId(2);
const KEYSPACE: Keyspace = Keyspace(100);
const CHILD: Keyspace = Keyspace(200);
const EVENTS: usize = 6_000;
const CACHE_BYTES: usize = 2 << 20;

#[derive(Default)]
struct DirStore {
    root: PathBuf,
    is_down: AtomicBool,
    corrupts_writes: AtomicBool,
    /// The store appears empty until its sentinel is looked up.
    is_mounting: AtomicBool,
}

impl DirStore {
    fn path(&self, name: &str) -> io::Result<PathBuf> {
        if name == SENTINEL {
            self.is_mounting.store(false, Ordering::Relaxed);
        } else if self.is_mounting.load(Ordering::Relaxed) {
            return Ok(self.root.join("empty").join(name));
        }
        if self.is_down.load(Ordering::Relaxed) { Err(io::Error::other("down")) } else { Ok(self.root.join(name)) }
    }
}

impl ColdStore for DirStore {
    fn size(&self, name: &str) -> io::Result<Option<u64>> {
        Ok(fs::metadata(self.path(name)?).ok().map(|file| file.len()))
    }

    fn read(&self, name: &str, _: u64, range: Range<u64>) -> io::Result<Bytes> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        std::os::unix::fs::FileExt::read_exact_at(&fs::File::open(self.path(name)?)?, &mut bytes, range.start)?;
        Ok(bytes.into())
    }

    fn write(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        let (path, mut bytes) = (self.path(name)?, bytes.to_vec());
        if let Some(last) = bytes.last_mut() {
            *last ^= u8::from(self.corrupts_writes.load(Ordering::Relaxed));
        }
        fs::create_dir_all(path.parent().unwrap())?;
        fs::write(path, bytes)
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name)?).or(Ok(()))
    }

    fn list(&self, prefix: &str) -> io::Result<Vec<String>> {
        Ok(entries(&self.path(prefix)?).iter().map(|path| path.file_name().unwrap().display().to_string()).collect())
    }
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path()).collect()
}

/// A shard with one segment that is larger than the cache.
struct World {
    dir: tempfile::TempDir,
    store: Arc<DirStore>,
    engine: Arc<dyn Engine>,
    files: Arc<SegmentFiles>,
    record: record::Segment,
    runs: u64,
}

impl World {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(DirStore { root: dir.path().join("store"), ..DirStore::default() });
        let files = Arc::new(SegmentFiles::new(&dir.path().join("segments")).unwrap());
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::default());
        let mut shard = Shard::open(engine.clone(), files.clone(), KEYSPACE, SHARD, GAME, TokenRange::FULL).unwrap();
        let event = |number: usize| {
            let noise = (0..40).map(|part| xxhash_rust::xxh3::xxh3_64(format!("{number} {part}").as_bytes()));
            let noise: String = noise.map(|hash| format!("{hash:016x}")).collect();
            Event {
                player_id: format!("p{}", number % 100),
                event_type: "hit".to_owned(),
                properties: format!(r#"{{"noise":"{noise}"}}"#),
                ..Default::default()
            }
        };
        let (range, events) = (Some(TokenRange::FULL.into()), (0..EVENTS).map(event).collect());
        let append = Body::Append(command::AppendEvents { range, events, ..Default::default() });
        for (index, body) in [(1, append), (2, Body::Seal(command::Seal { chunk: 1 }))] {
            let command = Command { version: FORMAT_VERSION, hlc: index, body: Some(body) }.encode_to_vec();
            shard.apply(index, &[&command]).unwrap();
        }
        let view = View::open(engine.snapshot(), KEYSPACE, files.clone()).unwrap().unwrap();
        let record =
            build_segment(&view, &files, KEYSPACE, ChunkId(1), ChunkId(1), crate::segment::Layout::default()).unwrap();
        assert!(commit_segment(&engine, KEYSPACE, &record).unwrap() && record.file_bytes > CACHE_BYTES as u64);
        let mut world = Self { dir, store, engine, files, record, runs: 0 };
        world.restart("own");
        world
    }

    fn cold() -> Self {
        let world = Self::new();
        assert!(world.offload().unwrap());
        world
    }

    fn open(&self, location: &str, prefix: &str) -> Result<SegmentFiles> {
        let options = ColdOptions {
            previous_location: None,
            tag: None,
            location: location.to_owned(),
            prefix: prefix.to_owned(),
            run: self.runs,
            cache_dir: self.dir.path().join("cache"),
            cache_bytes_max: CACHE_BYTES,
        };
        SegmentFiles::new(&self.dir.path().join("segments"))?.with_cold(self.store.clone(), options)
    }

    fn restart(&mut self, prefix: &str) {
        self.runs += 1;
        self.files = Arc::new(self.open("/store", prefix).unwrap());
        self.files.remove_unknown(&referenced_segments(self.engine.as_ref(), [KEYSPACE]).unwrap()).unwrap();
    }

    fn tier(&self) -> &ColdTier {
        self.files.cold().unwrap()
    }

    fn id(&self) -> SegmentId {
        SegmentId(self.record.id)
    }

    fn file(&self) -> PathBuf {
        self.files.path(KEYSPACE, self.id())
    }

    fn offload(&self) -> Result<bool> {
        self.files.offload((GAME, SHARD, KEYSPACE), &self.record, || Ok(true))
    }

    fn view(&self) -> View {
        View::open(self.engine.snapshot(), KEYSPACE, self.files.clone()).unwrap().unwrap()
    }

    fn events(&self) -> Result<Vec<galoo_proto::value::StoredEvent>> {
        self.view().events_after(galoo_proto::Seq(0), EventFilter::default()).collect()
    }

    fn objects(&self, prefix: &str) -> Vec<PathBuf> {
        entries(&self.store.root.join(prefix))
    }

    fn sweep(&self) {
        self.tier().find_leftovers().unwrap();
        assert_eq!(self.tier().delete_obsolete(usize::MAX).unwrap(), 0);
    }

    fn set_down(&self, is_down: bool) {
        self.store.is_down.store(is_down, Ordering::Relaxed);
    }
}

#[test]
fn a_cold_segment_reads_like_a_local_one_through_a_bounded_cache() {
    let mut world = World::new();
    let (events, sum) = (world.events().unwrap(), Checksum::of(&world.view()).unwrap());
    let (opened, bytes) = (world.view().file(&world.record).unwrap(), fs::read(world.file()).unwrap());
    assert!(world.offload().unwrap() && !world.offload().unwrap() && !world.file().exists());
    assert_eq!(opened.bytes(0, bytes.len()).unwrap(), bytes, "an open reader survives the move");
    for _ in 0..2 {
        assert_eq!(world.events().unwrap(), events);
        let file = world.view().file(&world.record).unwrap();
        for (offset, length) in [(0, 1), ((1 << 20) - 3, 7), (70_000, 2 << 20), (bytes.len() - 9, 9)] {
            assert_eq!(file.bytes(offset as u64, length).unwrap(), bytes[offset..offset + length]);
        }
        let cached = entries(&world.dir.path().join("cache"));
        let cached_bytes: u64 = cached.iter().map(|path| path.metadata().unwrap().len()).sum();
        assert!((1..=CACHE_BYTES as u64).contains(&cached_bytes) && world.tier().stats().cache_hits > 0);
        // A corrupt cache is only a miss.
        cached.iter().for_each(|path| fs::write(path, vec![7; 1 << 20]).unwrap());
        assert_eq!(file.bytes(bytes.len() as u64 - 9, 9).unwrap(), bytes[bytes.len() - 9..]);
        assert_eq!(Checksum::of(&world.view()).unwrap(), sum);
        let fetched = world.tier().stats().fetched_bytes;
        assert_eq!(Checksum::of(&world.view()).unwrap(), sum);
        world.files.probe(SHARD, KEYSPACE, &world.record).unwrap();
        assert_eq!(world.tier().stats().fetched_bytes, fetched, "background checks do not download it again");
        drop(file);
        world.restart("own");
    }
    assert_eq!(world.files.quarantined(), []);
}

#[test]
fn a_lookup_downloads_only_the_segments_that_have_its_value() {
    let world = World::new();
    let first = world.events().unwrap().remove(0);
    let noise = first.event.as_ref().unwrap().properties.split('"').nth(3).unwrap().to_owned();
    let find = |value: &str| {
        let test = Test::Is(vec![Scalar::String(value.to_owned())]);
        let conditions = vec![Condition { property: "noise".to_owned(), test }];
        let filter = EventFilter { conditions, ..EventFilter::default() };
        world.view().events_after(galoo_proto::Seq(0), filter).collect::<Result<Vec<_>>>()
    };
    let target = IndexTarget { keyspace: KEYSPACE, segment: &world.record, property: "noise" };
    let index = |has_copy| index_new_segment(&world.files, SHARD, target, has_copy, &mut |_| Step::Continue).unwrap();
    index(true);
    assert!(world.files.property_indexes().copy_bytes() > 0 && world.offload().unwrap());
    assert_eq!(world.files.property_indexes().copy_bytes(), 0);

    // The second round has an index that was built from the cold segment.
    for _ in 0..2 {
        let fetched_bytes = world.tier().stats().fetched_bytes;
        assert!(find("absent").unwrap().is_empty());
        assert_eq!(world.tier().stats().fetched_bytes, fetched_bytes);
        assert_eq!(find(&noise).unwrap(), std::slice::from_ref(&first));
        index(false);
    }
}

#[test]
fn a_mount_during_a_read_is_not_corruption() {
    let mut world = World::cold();
    world.restart("own");
    world.store.is_mounting.store(true, Ordering::Relaxed);
    world.events().unwrap_err();
    assert_eq!(world.files.quarantined(), []);
    assert_eq!(world.events().unwrap().len(), EVENTS);
}

#[test]
fn an_outage_is_retryable_and_is_not_corruption() {
    let world = World::new();
    world.set_down(true);
    assert!(matches!(world.offload(), Err(Error::Remote(_))) && world.file().exists());
    world.set_down(false);
    assert!(world.offload().unwrap());
    let expect_outage = |text: &str| {
        let failure = world.events().unwrap_err();
        let Error::Remote(cause) = &failure else { panic!("{failure:?}") };
        assert!(cause.starts_with("cold storage at /store is unavailable") && cause.contains(text), "{cause}");
        assert!(matches!(world.files.probe(SHARD, KEYSPACE, &world.record), Err(Error::Remote(_))));
        assert_eq!(world.files.quarantined(), []);
    };
    // The first failure is in the footer, and the second in a page.
    for _ in 0..2 {
        world.set_down(true);
        expect_outage("down");
        world.set_down(false);
        assert_eq!(world.events().unwrap().len(), EVENTS);
    }
    fs::rename(&world.store.root, world.dir.path().join("unmounted")).unwrap();
    expect_outage("not mounted");
    assert!(world.tier().find_leftovers().is_err() && !world.store.root.exists());
}

#[test]
fn a_missing_or_corrupt_object_is_quarantined() {
    let mut world = World::cold();
    let object = world.objects("own").remove(0);
    let mut flipped = fs::read(&object).unwrap();
    flipped[100_000] ^= 1;
    for (contents, reason) in
        [(Some(&flipped[..]), "CRC mismatch"), (Some(&flipped[..99]), "99 bytes"), (None, "missing")]
    {
        contents.map_or_else(|| fs::remove_file(&object), |contents| fs::write(&object, contents)).unwrap();
        world.restart("own");
        assert!(world.events().is_err());
        assert!(world.files.quarantined()[0].reason.contains(reason), "{:?}", world.files.quarantined());
        assert!(world.files.scrub(SHARD, KEYSPACE, &world.record, &mut |_| Step::Continue).is_err());
    }
}

#[test]
fn failed_and_interrupted_moves_lose_and_leak_nothing() {
    let mut world = World::new();
    let bytes = fs::read(world.file()).unwrap();
    assert!(!world.files.offload((GAME, SHARD, KEYSPACE), &world.record, || Ok(false)).unwrap());
    world.store.corrupts_writes.store(true, Ordering::Relaxed);
    assert!(world.offload().unwrap_err().to_string().contains("failed verification"));
    world.store.corrupts_writes.store(false, Ordering::Relaxed);
    // A crash before the file is removed leaves the object, the marker and the file.
    assert!(world.offload().unwrap());
    fs::write(world.file(), bytes).unwrap();
    world.restart("own");
    assert_eq!(world.objects("own").len(), 2);
    world.sweep();
    assert_eq!((world.objects("own"), entries(world.file().parent().unwrap())), (vec![], vec![world.file()]));
    assert_eq!(world.events().unwrap().len(), EVENTS);
}

#[test]
fn an_object_is_retained_while_a_marker_or_reader_references_it() {
    let world = World::cold();
    let copies = || world.tier().copies(&world.view(), &[Token::of("p7")]).unwrap().map(|copies| copies.len());
    assert_eq!(copies(), None, "a crash may have left objects");
    world.sweep();
    assert_eq!(copies(), Some(0));
    world.files.share(KEYSPACE, CHILD, std::slice::from_ref(&world.record)).unwrap();
    world.files.remove(KEYSPACE, world.id()).unwrap();
    world.sweep();
    let reader = world.files.open(SHARD, CHILD, &world.record).unwrap();
    world.files.remove_keyspace(CHILD).unwrap();
    world.sweep();
    assert_eq!((&reader.bytes(0, 4).unwrap()[..], copies()), (&b"PAR1"[..], Some(1)));
    drop(reader);
    world.set_down(true);
    assert!(world.tier().delete_obsolete(1).is_err());
    assert_eq!((entries(&world.dir.path().join("cache")), copies()), (vec![], Some(1)));
    world.set_down(false);
    world.sweep();
    assert_eq!((world.objects("own"), copies()), (vec![], Some(0)));
}

#[test]
fn a_copied_directory_copies_objects_and_never_deletes_the_originals() {
    let mut world = World::cold();
    world.restart("copy");
    assert_eq!((world.tier().stats().inherited, world.events().unwrap().len()), (1, EVENTS));
    assert!(world.offload().unwrap());
    world.sweep();
    assert_eq!((world.tier().stats().inherited, world.objects("own").len()), (0, 1));
    fs::remove_dir_all(world.store.root.join("own")).unwrap();
    assert_eq!(world.events().unwrap().len(), EVENTS);
}

#[test]
fn a_snapshot_starts_without_the_store() {
    let world = World::cold();
    world.set_down(true);
    let export = Export::of_shards(world.engine.snapshot(), KEYSPACE, &world.files).unwrap();
    assert!(matches!(export.block(&[]), Err(Error::Remote(_))));
    world.set_down(false);
    let mut import = Import::new(world.engine.clone(), CHILD, Some(world.files.clone())).unwrap();
    while let Some(cursor) = import.cursor() {
        import.take(&export.block(cursor).unwrap()).unwrap();
    }
    import.finish().unwrap();
    assert_eq!(fs::read(world.files.path(CHILD, world.id())).unwrap(), fs::read(&world.objects("own")[0]).unwrap());
    assert_eq!(world.tier().stats().cache_bytes, 0);
}

#[test]
fn markers_are_checked_at_startup() {
    let mut world = World::cold();
    let refusal = world.open("/other", "own").err().unwrap().to_string();
    assert!(refusal.contains("cold storage at /store, but cold.location is /other"), "{refusal}");
    fs::write(marker::path(&world.file()), "garbage").unwrap();
    world.restart("own");
    world.sweep();
    assert_eq!(world.objects("own").len(), 1, "the unreadable marker may name it");
    assert!(world.events().unwrap_err().to_string().contains("marker is unreadable"));
}

#[test]
fn markers_and_names_have_golden_bytes() {
    let scope = ObjectScope { game: GameId(7), tokens: 1..=u64::MAX };
    let name = format!("c/n1-a/{}", scope.file_name(0xab, 3, None));
    assert_eq!((ObjectScope::of(&name), ObjectScope::of("c/n1-a/claim")), (Some(scope), None));
    let marker = Marker { location: "s3://b/p".to_owned(), name, bytes: 12 };
    let golden = "galoo-cold 1\ns3://b/p\n\
        c/n1-a/g7-0000000000000001-ffffffffffffffff-00000000000000ab-3.parquet\n12\ndfc73532\n";
    assert_eq!((marker.encode().as_str(), Marker::decode(golden)), (golden, Some(marker)));
    assert_eq!(Marker::decode(&golden.replace("12\n", "13\n")), None);
}
