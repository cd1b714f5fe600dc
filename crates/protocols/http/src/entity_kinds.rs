//! Declares, lists and drops kinds of entities.

use galoo_node::NodeError;
use galoo_operations::{Error, Operation};
use galoo_proto::{
    admin::{DeclareEntityKindRequest, DropEntityKindRequest, ListEntityKindsRequest},
    value::EntityKind,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    admin::Admin,
    error::ApiError,
    json::{self, Json},
    openapi::Routes,
};

pub(crate) fn routes() -> Routes {
    Routes::tagged("State")
        .get("/v1/games/{game}/entity-kinds", list, |route| {
            route.named("listEntityKinds", "List the kinds of entities").returns::<EntityKinds>("Sorted by name.")
        })
        .post("/v1/games/{game}/entity-kinds", declare, |route| {
            route
                .named("declareEntityKind", "Declare that the ids with a prefix are not players")
                .about(
                    "Idempotent. If a kind or a table has the name, or a kind the prefix, the code is \
                     `failed_precondition`.",
                )
                .accepts::<KindJson>(&[r#"{"name": "guilds", "prefix": "guild:"}"#])
                .returns::<DeclaredEntityKind>("The game has the kind.")
                .writes()
        })
        .delete("/v1/games/{game}/entity-kinds/{kind}", drop_kind, |route| {
            route
                .named("dropEntityKind", "Drop a kind of entity")
                .about(
                    "Its rows and events remain, and count as players again. Idempotent. Fails while a view reads its \
                     table.",
                )
                .returns::<DroppedEntityKind>("The game does not have the kind.")
                .writes()
        })
}

#[derive(Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "EntityKind")]
struct KindJson {
    /// Also the name of the kind's SQL table.
    #[schemars(pattern("^[a-z][a-z0-9_]{0,62}$"))]
    name: String,
    /// The start of the kind's ids. The default is the name and a colon.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(pattern("^[A-Za-z][A-Za-z0-9_-]{0,62}:$"), extend("type" = "string"))]
    prefix: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct EntityKinds {
    kinds: Vec<KindJson>,
}

#[derive(Serialize, JsonSchema)]
struct DeclaredEntityKind {
    name: String,
    prefix: String,
    /// False if the game had exactly this kind before.
    created: bool,
}

#[derive(Serialize, JsonSchema)]
struct DroppedEntityKind {
    /// False if the game had no such kind.
    dropped: bool,
}

async fn list(admin: Admin) -> Result<Json<EntityKinds>, ApiError> {
    let request = ListEntityKindsRequest { game: admin.game.clone() };
    let kinds = admin.run(request).await?.kinds.into_iter();
    Ok(Json(EntityKinds { kinds: kinds.map(|kind| KindJson { name: kind.name, prefix: Some(kind.prefix) }).collect() }))
}

async fn declare(mut admin: Admin) -> Result<Json<DeclaredEntityKind>, ApiError> {
    let mut request = DeclareEntityKindRequest { game: admin.game.clone(), kind: None };
    let KindJson { name, prefix } = json::parse(&admin.body(request.rule()).await?)?;
    request.kind = Some(EntityKind { name, prefix: prefix.unwrap_or_default() });
    let declared = admin.run(request).await?;
    let EntityKind { name, prefix } = declared.kind.unwrap_or_default();
    Ok(Json(DeclaredEntityKind { name, prefix, created: declared.created }))
}

async fn drop_kind(admin: Admin) -> Result<Json<DroppedEntityKind>, ApiError> {
    let request = DropEntityKindRequest { game: admin.game.clone(), name: admin.name.clone() };
    let dropped = match admin.run(request).await {
        Err(Error::Node(NodeError::ObjectMissing(_))) => false,
        result => result.map(|_| true)?,
    };
    Ok(Json(DroppedEntityKind { dropped }))
}
