//! Fuzz targets for the decoders that read from disk or the network.
//!
//! A target must handle any input without a panic, an endless loop or memory use out of proportion to the input. Input
//! that decodes must also survive a round trip through the encoder.
//!
//! `make fuzz` runs libFuzzer on each target, starting from its seeds in `corpus/`. The unit tests run the seeds and
//! simple mutations of them in every build. Inputs that have exposed a bug are kept as seeds.

mod login;
mod raft;

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use bytes::Bytes;
use galoo_consensus::{entry, log_store::GroupRecord, wire};
use galoo_import::{
    detect::MappingOptions,
    mapper::Mapper,
    plan::{Plan, PlanOptions},
    timestamp::{TimeUnit, TimeUnitOption},
};
use galoo_proto::{
    Keyspace,
    command::{Command, Outcome},
    meta::MetaCommand,
};
use galoo_storage::{
    engine::{Direction, Engine, Family, Reader, WriteBatch, memory::MemoryEngine},
    inspect::Inspector,
    key,
    properties::{self, Property},
    segment::SegmentFiles,
    snapshot::Import,
};
use prost::Message;
use serde::de::IgnoredAny;

/// A fuzz target, which accepts arbitrary bytes.
pub type Target = fn(&[u8]);

/// All fuzz targets with their names.
pub const TARGETS: [(&str, Target); 14] = [
    ("rows", rows),
    ("blocks", blocks),
    ("log", log),
    ("raft", raft::connection),
    ("properties", properties),
    ("lines", lines),
    ("kafka", kafka),
    ("records", records),
    ("kinesis", galoo_http::fuzz_kinesis),
    ("redis", galoo_redis::resp::fuzz),
    ("script", galoo_redis::fuzz_script),
    ("redis_commands", redis_commands),
    ("postgres", login::postgres),
    ("scram", login::scram),
];

/// Returns the names of all targets.
pub fn names() -> Vec<&'static str> {
    TARGETS.iter().map(|(name, _)| *name).collect()
}

/// Golden rows of every kind, one per line as `family key value` with key and value in hex.
const GOLDEN: &str = include_str!("../../../storage/tests/golden/v10/rows.txt");
const KEYSPACE: Keyspace = Keyspace(3);

fn bytes_of(digits: &str) -> Vec<u8> {
    hex::decode(digits).expect("hexadecimal digits")
}

/// The stored rows, decoded from hex.
fn golden() -> impl Iterator<Item = (Family, Vec<u8>, Vec<u8>)> {
    GOLDEN.lines().map(|line| {
        let [family, key, value] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let family = Family::ALL.into_iter().find(|candidate| candidate.name() == family).expect("a family");
        (family, bytes_of(key), bytes_of(value))
    })
}

static INSPECTOR: LazyLock<Inspector> = LazyLock::new(|| {
    let (engine, mut batch) = (MemoryEngine::default(), WriteBatch::default());
    golden().for_each(|(family, key, value)| batch.put(family, key, value));
    engine.write(batch).expect("in-memory write succeeds");
    Inspector::open(Arc::new(engine), [KEYSPACE]).expect("the golden rows are valid")
});

/// Decodes an engine row given as `family u8 | key length u8 | key | value`. This covers cells, events, segment
/// records, rollup definitions and rollup cells.
fn rows(bytes: &[u8]) {
    let Some(([family, length], rest)) = bytes.split_first_chunk::<2>() else { return };
    let Some((key, value)) = rest.split_at_checked(usize::from(*length)) else { return };
    let family = Family::ALL[usize::from(*family) % Family::ALL.len()];
    let _ = INSPECTOR.row(family, key, value);
}

