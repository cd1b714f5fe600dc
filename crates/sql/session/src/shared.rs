//! The state that all sessions of one protocol share.

use std::sync::Arc;

use crate::{Activity, PgLimits, SqlBackend, catalog::Catalogs, plan::coalesce::QueryCoalescer};

/// The backend, limits and caches that all sessions of one protocol share.
#[derive(Clone)]
pub struct Shared {
    /// Supplies the tables and runs DDL.
    pub backend: Arc<dyn SqlBackend>,
    /// The limits of connections and statements.
    pub limits: PgLimits,
    /// The registry of open connections and running statements.
    pub activity: Arc<Activity>,
    pub(crate) catalogs: Arc<Catalogs>,
    pub(crate) coalescer: Arc<QueryCoalescer>,
}

impl Shared {
    /// Creates the state with empty caches.
    pub fn new(backend: Arc<dyn SqlBackend>, activity: Arc<Activity>, limits: PgLimits) -> Self {
        Self { backend, limits, activity, catalogs: Arc::default(), coalescer: Arc::default() }
    }
}
