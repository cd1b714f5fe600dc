//! Standalone sketches, for queries that regroup a rollup's rows.

use super::{accumulator::Accumulator, cell::Value};
use crate::{
    Error, Result,
    rollup::{Accuracy, Aggregate, definition::Part},
};

/// A sketch of distinct values or of quantiles, merged from any number of rollup rows.
#[derive(Clone, Debug)]
pub struct Sketch {
    aggregate: Aggregate,
    part: Part,
    merged: Accumulator,
}

impl Aggregate {
    /// Returns whether the aggregate is computed from a sketch. Such aggregates are combined by merging their sketches,
    /// not their values.
    pub fn has_sketch(&self) -> bool {
        matches!(self, Self::DistinctPlayers(Accuracy::Approximate) | Self::DistinctValues(_) | Self::Quantile(..))
    }
}

impl Sketch {
    /// Returns an empty sketch, or `None` if the aggregate does not use one.
    pub fn new(aggregate: &Aggregate) -> Option<Self> {
        let part = aggregate.part().filter(|_| aggregate.has_sketch())?;
        Some(Self { aggregate: aggregate.clone(), merged: Accumulator::new(&part), part })
    }

    /// Merges an encoded sketch of the same aggregate, from [`encode`](Self::encode) or
    /// [`RollupRow::sketch`](crate::rollup::read::RollupRow::sketch).
    ///
    /// # Errors
    /// Fails if the bytes are not a valid sketch.
    pub fn merge(&mut self, mut encoded: &[u8]) -> Result<()> {
        let more = Accumulator::decode(&self.part, &mut encoded).ok_or_else(|| Error::row("sketch", "malformed"))?;
        self.merged.merge(&more);
        Ok(())
    }

    /// Encodes the sketch in the format used in cells.
    pub fn encode(&self) -> Vec<u8> {
        let mut encoded = Vec::new();
        self.merged.encode(&mut encoded);
        encoded
    }

    /// Returns the aggregate's value.
    pub fn value(&self) -> Value<'_> {
        // Only integer sums can fail.
        self.merged.value(&self.aggregate).unwrap_or(Value::Null)
    }

    /// Returns the approximate memory usage in bytes.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.merged.heap_bytes()
    }
}