/// Imports a snapshot block after appending a valid CRC. A rejected block must leave no rows behind.
fn blocks(bytes: &[u8]) {
    let dir = tempfile::tempdir().expect("a directory");
    let engine = Arc::new(MemoryEngine::default());
    let files = Arc::new(SegmentFiles::new(dir.path()).expect("a directory"));
    let mut import = Import::new(engine.clone(), KEYSPACE, Some(files)).expect("the keyspace is empty");
    let block = [bytes, &crc32fast::hash(bytes).to_le_bytes()].concat();
    let before = count(engine.as_ref());
    if import.take(&block).is_err() {
        assert_eq!(count(engine.as_ref()), before, "a rejected block left rows behind");
    }
    let _ = import.finish_shard(galoo_proto::ShardId(5), 1);
}

fn count(engine: &MemoryEngine) -> usize {
    let range = key::keyspace_range(KEYSPACE);
    let mut count = 0;
    for family in Family::ALL {
        let mut rows =
            engine.rows(family, &range.start..&range.end, Direction::Forward).expect("in-memory read succeeds");
        while rows.next().expect("in-memory read succeeds").is_some() {
            count += 1;
        }
    }
    count
}

/// Decodes Raft data. The first byte selects a log entry with its commands, a group record, a message, a meta group
/// command or an outcome.
fn log(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    match kind % 5 {
        0 => {
            if let Some(commands) = entry::commands(bytes) {
                commands.iter().for_each(|command| drop(Command::decode(*command)));
            }
        }
        1 => {
            if let Some(record) = GroupRecord::decode(bytes) {
                assert_eq!(GroupRecord::decode(&record.encode()), Some(record));
            }
        }
        2 => {
            let message = [&wire::crc(bytes).to_le_bytes(), bytes].concat();
            if let Some(message) = wire::decode(&Bytes::from(message)) {
                // Unknown fields are preserved in any order, so only check that the result decodes.
                assert!(wire::decode(&wire::encode(&message).into()).is_some());
            }
        }
        3 => drop(MetaCommand::decode(bytes)),
        _ => drop(Outcome::decode(bytes)),
    }
}

/// Validates event properties. Valid properties must parse, and each value must survive a round trip.
fn properties(bytes: &[u8]) {
    let Ok(json) = std::str::from_utf8(bytes) else { return };
    let Ok(kinds) = properties::check(json) else { return };
    let mut members = Vec::new();
    for member in properties::members(json) {
        let (name, raw) = member.expect("the properties were validated");
        let value = Property::parse(raw).expect("the properties were validated");
        let mut written = String::new();
        value.write_json(&mut written);
        assert_eq!(Property::parse(&written).as_ref(), Some(&value), "{raw}");
        members.push((name, value.kind()));
    }
    assert_eq!(members, kinds);
    // Empty text counts as an empty object. `IgnoredAny` accepts numbers of any size, as JSON does.
    assert!(json.is_empty() || serde_json::from_str::<BTreeMap<String, IgnoredAny>>(json).is_ok());
}

/// Maps an import line, which must give either a valid event or an error.
fn lines(bytes: &[u8]) {
    let named = |name: &str| Some(name.to_owned());
    let unit = if bytes.len().is_multiple_of(2) { TimeUnit::Milliseconds } else { TimeUnit::Rfc3339 };
    let fields = MappingOptions {
        player_field: named("p"),
        time_field: named("t.at"),
        time_unit: TimeUnitOption::Given(unit),
        type_field: named("e"),
        id_field: named("i"),
    };
    let plan = Plan::new(&PlanOptions { fields, ..PlanOptions::default() }, &[], false);
    let mut mapper = Mapper::new(&plan.expect("the options name every field")).expect("the field names are valid");
    if let Ok(Some(event)) = mapper.map(bytes) {
        properties::check(&event.properties).expect("an imported event has valid properties");
        assert!(!event.player_id.is_empty() && !event.event_type.is_empty());
    }
    drop(galoo_import::detect::detect(MappingOptions::default(), [bytes]));
}

/// Decodes a Kafka request without its size prefix. The same bytes also serve as a SASL token.
fn kafka(bytes: &[u8]) {
    galoo_kafka::fuzz_sasl(bytes);
    drop(galoo_kafka::fuzz_request(bytes));
}

