//! Creating, dropping and listing indexes on event properties.
//!
//! Only the list of indexed properties is replicated, as part of the property declarations. Each replica builds its own
//! index files, so the state of an index is collected from the nodes that hold the game's shards.

use std::{collections::BTreeSet, sync::Arc};

use futures::future::join_all;
use galoo_proto::{
    GameId, NodeId,
    admin::{PropertyIndexStatus, SetPropertyIndexRequest, SetPropertyIndexResponse},
    meta::{SetPropertyIndex, meta_command},
    peer::{PropertyIndexProgressRequest, PropertyIndexProgressResponse},
    validate,
};
use galoo_storage::{compaction::property_indexes::indexable_segments, segment::IndexTarget};
use tracing::debug;

use crate::{Catalog, NodeError, ObjectKind, blocking};

impl Catalog {
    /// Creates the index on an event property if `is_indexed`, and otherwise drops it. Returns false if there was
    /// nothing to change.
    ///
    /// Does not wait until the existing events are indexed. [`Self::property_indexes`] reports that progress.
    pub async fn set_property_index(
        self: &Arc<Self>,
        game: &str,
        property: &str,
        is_indexed: bool,
    ) -> Result<bool, NodeError> {
        validate::property_name(property)?;
        // Backends repeat the request at every start, which must not cost a command for each shard. If an earlier
        // attempt missed a shard, its reconciler resends the declarations.
        let (meta, id) = self.read_latest_meta(game).await?;
        let exists = meta.properties(id).is_some_and(|declared| declared.indexed.iter().any(|name| name == property));
        if exists == is_indexed {
            return Ok(false);
        }

        let set = SetPropertyIndex { game: game.to_owned(), property: property.to_owned(), indexed: is_indexed };
        self.change_properties(game, property, meta_command::Body::SetPropertyIndex(set)).await?;
        Ok(true)
    }

    /// Like [`Self::set_property_index`], and adds the state of the index to the result.
    pub async fn change_property_index(
        self: &Arc<Self>,
        request: &SetPropertyIndexRequest,
    ) -> Result<SetPropertyIndexResponse, NodeError> {
        let changed = self.set_property_index(&request.game, &request.property, !request.drop).await?;
        let properties = if request.drop { Vec::new() } else { vec![request.property.clone()] };
        // The index exists, so a failed check must not look like a failed creation.
        let unchecked =
            properties.first().map(|property| PropertyIndexStatus { property: property.clone(), ..Default::default() });
        let index = self.collect_index_progress(&request.game, properties).await.map_or(unchecked, |mut all| all.pop());
        Ok(SetPropertyIndexResponse { changed, index })
    }

    /// Lists a game's indexes on event properties with their state, sorted by property.
    pub async fn property_indexes(&self, game: &str) -> Result<Vec<PropertyIndexStatus>, NodeError> {
        let (meta, id) = self.read_latest_meta(game).await?;
        let properties = meta.properties(id).map(|declared| declared.indexed.clone()).unwrap_or_default();
        self.collect_index_progress(game, properties).await
    }

    /// Like [`Self::property_indexes`], from this node's meta replica, so that it needs no quorum of the meta group.
    pub(super) async fn known_property_indexes(&self, game: &str) -> Result<Vec<PropertyIndexStatus>, NodeError> {
        let meta = self.local.meta();
        let declared = meta.game(game).and_then(|record| meta.properties(GameId(record.id)));
        let properties = declared.map(|declared| declared.indexed.clone()).unwrap_or_default();
        self.collect_index_progress(game, properties).await
    }

    /// Sums the progress of the reachable replicas of a game's shards.
    async fn collect_index_progress(
        &self,
        game: &str,
        properties: Vec<String>,
    ) -> Result<Vec<PropertyIndexStatus>, NodeError> {
        if properties.is_empty() {
            return Ok(Vec::new());
        }
        let meta = self.local.meta();
        let id = meta.game(game).ok_or_else(|| NodeError::NotFound(ObjectKind::Game, game.to_owned()))?.id;
        let mut unreported: BTreeSet<u64> = BTreeSet::new();
        let mut nodes: BTreeSet<NodeId> = BTreeSet::new();
        for shard in meta.shards().filter(|shard| shard.game == id) {
            unreported.insert(shard.id);
            nodes.extend(shard.voters.iter().copied().map(NodeId));
        }

        let request = PropertyIndexProgressRequest { game: game.to_owned(), properties };
        let mut requests = Vec::new();
        for peer in self.local.transport().peers() {
            if peer.is_connected() && nodes.contains(&peer.id()) {
                let request = request.clone();
                requests.push(async move { peer.property_index_progress(request).await });
            }
        }
        let mut total = self.own_property_index_progress(request).await?;
        for response in join_all(requests).await {
            // A node that is down serves no reads, so it must not keep the index from being ready.
            let Ok(progress) = response.inspect_err(|failure| debug!(%failure, "a node reported no index progress"))
            else {
                continue;
            };
            total.shards.extend(progress.shards);
            for (sum, index) in total.indexes.iter_mut().zip(progress.indexes) {
                sum.segments += index.segments;
                sum.segments_indexed += index.segments_indexed;
                sum.bytes += index.bytes;
            }
        }

        for shard in &total.shards {
            unreported.remove(shard);
        }
        for index in &mut total.indexes {
            index.ready = unreported.is_empty() && index.segments_indexed == index.segments;
        }
        Ok(total.indexes)
    }

    /// Returns the progress of this node's replicas, in the order of the requested properties.
    pub(crate) async fn own_property_index_progress(
        &self,
        request: PropertyIndexProgressRequest,
    ) -> Result<PropertyIndexProgressResponse, NodeError> {
        let views = self.reads.open_replica_views(&request.game).await?;
        let files = self.local.files().property_indexes().clone();
        let count = move || -> galoo_storage::Result<PropertyIndexProgressResponse> {
            let new = |property: String| PropertyIndexStatus { property, ..PropertyIndexStatus::default() };
            let mut indexes: Vec<PropertyIndexStatus> = request.properties.into_iter().map(new).collect();
            for view in &views {
                for segment in indexable_segments(view)? {
                    for index in &mut indexes {
                        let target =
                            IndexTarget { keyspace: view.keyspace(), segment: &segment, property: &index.property };
                        let built = files.files(target);
                        index.segments += 1;
                        index.segments_indexed += u64::from(built.is_some());
                        index.bytes += built.map_or(0, |built| built.bytes());
                    }
                }
            }
            Ok(PropertyIndexProgressResponse { shards: views.iter().map(|view| view.shard().0).collect(), indexes })
        };
        Ok(blocking(count).await??)
    }
}
