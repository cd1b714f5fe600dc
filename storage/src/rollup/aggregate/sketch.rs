//! Sketches apart from their cells, for whoever makes other groups of a rollup's rows.

use super::{accumulator::Accumulator, cell::Value};
use crate::{
    Error, Result,
    rollup::{Aggregate, definition::Part},
};

/// The players, or the quantiles, of any number of rows.
#[derive(Clone, Debug)]
pub struct Sketch {
    aggregate: Aggregate,
    part: Part,
    merged: Accumulator,
}

impl Aggregate {
    /// Whether it is read out of a sketch: its values do not add up, and its sketches do.
    pub fn has_sketch(&self) -> bool {
        matches!(self, Self::DistinctPlayers | Self::Quantile(..))
    }
}

impl Sketch {
    /// An empty one, if the aggregate has one.
    pub fn new(aggregate: &Aggregate) -> Option<Self> {
        let part = aggregate.part().filter(|_| aggregate.has_sketch())?;
        Some(Self { aggregate: aggregate.clone(), merged: Accumulator::new(&part), part })
    }

    /// Adds one of the same aggregate, as [`encode`](Self::encode) or a [row](crate::rollup::read::RollupRow::sketch) gives it.
    ///
    /// # Errors
    /// The bytes are none.
    pub fn merge(&mut self, mut encoded: &[u8]) -> Result<()> {
        let more = Accumulator::decode(&self.part, &mut encoded).ok_or_else(|| Error::row("sketch", "malformed"))?;
        self.merged.merge(&more);
        Ok(())
    }

    /// Its bytes, as they are in a cell.
    pub fn encode(&self) -> Vec<u8> {
        let mut encoded = Vec::new();
        self.merged.encode(&mut encoded);
        encoded
    }

    /// The aggregate's value.
    pub fn value(&self) -> Value<'_> {
        // Only sums fail.
        self.merged.value(&self.aggregate).unwrap_or(Value::Null)
    }

    /// Bytes that it takes, about.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.merged.heap_bytes()
    }
}