/// Validates a Kafka record batch after correcting its length and checksum. A valid batch must have the records that
/// its header announces, and must be served unchanged.
fn records(bytes: &[u8]) {
    drop(galoo_records::split(Bytes::copy_from_slice(bytes)));
    let mut batch = bytes.to_vec();
    if batch.len() >= galoo_records::HEADER_BYTES {
        batch[8..12].copy_from_slice(&u32::try_from(bytes.len() - 12).unwrap_or(0).to_be_bytes());
        batch[17..21].copy_from_slice(&crc32c::crc32c(&bytes[21..]).to_be_bytes());
    }
    let batch = Bytes::from(batch);
    // A compacted batch has gaps, but its offsets still increase.
    let readable = galoo_records::records(&batch, 7).into_iter().flatten().map_while(Result::ok);
    assert!(readable.map(|record| record.offset).is_sorted_by(|earlier, later| earlier < later));
    let Ok((stored, header)) = galoo_records::validate(batch) else { return };
    let (mut next, mut timestamp_max) = (7, i64::MIN);
    for record in galoo_records::records(&stored, next).expect("the batch was validated") {
        let record = record.expect("the batch was validated");
        assert_eq!(record.offset, next);
        (next, timestamp_max) = (next + 1, timestamp_max.max(record.timestamp));
    }
    assert_eq!((next - 7, timestamp_max), (header.count.into(), header.timestamp_max));
    let mut served = Vec::new();
    galoo_records::write_at_offset(&mut served, &stored, 7);
    let served = Bytes::from(served);
    assert_eq!(galoo_records::validate(served.clone()), Ok((served, header)));
}

