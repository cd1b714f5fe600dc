//! Topic partitions match a list of batches across appends, trims, splits and crashes, and replicas that batch the log
//! differently have the same checksum. Also tests the piecewise reads of player state.

#[path = "partitions/compaction.rs"]
mod compaction;

use galoo_harness::tier;
use galoo_proto::{
    Hlc, Token,
    command::{
        AppendRecords, PartitionId, PipeMark, ProducerSequence, RecordBatch, TrimPartition, batch_result::Status,
        command::Body, outcome, rejection::Reason, trim_partition::Action,
    },
    pipes::Topic,
    record::Partition,
    topic::PARTITION_PRODUCERS_MAX,
    value::{Mutation, mutation::Change},
};
use galoo_storage::view::View;
use proptest::prelude::*;

use super::{
    features::{Feature, run_alone},
    formats::{self, expect_lines},
    game::{FIRST, Game},
};

const ZERO: PartitionId = PartitionId { topic: 1, index: 0 };
/// When the topic was created. Producer ids above it are newer than the topic.
const CREATED: u64 = 100;

fn batch(count: u32, timestamp_max: i64) -> RecordBatch {
    RecordBatch { data: vec![count as u8; 10].into(), count, timestamp_max, sequence: None }
}

fn sequenced(producer: u64, epoch: u32, first: u32, count: u32) -> RecordBatch {
    RecordBatch { sequence: Some(ProducerSequence { producer, epoch, first }), ..batch(count, 0) }
}

fn new_game() -> Game {
    let mut game = Game::new();
    Topics::new(&mut game);
    game
}

