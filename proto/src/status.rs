//! Values that are derived from a status.

use crate::admin::ShardStatus;

impl ShardStatus {
    /// Returns the size of one replica in bytes: its events and its state.
    pub fn bytes(&self) -> u64 {
        self.segment_bytes + self.chunk_bytes + self.state_bytes
    }
}
