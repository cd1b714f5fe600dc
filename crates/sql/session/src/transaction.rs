//! Isolation levels, and the snapshot that a transaction holds.
//!
//! Under `READ COMMITTED`, the default, each statement reads its own snapshot. Under `REPEATABLE READ` and
//! `SERIALIZABLE`, the first query opens a snapshot that all later ones read. Both levels are snapshot isolation: a
//! commit fails if another transaction has changed a lookup table that this one changed. That is serializable only for a
//! transaction that writes nothing, so `SERIALIZABLE` refuses writes.

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use galoo_pgtypes::sqlstate;
use galoo_storage::view::View;
use tokio::sync::OnceCell;

use crate::{SqlError, definitions::Definitions, write::Lookups};

/// A transaction isolation level.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Isolation {
    /// Behaves as [`Self::ReadCommitted`], as in PostgreSQL.
    ReadUncommitted,
    /// One snapshot per statement.
    #[default]
    ReadCommitted,
    /// One snapshot per transaction.
    RepeatableRead,
    /// One snapshot per transaction.
    Serializable,
}

impl Isolation {
    /// Parses a level's name, ignoring case.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let all = [Self::ReadUncommitted, Self::ReadCommitted, Self::RepeatableRead, Self::Serializable];
        all.into_iter().find(|level| level.name().eq_ignore_ascii_case(name))
    }

    /// Returns whether all queries of a transaction read one snapshot.
    pub(crate) fn holds_snapshot(self) -> bool {
        matches!(self, Self::RepeatableRead | Self::Serializable)
    }

    /// Returns the name that `SHOW transaction_isolation` reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::ReadUncommitted => "read uncommitted",
            Self::ReadCommitted => "read committed",
            Self::RepeatableRead => "repeatable read",
            Self::Serializable => "serializable",
        }
    }
}

/// The views and lookup tables that all queries of a transaction read. The backend fills it for the first one. Clones
/// share the contents.
#[derive(Clone, Default)]
pub struct TransactionSnapshot(
    pub(crate) Arc<OnceCell<Arc<[View]>>>,
    pub(crate) Arc<OnceCell<Lookups>>,
    Arc<Mutex<Option<Definitions>>>,
);

impl TransactionSnapshot {
    /// Returns a snapshot without shards and lookup tables, for queries that read only temporary tables.
    pub(crate) fn empty() -> Self {
        let shards = Arc::new(OnceCell::from(Arc::<[View]>::default()));
        Self(shards, Arc::new(OnceCell::from(Lookups::default())), Arc::default())
    }

    /// Locks the SQL views and schemas that belong to the lookup tables, whose names a later rename changes. `None`
    /// stands for the newest ones.
    pub(crate) fn definitions(&self) -> MutexGuard<'_, Option<Definitions>> {
        self.2.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for TransactionSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransactionSnapshot").field("is_open", &self.0.initialized()).finish()
    }
}

/// The current transaction of a connection, explicit or implicit.
#[derive(Debug, Clone, Default)]
pub(crate) struct Transaction {
    /// `None` until the level is fixed by `BEGIN`, `SET TRANSACTION` or a query.
    pub(crate) isolation: Option<Isolation>,
    /// Whether the transaction began with `BEGIN`.
    pub(crate) is_block: bool,
    has_queried: bool,
    snapshot: TransactionSnapshot,
}

impl Transaction {
    /// Returns a transaction whose queries all read `snapshot`.
    pub(crate) fn holding(snapshot: TransactionSnapshot) -> Self {
        Self { isolation: Some(Isolation::RepeatableRead), snapshot, ..Self::default() }
    }

    /// Sets the isolation level, which cannot change after the first query.
    pub(crate) fn set_isolation(&mut self, level: Isolation) -> Result<(), SqlError> {
        if self.has_queried && self.isolation != Some(level) {
            return Err(SqlError::new(
                sqlstate::ACTIVE_SQL_TRANSACTION,
                "SET TRANSACTION ISOLATION LEVEL must be called before any query",
            ));
        }
        self.isolation = Some(level);
        Ok(())
    }

    /// Lets later queries see the newest SQL views, including one that the transaction has just defined.
    pub(crate) fn refresh_definitions(&self) {
        *self.snapshot.definitions() = None;
    }

    /// Registers a query. Returns the transaction's snapshot, or `None` if the query opens its own.
    pub(crate) fn query(&mut self, default: Isolation) -> Option<TransactionSnapshot> {
        self.has_queried = true;
        let level = *self.isolation.get_or_insert(default);
        level.holds_snapshot().then(|| self.snapshot.clone())
    }
}
