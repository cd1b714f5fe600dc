//! Publishes the lag of consumer groups as a gauge and in the node's activity report.
//!
//! Each group is measured by [one broker](measured_ranges) near its row, from its stored offsets. A group whose consumers
//! have all stopped therefore keeps its series.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap, hash_map::Entry},
    time::Duration,
};

use galoo_proto::{admin::ConsumerLag, pipes::PartitionStatus};
use tracing::debug;

use super::{
    Groups,
    ownership::measured_ranges,
    row::{Failure, Opened, scan_heads, timed},
};

/// The pause between two measurements.
const INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of groups that a node measures. Groups with members come first.
const GROUPS_MAX: usize = 500;
/// Maximum number of series that a node publishes.
const SERIES_MAX: usize = 2_000;

/// The unconsumed records by group and topic.
type Lags = BTreeMap<(String, String), u64>;

/// Returns the records after a committed offset that the partition still stores.
fn records_after(offset: i64, partition: &PartitionStatus) -> u64 {
    partition.end_offset.saturating_sub(u64::try_from(offset).unwrap_or(0).max(partition.start_offset))
}

impl Groups {
    /// Updates the gauge until the future is dropped.
    #[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
    pub(super) async fn publish_lag(&self) {
        let set = |(group, topic): &(String, String), value: f64| {
            let labels = [("consumer_group", group.clone()), ("topic", topic.clone())];
            metrics::gauge!("galoo_kafka_consumer_lag_records", &labels).set(value);
        };
        let mut published = Lags::new();
        loop {
            tokio::time::sleep(INTERVAL).await;
            // An unknown lag has no series, because an old value would look healthy.
            let lags = self.measure_lag().await.inspect_err(|error| debug!(%error, "cannot measure consumer lag"));
            let lags = lags.unwrap_or_default();
            published.keys().filter(|series| !lags.contains_key(*series)).for_each(|series| set(series, f64::NAN));
            lags.iter().for_each(|(series, records)| set(series, *records as f64));
            let report =
                lags.clone().into_iter().map(|((group, topic), records)| ConsumerLag { group, topic, records });
            self.node.activity().set_consumer_lag(report.collect());
            published = lags;
        }
    }

    async fn measure_lag(&self) -> Result<Lags, Failure> {
        let (meta, mut lags) = (self.node.meta(), Lags::new());
        let topics: HashMap<u64, _> = meta.topics().map(|topic| (topic.id, topic)).collect();
        if topics.is_empty() {
            return Ok(lags);
        }
        let mut heads = Vec::new();
        for tokens in measured_ranges(&self.node) {
            heads.extend(scan_heads(&self.node, tokens).await?);
        }
        heads.sort_by_key(|(_, head)| Reverse(head.has_members));
        let mut statuses: HashMap<u64, Vec<PartitionStatus>> = HashMap::new();
        for (group, _) in heads.into_iter().take(GROUPS_MAX) {
            let (_, _, offsets) = Opened::new(&self.node, &group).await?.load().await?;
            for ((topic, index), committed) in offsets {
                let Some(topic) = topics.get(&topic) else { continue };
                let partitions = match statuses.entry(topic.id) {
                    Entry::Occupied(cached) => cached.into_mut(),
                    Entry::Vacant(new) => new.insert(timed(self.node.writes().partition_statuses(topic)).await?),
                };
                let series = (group.clone(), topic.name.clone());
                if lags.len() >= SERIES_MAX && !lags.contains_key(&series) {
                    return Ok(lags);
                }
                let records =
                    partitions.get(index as usize).map_or(0, |status| records_after(committed.offset, status));
                *lags.entry(series).or_default() += records;
            }
        }
        Ok(lags)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stored_records_count_as_lag() {
        let partition = PartitionStatus { start_offset: 10, end_offset: 50, bytes: 0 };
        assert_eq!([-1, 3, 20, 50, 70].map(|offset| records_after(offset, &partition)), [40, 40, 30, 0, 0]);
    }
}
