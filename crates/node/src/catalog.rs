//! Definitions stored in the meta group: games, cell families, declared properties, rollups, views and users.

pub(crate) mod api_keys;
pub(crate) mod applications;
pub(crate) mod declaration;
pub(crate) mod documents;
mod entity_kinds;
pub(crate) mod families;
pub(crate) mod games;
pub(crate) mod history_retention;
mod ingest_policy;
pub(crate) mod invariants;
pub(crate) mod lookups;
pub(crate) mod player_tokens;
pub(crate) mod properties;
mod property_indexes;
pub(crate) mod publications;
pub(crate) mod reconciler;
mod relations;
pub(crate) mod replicas;
pub(crate) mod users;
pub(crate) mod views;

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
};

use galoo_proto::RollupId;

use crate::{
    Clock, Dispatcher, LocalNode, Reads,
    features::{rollup::catalog::Verified, topic::lease::TopicLease},
};

/// Reads and changes the definitions in the meta group, and propagates them to the shards.
pub struct Catalog {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) clock: Arc<Clock>,
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(crate) reads: Arc<Reads>,
    /// The latest verification result of each rollup and tier.
    pub(crate) verified: Mutex<HashMap<(RollupId, usize), Verified>>,
    pub(crate) topic_lease: TopicLease,
}

impl Catalog {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        clock: &Arc<Clock>,
        dispatcher: &Arc<Dispatcher>,
        reads: &Arc<Reads>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            clock: clock.clone(),
            dispatcher: dispatcher.clone(),
            reads: reads.clone(),
            verified: Mutex::default(),
            topic_lease: TopicLease::default(),
        })
    }
}
