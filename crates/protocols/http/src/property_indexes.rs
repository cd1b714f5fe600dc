//! Creates, drops and lists indexes on event properties.

use axum::http::Method;
use galoo_proto::admin::{ListPropertyIndexesRequest, PropertyIndexStatus, SetPropertyIndexRequest};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{admin::Admin, error::ApiError, json::Json, openapi::Routes};

pub(crate) fn routes() -> Routes {
    Routes::tagged("Events")
        .get("/v1/games/{game}/properties/indexes", list, |route| {
            route
                .named("listPropertyIndexes", "List the indexes on event properties")
                .returns::<PropertyIndexes>("The indexes with their state, sorted by property.")
        })
        .put("/v1/games/{game}/properties/{property}/index", change, |route| {
            route
                .named("createPropertyIndex", "Index an event property")
                .about(
                    "Scans with `eq` or `in` on the property, and SQL, then read only the matching events. The \
                     existing events are indexed in the background. Idempotent.",
                )
                .returns::<PropertyIndexChange>("The index exists.")
                .writes()
        })
        .delete("/v1/games/{game}/properties/{property}/index", change, |route| {
            route
                .named("dropPropertyIndex", "Drop the index on an event property")
                .about("The events are unchanged. Idempotent.")
                .returns::<PropertyIndexChange>("The property has no index.")
                .writes()
        })
}

/// Each replica builds its own index. The numbers are sums over the reachable replicas.
#[derive(Serialize, JsonSchema)]
struct PropertyIndex {
    property: String,
    /// Every segment is indexed. Results are the same before that.
    ready: bool,
    segments: u64,
    segments_indexed: u64,
    /// The size of the index files.
    bytes: u64,
}

impl From<PropertyIndexStatus> for PropertyIndex {
    fn from(PropertyIndexStatus { property, ready, segments, segments_indexed, bytes }: PropertyIndexStatus) -> Self {
        Self { property, ready, segments, segments_indexed, bytes }
    }
}

#[derive(Serialize, JsonSchema)]
struct PropertyIndexes {
    indexes: Vec<PropertyIndex>,
}

#[derive(Serialize, JsonSchema)]
struct PropertyIndexChange {
    /// False if the index already existed, or was already absent.
    changed: bool,
    index: Option<PropertyIndex>,
}

async fn list(admin: Admin) -> Result<Json<PropertyIndexes>, ApiError> {
    let request = ListPropertyIndexesRequest { game: admin.game.clone() };
    Ok(Json(PropertyIndexes { indexes: admin.run(request).await?.indexes.into_iter().map(Into::into).collect() }))
}

async fn change(method: Method, admin: Admin) -> Result<Json<PropertyIndexChange>, ApiError> {
    let (game, property) = (admin.game.clone(), admin.name.clone());
    let response = admin.run(SetPropertyIndexRequest { game, property, drop: method == Method::DELETE }).await?;
    Ok(Json(PropertyIndexChange { changed: response.changed, index: response.index.map(Into::into) }))
}