/// Executes Redis commands, one for each line.
fn redis_commands(bytes: &[u8]) {
    galoo_redis::fuzz_commands(bytes);
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        path::{Path, PathBuf},
    };

    use galoo_proto::command::Seal;
    use galoo_storage::snapshot::Export;

    use super::*;

    const CORPUS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus");
    /// Golden meta group commands, one per line as `command outcome` in hex.
    const META: &str = include_str!("../../../crates/cluster/tests/golden/v7/commands.txt");

    /// Returns one small seed of each shape as `(target, name, bytes)`.
    fn seeds() -> Vec<(&'static str, String, Vec<u8>)> {
        let mut kinds = BTreeMap::new();
        for (family, key, value) in golden() {
            let kind = INSPECTOR.row(family, &key, &value).expect("reads").kind.replace(' ', "_");
            let number = Family::ALL.iter().position(|candidate| *candidate == family).expect("a family");
            let head = [u8::try_from(number).expect("few"), u8::try_from(key.len()).expect("short")];
            kinds.entry(kind).or_insert([head.as_slice(), &key, &value].concat());
        }
        let mut seeds: Vec<_> = kinds.into_iter().map(|(kind, bytes)| ("rows", kind, bytes)).collect();
        let (engine, mut batch) = (MemoryEngine::default(), WriteBatch::default());
        golden()
            .filter(|(family, ..)| *family == Family::Producers)
            .for_each(|(family, key, value)| batch.put(family, key, value));
        engine.write(batch).expect("in-memory write succeeds");
        let export = Export::of_rows(engine.snapshot(), KEYSPACE).with_block_bytes(200);
        let block = export.block(&[]).expect("reads");
        seeds.push(("blocks", "rows".to_owned(), block[..block.len() - 4].to_vec()));
        let command = galoo_proto::command::command::Body::Seal(Seal { chunk: 7 });
        let command = Command { version: 1, hlc: 9, body: Some(command) }.encode_to_vec();
        let record = GroupRecord {
            keyspace: 3,
            truncated_index: 9,
            truncated_term: 2,
            members: galoo_consensus::members::Members::voting(vec![1, 2, 3]),
            ..Default::default()
        };
        let message = wire::Message { from: 1, to: 2, term: 7, context: vec![9; 10].into(), ..Default::default() };
        let meta = META.lines().filter_map(|line| line.split(' ').next()).max_by_key(|hex| hex.len());
        for (name, kind, bytes) in [
            ("entry", 0, [&[1, u8::try_from(command.len()).expect("short"), 0, 0, 0], command.as_slice()].concat()),
            ("record", 1, record.encode()),
            ("message", 2, wire::encode(&message)[4..].to_vec()),
            ("meta", 3, bytes_of(meta.expect("a command"))),
            ("outcome", 4, Outcome::default().encode_to_vec()),
        ] {
            seeds.push(("log", name.to_owned(), [&[kind], bytes.as_slice()].concat()));
        }
        let json = r#"{"a":1,"b":-0.5e3,"c":"\u00e9\n","d":null,"e":[true,{"f":[]}],"g":12345678901234567890123}"#;
        seeds.push(("properties", "all".to_owned(), json.into()));
        let line = r#" {"p":"ann","t":{"at":1500000000000},"e":"login","i":17,"x":{"y":[1,2.50,"\u0061"]}} "#;
        seeds.push(("lines", "milliseconds".to_owned(), line.into()));
        let line = r#"{"p":7,"t.at":"2017-07-14T02:40:00.123+02:00","e":"x"}"#;
        seeds.push(("lines", "rfc3339".to_owned(), line.into()));
        seeds
    }

    /// A seed that its decoder rejects would lead the fuzzer nowhere.
    #[test]
    fn the_seeds_of_kafka_are_valid() {
        let files = |target| {
            let directory = fs::read_dir(Path::new(CORPUS).join(target)).expect("lists");
            directory.map(|file| file.expect("lists").path()).map(|path| (fs::read(&path).expect("reads"), path))
        };
        let is_seed = |(_, path): &(Vec<u8>, PathBuf)| path.extension().is_some_and(|extension| extension == "valid");
        for (bytes, path) in files("kafka").filter(is_seed) {
            assert_eq!(galoo_kafka::fuzz_request(&bytes).ok(), path.file_stem().and_then(|stem| stem.to_str()));
        }
        for (bytes, path) in files("records").filter(is_seed) {
            assert!(galoo_records::validate(bytes.into()).is_ok(), "{}", path.display());
        }
    }

    #[test]
    fn every_command_in_the_seeds_of_redis_succeeds() {
        for file in fs::read_dir(Path::new(CORPUS).join("redis_commands")).expect("lists") {
            let commands = fs::read_to_string(file.expect("lists").path()).expect("reads");
            assert_eq!(galoo_redis::fuzz_commands(commands.as_bytes()), commands.lines().count(), "{commands}");
        }
    }

    /// Runs every seed, every prefix of it, and every single-bit flip.
    #[test]
    fn seeds_and_their_mutations_do_not_panic() {
        for (target, name, bytes) in seeds() {
            let path = Path::new(CORPUS).join(target).join(name);
            if std::env::var_os("GALOO_BLESS").is_some() {
                fs::create_dir_all(path.parent().expect("a directory")).expect("makes");
                fs::write(&path, &bytes).expect("writes");
            }
            assert!(fs::read(&path).is_ok_and(|stored| stored == bytes), "{} is out of date", path.display());
        }
        let mut files = 0;
        for (name, target) in TARGETS {
            for file in fs::read_dir(Path::new(CORPUS).join(name)).expect("lists") {
                let bytes = fs::read(file.expect("lists").path()).expect("reads");
                files += 1;
                target(&bytes);
                // Sample the offsets for the slow targets, which create a directory or run many commands on every call.
                let step = if matches!(name, "blocks" | "redis_commands") { 7 } else { 1 };
                for at in (0..bytes.len()).step_by(step) {
                    target(&bytes[..at]);
                    for bit in 0..8 {
                        let mut bad = bytes.clone();
                        bad[at] ^= 1 << bit;
                        target(&bad);
                    }
                }
            }
        }
        assert!(files >= 60, "{files} seeds");
    }
}
