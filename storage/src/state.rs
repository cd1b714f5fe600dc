//! Player state: cells, their history, transactions, and the deduplication of retries.

pub mod cell;
pub(crate) mod cell_ops;
pub(crate) mod cells;
pub mod columns;
pub(crate) mod event_ids;
pub(crate) mod families;
pub(crate) mod idempotency;
pub(crate) mod invariants;
pub(crate) mod locks;
pub(crate) mod overflow;
mod prefetch;
pub(crate) mod preview;
pub(crate) mod producers;
pub(crate) mod read;
mod retirement;
mod row_header;
pub(crate) mod transactions;
pub(crate) mod transitions;
