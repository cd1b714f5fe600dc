//! Idempotent producers write to a topic, while the members of a consumer group read it and commit their offsets.
//!
//! The topic and the group have the game's name. Consumers rejoin after every error of the group and at random, and
//! partitions change their owner in every generation.

mod broker;
mod member;

use anyhow::{Result, ensure};
use async_trait::async_trait;
use galoo_checkers::{Anomaly, history::Operation};

use self::{broker::Broker, member::Member};
use crate::{Definition, Failure, Process, Requirement, Target, Workload};

pub(crate) const DEFINITION: Definition = Definition {
    name: "kafka",
    summary: "Records are stored once at consecutive offsets, and a group's committed offsets never go back",
    requires: Requirement::Kafka,
    stores_events: false,
    clients: 32,
    essential: &["append", "join", "heartbeat", "poll", "commit", "committed", "scan"],
    create: || Box::new(Kafka),
};

const PARTITIONS: u8 = 4;

struct Kafka;

/// Sends each batch until it is acknowledged. Returns once the run has ended.
async fn produce(target: &Target, process: &mut Process) -> Option<()> {
    let mut broker = Broker::new(target, process.id);
    let producer = loop {
        process.proceed().await.then_some(())?;
        if let Ok(producer) = process.call("register", (), broker.init_producer()).await {
            break producer;
        }
    };
    let (mut sequences, mut values) = ([0; PARTITIONS as usize], process.id as u64 * 1_000_000_000..);
    loop {
        let (partition, count) =
            (process.rng.next_below(PARTITIONS.into()) as u8, 1 + process.rng.next_below(3) as usize);
        let batch: Vec<u64> = values.by_ref().take(count).collect();
        let input: Vec<_> = batch.iter().map(|value| (partition, *value)).collect();
        let sequence = &mut sequences[usize::from(partition)];
        loop {
            process.proceed().await.then_some(())?;
            let result = process.call("append", &input, broker.produce(producer, partition, *sequence, &batch)).await;
            // Some acknowledged batches are sent again, as if the response had been lost.
            if result.is_ok() && !process.rng.percent(2) {
                break;
            }
        }
        *sequence += count as i32;
    }
}

/// Joins the group and consumes for one generation.
async fn consume(member: &mut Member, broker: &mut Broker, process: &mut Process) -> Result<(), Failure> {
    let (generation, assigned) = process.call("join", (), member.join()).await?;
    let mut offsets = process.call("committed", (), member.committed()).await?;
    offsets.retain(|(partition, _)| assigned.contains(partition));
    while process.proceed().await && !process.rng.percent(2) {
        for (partition, offset) in &mut offsets {
            let fetched = process.call("poll", (*partition, *offset), broker.fetch(*partition, *offset)).await;
            let Ok([span]) = fetched else { break };
            if let Some(&(last, _)) = span.entries.last() {
                *offset = last + 1;
                process.call("commit", (*partition, *offset), member.commit(*partition, *offset)).await?;
            }
        }
        process.call("heartbeat", generation, member.heartbeat()).await?;
    }
    Ok(())
}

#[async_trait]
impl Workload for Kafka {
    async fn setup(&self, target: &Target) -> Result<()> {
        Broker::new(target, 0).create_topic().await.map_err(Failure::into_error)
    }

    async fn client(&self, target: &Target, process: &mut Process) {
        // Every second client consumes, until there are as many consumers as partitions.
        if process.id.is_multiple_of(2) || process.id / 2 >= usize::from(PARTITIONS) {
            produce(target, process).await;
            return;
        }
        let (mut member, mut broker) = (Member::new(target, process.id), Broker::new(target, process.id));
        while process.proceed().await {
            let _ = consume(&mut member, &mut broker, process).await;
        }
        let _ = process.call("leave", (), member.leave()).await;
    }

    async fn finish(&self, target: &Target, process: &mut Process) -> Result<()> {
        let node = process.rng.next_below(target.kafka.len() as u64) as usize;
        let mut broker = Broker::new(target, node);
        for partition in 0..PARTITIONS {
            let (mut offset, mut complete) = (0, false);
            while !complete {
                let fetch = broker.fetch(partition, offset);
                let [span] = process.call("scan", (partition, offset), fetch).await.map_err(Failure::into_error)?;
                let next = span.entries.last().map_or(offset, |last| last.0 + 1);
                ensure!(span.complete || next > offset, "partition {partition} has no record at offset {offset}");
                (offset, complete) = (next, span.complete);
            }
        }
        process
            .call("committed", (), Member::new(target, node).committed())
            .await
            .map(drop)
            .map_err(Failure::into_error)
    }

    fn check(&self, history: &[Operation]) -> Vec<Anomaly> {
        galoo_checkers::kafka::check(history)
    }

    async fn teardown(&self, target: &Target) -> Result<()> {
        // This fails if a member could not leave. The group then expires by itself.
        let _ = Member::new(target, 0).delete_group().await;
        Broker::new(target, 0).delete_topic().await.map_err(Failure::into_error)
    }
}
