//! Shows a snapshot of a shard as if it had resolved some committed transactions.
//!
//! The intents are evaluated by the same code that applies them later, so cells, history and leaderboards get their
//! final values. Events are left out: their sequence numbers depend on the commands that precede the actual resolution.

use std::sync::Arc;

use galoo_proto::{
    Keyspace,
    command::{AliasChange, ResolveTransaction, alias_change::Step},
    record,
};

use crate::{
    Result,
    engine::{Reader, patched::PatchedReader},
    shard::apply_batch::ApplyBatch,
};

/// A snapshot with resolved transactions.
pub(crate) struct Preview {
    pub(crate) reader: Arc<dyn Reader>,
    pub(crate) state: record::ShardState,
    /// Whether a transaction has events in this shard.
    pub(crate) omits_events: bool,
}

impl Preview {
    pub(crate) fn new(
        reader: Arc<dyn Reader>,
        keyspace: Keyspace,
        state: record::ShardState,
        resolutions: &[ResolveTransaction],
    ) -> Result<Self> {
        let mut preview = Self { reader, state, omits_events: false };
        let mut left = resolutions.iter().peekable();
        while left.peek().is_some() {
            let mut batch = ApplyBatch::new(preview.reader.clone(), keyspace, preview.state, Arc::default(), false)?;
            batch.format = preview.state.version;
            while let Some(resolve) = left.next_if(|_| !batch.must_be_written()) {
                batch.resolve_intents(resolve, |intent| {
                    let events = intent.write.as_mut().map(|write| std::mem::take(&mut write.events));
                    preview.omits_events |= events.is_some_and(|events| !events.is_empty());
                    intent.properties.clear();
                    // So are moves and corrections, whose numbers and times depend on the order of the resolutions.
                    let changes_events = |change: &mut AliasChange| {
                        matches!(change.step, Some(Step::MoveOut(_) | Step::MoveIn(_) | Step::Correct(_)))
                    };
                    preview.omits_events |= intent.alias_change.take_if(changes_events).is_some();
                })?;
            }
            let (state, changes) = batch.into_changes();
            preview.state = state;
            preview.reader = Arc::new(PatchedReader::new(preview.reader, changes));
        }
        Ok(preview)
    }
}
