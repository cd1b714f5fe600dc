//! Producers: deduplication, fencing and registration times.

use galoo_node::service::PartResult;
use galoo_proto::{
    Hlc,
    command::{BatchId, rejection::Reason},
    data::AppendRequest,
};

use crate::{
    harness::{Cluster, TestNode},
    requests::{GAME, batch, login},
};

/// Registers a producer and returns the id of its first batch.
fn register(node: &TestNode) -> BatchId {
    let producer_id = "source:shop";
    let registered_at = node.run(node.writes().register_producer(GAME, producer_id)).expect("the producer registers");
    BatchId { producer_id: producer_id.into(), registered_at: registered_at.0, ..BatchId::default() }
}

fn one_event(id: BatchId) -> AppendRequest {
    AppendRequest { producer: Some(id), ..batch(vec![login("ann", 1)]) }
}

/// Appends one event as batch `number` of `producer`.
fn append(node: &TestNode, producer: &BatchId, number: u64) -> PartResult {
    let id = BatchId { number, acked_below: number, ..producer.clone() };
    node.run(node.writes().append(one_event(id))).expect("the batch is valid").remove(0)
}

/// Asserts that the shard accepted one event, and returns whether it was a duplicate.
fn is_duplicate(part: PartResult) -> bool {
    let appended = part.result.expect("the shard responds").expect("the shard accepts");
    assert!(appended.duplicate || appended.count == 1, "{appended:?}");
    appended.duplicate
}

/// A producer with a higher epoch fences its predecessor, and the predecessor's batches still deduplicate (P3, exactly
/// once).
#[test]
fn a_producer_of_a_lower_epoch_is_refused() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    let old = register(node);
    assert!(!is_duplicate(append(node, &old, 0)));

    let new = BatchId { epoch: 7, ..register(node) };
    assert!(is_duplicate(append(node, &new, 0)));
    let rejection = append(node, &old, 1).result.unwrap().unwrap_err();
    assert_eq!((rejection.reason(), rejection.limit), (Reason::ProducerFenced, 7));
    assert!(!is_duplicate(append(node, &new, 1)));
    assert_eq!(node.events().len(), 2);
}

/// A registration time in the future is rejected, because evicting that producer would expire all producers that
/// registered before that time.
#[test]
fn a_producer_registration_with_a_future_timestamp_is_rejected() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    let producer = register(node);
    let now_ms = Hlc(producer.registered_at).millis();
    let ahead_by = |ms: u64| BatchId { registered_at: Hlc::from_millis(now_ms + ms).0, ..producer.clone() };

    let Err(error) = node.run(node.writes().append(one_event(ahead_by(600_000)))) else {
        panic!("a registration that is ten minutes ahead was accepted");
    };
    let error = error.to_string();
    assert!(error.contains("producer.registered_at is") && error.contains("the limit is"), "{error}");

    // The producer may have registered at a node whose clock is slightly ahead.
    assert!(!is_duplicate(append(node, &ahead_by(1_000), 0)));
}