impl Game {
    fn append(&mut self, id: PartitionId, batches: Vec<RecordBatch>, pipe: Option<PipeMark>) -> Vec<(Status, u64)> {
        let append = AppendRecords { partition: Some(id), batches, pipe, created_hlc: CREATED };
        match self.apply(self.owner(id.token()).0, Body::AppendRecords(append)).result {
            Some(outcome::Result::RecordsAppended(appended)) => {
                appended.results.iter().map(|result| (result.status(), result.base_offset)).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    fn send(&mut self, batch: RecordBatch) -> (Status, u64) {
        self.append(ZERO, vec![batch], None)[0]
    }

    fn trim(&mut self, id: PartitionId, action: Action) {
        let trim = TrimPartition { partition: Some(id), action: Some(action) };
        self.apply(self.owner(id.token()).0, Body::TrimPartition(trim));
    }

    fn partition(&self, id: PartitionId) -> (View, Partition) {
        let view = self.view_of(id.token());
        let partition = view.partition(id).expect("reads");
        (view, partition)
    }

    fn increment(&mut self, player: &str, family: &str, cells: usize, ttl_ms: Option<u64>) {
        let mutation = |qualifier: usize| Mutation {
            family: family.to_owned(),
            qualifier: format!("q{qualifier:03}"),
            change: Some(Change::Increment(1)),
            ttl_ms,
            ..Mutation::default()
        };
        self.mutate(player, (0..cells).map(mutation).collect());
    }
}

#[derive(Clone, Debug)]
pub enum TopicStep {
    Append(u32, Vec<(u32, i64)>),
    Trim(u32, u64),
    Delete(u32),
}

/// A partition's start offset, and the base offset, count and timestamp of every batch.
#[derive(Clone, Default)]
struct Model(u64, Vec<(u64, u32, i64)>);

impl Model {
    fn end(&self) -> u64 {
        self.1.last().map_or(0, |(base, count, _)| base + u64::from(*count))
    }

    fn from(&self, offset: u64) -> impl Iterator<Item = (u64, u32, i64)> {
        self.1.iter().copied().filter(move |(base, count, _)| base + u64::from(*count) > offset)
    }
}

/// The number of partitions that the steps change. The next one has the batches of a producer and of a sink.
const PARTITIONS: u32 = 4;

fn id(index: u32) -> PartitionId {
    PartitionId { index, ..ZERO }
}

/// Appends one batch as an idempotent producer and one as a sink, and asserts the status of both.
fn send_numbered(game: &mut Game, expected: Status) {
    assert_eq!(game.append(id(PARTITIONS), vec![sequenced(200, 0, 0, 1)], None)[0].0, expected);
    assert_eq!(game.append(id(PARTITIONS), vec![batch(1, 0)], Some(PipeMark { pipe: 1, number: 1 }))[0].0, expected);
}

pub struct Topics {
    partitions: Vec<Model>,
    has_sent_numbered: bool,
}

impl Feature for Topics {
    type Step = TopicStep;

    fn new(game: &mut Game) -> Self {
        game.apply(FIRST, Body::TrimPartition(TrimPartition::default()));
        Self { partitions: vec![Model::default(); PARTITIONS as usize], has_sent_numbered: false }
    }

    fn step() -> BoxedStrategy<TopicStep> {
        let batches = prop::collection::vec((1..6_u32, 0..50_i64), 1..4);
        prop_oneof![
            12 => (0..PARTITIONS, batches).prop_map(|(at, all)| TopicStep::Append(at, all)),
            3 => (0..PARTITIONS, 0..40_u64).prop_map(|(at, before)| TopicStep::Trim(at, before)),
            1 => (0..PARTITIONS).prop_map(TopicStep::Delete),
        ]
        .boxed()
    }

    fn run(&mut self, game: &mut Game, step: TopicStep) {
        match step {
            TopicStep::Append(at, all) => {
                let results = game.append(id(at), all.iter().map(|(count, time)| batch(*count, *time)).collect(), None);
                for ((count, time), result) in all.into_iter().zip(results) {
                    let model = &mut self.partitions[at as usize];
                    assert_eq!(result, (Status::Stored, model.end()));
                    model.1.push((model.end(), count, time));
                }
            }
            TopicStep::Trim(at, before) => {
                game.trim(id(at), Action::BeforeOffset(before));
                let model = &mut self.partitions[at as usize];
                model.0 = before.clamp(model.0, model.end());
            }
            TopicStep::Delete(at) => {
                game.trim(id(at), Action::Delete(true));
                self.partitions[at as usize] = Model::default();
            }
        }
    }

    fn fill(&mut self, game: &mut Game) {
        (0..PARTITIONS).for_each(|at| self.run(game, TopicStep::Append(at, vec![(2, 7)])));
        send_numbered(game, Status::Stored);
        self.has_sent_numbered = true;
    }

    fn players(&self) -> Vec<String> {
        Vec::new()
    }

    fn split_points(&self) -> Vec<Token> {
        (0..=PARTITIONS).map(|index| id(index).token()).collect()
    }

    fn forget(&mut self, _: &mut Game, _: usize) -> Vec<String> {
        unreachable!("records have no players")
    }

    fn check(&mut self, game: &Game) {
        for (index, model) in (0..).zip(&self.partitions) {
            let (_, partition) = game.partition(id(index));
            assert_eq!((partition.start_offset, partition.end_offset), (model.0, model.end()));
        }
        for view in game.views() {
            let owns = |partition: &Partition| view.range().contains(partition.id.expect("has an id").token());
            assert!(view.partitions().expect("reads").iter().all(owns), "a split left a partition behind");
        }
    }

    fn finish(&mut self, game: &mut Game) {
        for (index, model) in (0..).zip(&self.partitions) {
            let (view, partition) = game.partition(id(index));
            for offset in 0..model.end() + 2 {
                let read = view.record_batches(&partition, offset, 25).expect("reads");
                let read: Vec<_> =
                    read.iter().map(|batch| (batch.base_offset, batch.count, batch.timestamp_max)).collect();
                assert_eq!(read, model.from(offset).take(if offset < model.0 { 0 } else { 2 }).collect::<Vec<_>>());
            }
            for time in 0..51 {
                let found = view.batch_at_time(&partition, 0, time).expect("reads").map(|batch| batch.base_offset);
                assert_eq!(found, model.from(model.0).find(|batch| batch.2 >= time).map(|batch| batch.0));
            }
        }
        send_numbered(game, if self.has_sent_numbered { Status::Duplicate } else { Status::Stored });
        (0..=PARTITIONS).for_each(|index| game.trim(id(index), Action::Delete(true)));
    }
}

#[test]
fn partitions_match_a_list_of_batches() {
    run_alone::<Topics>(tier::pick(48, 2_000), 60);
}

#[test]
fn an_idempotent_producer_follows_kafkas_rules_across_a_split() {
    let mut game = new_game();
    assert_eq!(game.send(sequenced(200, 0, 2, 2)), (Status::OutOfOrder, 0), "the second batch overtook the first");
    for number in 0..6 {
        assert_eq!(game.send(sequenced(200, 0, 2 * number, 2)), (Status::Stored, 2 * u64::from(number)));
    }
    game.split(ZERO.token());
    let stale = game.apply(FIRST, Body::AppendRecords(AppendRecords { partition: Some(ZERO), ..Default::default() }));
    assert!(matches!(stale.result, Some(outcome::Result::Rejected(found)) if found.reason() == Reason::Reroute));
    assert_eq!(game.send(sequenced(200, 0, 2, 2)), (Status::Duplicate, 2));
    for (epoch, first, count) in [(0, 0, 2), (0, 10, 3), (0, 13, 1), (1, 12, 1)] {
        assert_eq!(game.send(sequenced(200, epoch, first, count)).0, Status::OutOfOrder, "{epoch} {first}");
    }
    assert_eq!(game.send(sequenced(200, 1, 0, 1)), (Status::Stored, 12));
    assert_eq!(game.send(sequenced(200, 0, 12, 1)).0, Status::Fenced);
    // A producer that is older than the topic starts anywhere, and sequence numbers wrap around.
    assert_eq!(game.send(sequenced(CREATED, 0, i32::MAX.cast_unsigned() - 1, 5)), (Status::Stored, 13));
    assert_eq!(game.send(sequenced(CREATED, 0, 3, 1)), (Status::Stored, 18));
}

#[test]
fn producers_are_bounded_and_an_expired_one_continues() {
    let mut game = new_game();
    let all = (0..=PARTITION_PRODUCERS_MAX).map(|producer| sequenced(200 + producer, 0, 0, 1)).collect();
    let results = game.append(ZERO, all, None);
    assert_eq!(results.iter().position(|result| result.0 != Status::Stored), Some(results.len() - 1));
    assert_eq!(results.last().map(|result| result.0), Some(Status::TooManyProducers));
    let forget = |game: &mut Game| loop {
        let (view, partition) = game.partition(ZERO);
        match view.expired_producers(&partition, game.now()).expect("reads") {
            Some(action) => game.trim(ZERO, action),
            None => return partition.producers,
        }
    };
    assert_eq!(forget(&mut game), PARTITION_PRODUCERS_MAX / 2);
    game.wait(86_400_001);
    assert_eq!(game.send(sequenced(200, 0, 1, 1)).0, Status::Stored);
    assert_eq!(forget(&mut game), 1);
}

#[test]
fn a_sink_appends_each_number_once() {
    let mut game = new_game();
    let mut send = |pipe, number| game.append(ZERO, vec![batch(1, 0), batch(2, 0)], Some(PipeMark { pipe, number }))[1];
    assert_eq!(send(1, 0), (Status::Stored, 1));
    assert_eq!(send(1, 0).0, Status::Duplicate);
    assert_eq!(send(1, 5), (Status::Stored, 4));
    assert_eq!(send(1, 4).0, Status::Duplicate);
    assert_eq!(send(2, 4), (Status::Stored, 7));
}

#[test]
fn retention_counts_from_the_append_and_keeps_the_configured_size() {
    let mut game = new_game();
    for _ in 0..10 {
        game.wait(1_000);
        game.send(batch(2, i64::MAX));
    }
    let (view, partition) = game.partition(ZERO);
    let expired = |retention_ms, retention_bytes| {
        let topic = Topic { retention_ms, retention_bytes, ..Topic::named("t") };
        view.expired_records(&topic, &partition, Hlc::from_millis(game.now_ms() + 1)).expect("reads")
    };
    let before = |offset| Some(Action::BeforeOffset(offset));
    assert_eq!([expired(0, 0), expired(8_900, 0), expired(0, 95)], [None, None, None]);
    assert_eq!([expired(3_500, 0), expired(0, 35), expired(0, 30)], [before(12), before(12), before(14)]);
    assert_eq!([expired(3_500, 10), expired(3_500, 80)], [before(18), before(12)]);
}

#[test]
fn a_family_scan_pages_by_token_and_skips_other_families() {
    let mut game = new_game();
    let mut players: Vec<String> = (0..20).map(|number| format!("p{number}")).collect();
    for (number, player) in players.iter().enumerate() {
        for (family, cells) in [("a", 5 * number), ("_galoo.wanted", 2), ("Z", 4 * number)] {
            game.increment(player, family, cells, None);
        }
    }
    game.increment("expired", "_galoo.wanted", 1, Some(5));
    game.increment("partly", "a", 1, None);
    game.increment("partly", "_galoo.wanted", 1, Some(5));
    game.wait(10);
    let view = game.view_of(Token(0));
    let mut from = Some(Token(0));
    let mut found = Vec::new();
    while let Some(token) = from {
        let page = view.family_page("_galoo.wanted", token, 3).expect("reads");
        assert!(page.cells.len() <= 6);
        found.extend(page.cells.into_iter().map(|(player, _)| player));
        from = page.next;
    }
    players.sort_by_key(|player| Token::of(player));
    assert_eq!(found, players.iter().flat_map(|player| [player.clone(), player.clone()]).collect::<Vec<_>>());
    let version = |player| view.last_write_version(player).expect("reads");
    assert_eq!((version("expired"), version("absent"), version("partly") > 0), (0, 0, true));
    let columns = galoo_storage::columns::Columns::read(std::slice::from_ref(&view), &Default::default(), usize::MAX);
    assert!(!columns.expect("reads").narrow().contains_key("_galoo.wanted"));
}

#[test]
fn partition_formats_match_their_golden_bytes() {
    let mut game = new_game();
    game.send(sequenced(200, 1, 0, 2));
    game.wait(86_400_001);
    game.send(sequenced(201, 0, 0, 3));
    game.append(PartitionId { topic: 2, index: 5 }, vec![batch(1, -1)], Some(PipeMark { pipe: 3, number: 4 }));
    game.append(PartitionId { topic: 3, index: 0 }, vec![batch(1, 7)], None);
    game.trim(PartitionId { topic: 3, index: 0 }, Action::Delete(true));
    game.trim(ZERO, Action::BeforeOffset(3));
    let (view, partition) = game.partition(ZERO);
    let idle = view.expired_producers(&partition, game.now()).expect("reads");
    game.trim(ZERO, idle.expect("the first producer is idle"));

    let rows = formats::rows(game.engine()).into_iter();
    let mut lines: Vec<_> = rows
        .map(|(family, key, value)| format!("{} {} {}", family.name(), hex::encode(key), hex::encode(value)))
        .collect();
    lines.extend(game.commands().iter().map(hex::encode));
    expect_lines("partitions.txt", &lines);
}
