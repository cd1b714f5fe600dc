//! Declarations of indexes on event properties.

use galoo_proto::admin::{self, ListPropertyIndexesRequest, SetPropertyIndexRequest, SetPropertyIndexResponse};

use super::Build;
use crate::game::{Error, Game, Result};

/// An index on an event property and the state of its build. The numbers are sums over the reachable replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PropertyIndexStatus {
    /// The property's name.
    pub property: String,
    /// Whether every segment is indexed. Until then, reads return the same events, but scan the other segments.
    pub ready: bool,
    /// The number of segments.
    pub segments: u64,
    /// The number of segments that are indexed.
    pub segments_indexed: u64,
    /// The size of the index files.
    pub bytes: u64,
}

impl PropertyIndexStatus {
    fn from_proto(status: admin::PropertyIndexStatus) -> Self {
        let admin::PropertyIndexStatus { property, ready, segments, segments_indexed, bytes } = status;
        Self { property, ready, segments, segments_indexed, bytes }
    }
}

impl Build for PropertyIndexStatus {
    fn name(&self) -> &str {
        &self.property
    }

    fn is_ready(&self) -> Result<bool> {
        Ok(self.ready)
    }
}

impl Game {
    /// Indexes an event property, such as a match id, and waits until the existing events are indexed. A
    /// [scan](Game::scan) for values of that property then skips the other events.
    ///
    /// At the client's deadline, the call fails with the code `unavailable` and the build continues.
    pub async fn declare_property_index(&self, property: &str) -> Result<PropertyIndexStatus> {
        let response = self.set_property_index(property, true).await?;
        let status = response.index.ok_or(crate::Error::Malformed("SetPropertyIndex returned no index"))?;
        self.wait_until_ready(PropertyIndexStatus::from_proto(status), || self.property_indexes()).await
    }

    /// Lists the game's indexes on event properties, sorted by property.
    pub async fn property_indexes(&self) -> Result<Vec<PropertyIndexStatus>> {
        let request = ListPropertyIndexesRequest { game: self.name().to_owned() };
        let pending = self
            .client
            .call_admin(&request, |mut admin, request| async move { admin.list_property_indexes(request).await });
        Ok(pending.await?.indexes.into_iter().map(PropertyIndexStatus::from_proto).collect())
    }

    /// Drops the index on an event property. Returns false if there is none, or if an interrupted attempt dropped it.
    pub async fn drop_property_index(&self, property: &str) -> Result<bool> {
        Ok(self.set_property_index(property, false).await?.changed)
    }

    async fn set_property_index(&self, property: &str, is_indexed: bool) -> Result<SetPropertyIndexResponse> {
        let request =
            SetPropertyIndexRequest { game: self.name().to_owned(), property: property.to_owned(), drop: !is_indexed };
        let pending = self
            .client
            .call_admin(&request, |mut admin, request| async move { admin.set_property_index(request).await });
        pending.await.map_err(Error::of_idempotent_write)
    }
}
