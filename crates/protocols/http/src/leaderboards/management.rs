//! Declares, lists and drops leaderboards, and removes players from them.

use galoo_operations::Operation;
use galoo_proto::{
    admin::{
        DeclareLeaderboardRequest, DropLeaderboardRequest, LeaderboardStatus, ListLeaderboardsRequest,
        RemoveLeaderboardEntriesRequest,
    },
    leaderboard::{PERIODS_RETAINED_MAX, SEASON_MS_MIN},
    limits::FAMILY_BYTES_MAX,
    value::{
        Leaderboard,
        leaderboard::{Mode, Order, Period},
    },
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    admin::Admin,
    error::ApiError,
    json::{self, Json, PlayerId},
    openapi::{Routes, foreign},
};

pub(super) fn routes() -> Routes {
    Routes::tagged("Leaderboards")
        .get("/v1/games/{game}/leaderboards", list, |route| {
            let route = route.named("listLeaderboards", "List a game's leaderboards");
            route.returns::<Leaderboards>("The leaderboards, sorted by name.")
        })
        .put("/v1/games/{game}/leaderboards/{name}", declare, |route| {
            route
                .named("declareLeaderboard", "Create a leaderboard, unless it exists with an equal definition")
                .about("Waits up to ten seconds for `ready`. Another definition under this name is a 409.")
                .accepts::<DefinitionJson>(&[r#"{"family": "scores", "qualifier": "arena"}"#])
                .returns::<foreign::LeaderboardStatus>("The leaderboard.")
                .fails_with(&[409])
                .writes()
        })
        .delete("/v1/games/{game}/leaderboards/{name}", drop_leaderboard, |route| {
            let route = route.named("dropLeaderboard", "Drop a leaderboard with all its periods, but keep its cells");
            route.returns::<DroppedLeaderboard>("The leaderboard is dropped.").writes()
        })
        .post("/v1/games/{game}/leaderboards/{name}/remove", remove, |route| {
            route
                .named("removeLeaderboardEntries", "Remove a player from one or all periods")
                .about(
                    "The player's cells remain. A later write of the score starts a new entry in the current period.",
                )
                .accepts::<LeaderboardRemoval>(&[r#"{"player_id": "eve", "all_periods": true}"#])
                .returns::<RemovedEntries>("The number of removed entries.")
                .writes()
        })
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "LeaderboardDefinition")]
struct DefinitionJson {
    /// The family of the score's cell.
    #[schemars(length(min = 1, max = FAMILY_BYTES_MAX))]
    family: String,
    /// The qualifier of the score's cell. Required, except with `partition_by_qualifier`.
    qualifier: Option<String>,
    /// The default is `best`.
    mode: Option<ModeJson>,
    /// The default is `desc`.
    order: Option<OrderJson>,
    /// Null means one ranking for all time.
    period: Option<PeriodJson>,
    /// The start of the first season.
    season_start_ms: Option<i64>,
    /// The length of each season.
    #[schemars(range(min = SEASON_MS_MIN))]
    season_length_ms: Option<u64>,
    /// Includes the current period. The default is 10.
    #[schemars(range(max = PERIODS_RETAINED_MAX))]
    periods_retained: Option<u32>,
    /// The family of the cell whose value is a player's partition.
    partition_family: Option<String>,
    /// The qualifier of that cell.
    partition_qualifier: Option<String>,
    /// Every cell of `family` is a score, and its qualifier is the partition.
    partition_by_qualifier: Option<bool>,
    /// The family of the cell that each score that counts copies to its entry.
    metadata_family: Option<String>,
    /// The qualifier of that cell. The default is that of the score.
    metadata_qualifier: Option<String>,
    /// Stores one event for each period, once its result is final.
    end_events: Option<bool>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub(crate) enum ModeJson {
    Best,
    Latest,
    Sum,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub(crate) enum OrderJson {
    Desc,
    Asc,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub(crate) enum PeriodJson {
    Daily,
    Weekly,
    Monthly,
    Season,
}

impl DefinitionJson {
    fn into_definition(self, name: String) -> Leaderboard {
        let mode = match self.mode {
            None | Some(ModeJson::Best) => Mode::Best,
            Some(ModeJson::Latest) => Mode::Latest,
            Some(ModeJson::Sum) => Mode::Sum,
        };
        let order = match self.order {
            None | Some(OrderJson::Desc) => Order::Descending,
            Some(OrderJson::Asc) => Order::Ascending,
        };
        let period = match self.period {
            None => Period::AllTime,
            Some(PeriodJson::Daily) => Period::Daily,
            Some(PeriodJson::Weekly) => Period::Weekly,
            Some(PeriodJson::Monthly) => Period::Monthly,
            Some(PeriodJson::Season) => Period::Season,
        };
        Leaderboard {
            name,
            family: self.family,
            qualifier: self.qualifier.unwrap_or_default(),
            mode: mode.into(),
            order: order.into(),
            period: period.into(),
            season_start_ms: self.season_start_ms.unwrap_or_default(),
            season_length_ms: self.season_length_ms.unwrap_or_default(),
            periods_retained: self.periods_retained.unwrap_or_default(),
            partition_family: self.partition_family.unwrap_or_default(),
            partition_qualifier: self.partition_qualifier.unwrap_or_default(),
            partition_by_qualifier: self.partition_by_qualifier.unwrap_or_default(),
            metadata_family: self.metadata_family.unwrap_or_default(),
            metadata_qualifier: self.metadata_qualifier.unwrap_or_default(),
            end_events: self.end_events.unwrap_or_default(),
            ..Leaderboard::default()
        }
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct LeaderboardRemoval {
    player_id: PlayerId,
    /// Selects the period that contains this time. The default is the current period.
    at_ms: Option<i64>,
    /// Selects all periods. Not allowed with `at_ms`.
    all_periods: Option<bool>,
    /// Selects one partition. The default is all.
    partition: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct Leaderboards {
    #[schemars(with = "Vec<foreign::LeaderboardStatus>")]
    leaderboards: Vec<Value>,
}

#[derive(Serialize, JsonSchema)]
struct DroppedLeaderboard {
    dropped: String,
}

#[derive(Serialize, JsonSchema)]
struct RemovedEntries {
    removed: u64,
}

fn status_json(status: LeaderboardStatus) -> Value {
    let mut object = status.leaderboard.unwrap_or_default().to_json();
    object["ready"] = status.ready.into();
    object
}

async fn list(admin: Admin) -> Result<Json<Leaderboards>, ApiError> {
    let request = ListLeaderboardsRequest { game: admin.game.clone() };
    Ok(Json(Leaderboards {
        leaderboards: admin.run(request).await?.leaderboards.into_iter().map(status_json).collect(),
    }))
}

async fn declare(mut admin: Admin) -> Result<Json<Value>, ApiError> {
    let leaderboard = Some(Leaderboard { name: admin.name.clone(), ..Leaderboard::default() });
    let mut request = DeclareLeaderboardRequest { game: admin.game.clone(), leaderboard, must_be_new: false };
    let definition: DefinitionJson = json::parse(&admin.body(request.rule()).await?)?;
    request.leaderboard = Some(definition.into_definition(admin.name.clone()));
    let declared = admin.run(request).await?;
    let mut object = status_json(declared.status.unwrap_or_default());
    object["created"] = declared.created.into();
    Ok(Json(object))
}

async fn drop_leaderboard(admin: Admin) -> Result<Json<DroppedLeaderboard>, ApiError> {
    let (game, name) = (admin.game.clone(), admin.name.clone());
    admin.run(DropLeaderboardRequest { game, name: name.clone() }).await?;
    Ok(Json(DroppedLeaderboard { dropped: name }))
}

async fn remove(mut admin: Admin) -> Result<Json<RemovedEntries>, ApiError> {
    let (game, leaderboard) = (admin.game.clone(), admin.name.clone());
    let request = RemoveLeaderboardEntriesRequest { game, leaderboard, ..Default::default() };
    let bytes = admin.body(request.rule().audited(&request.leaderboard)).await?;
    let LeaderboardRemoval { player_id: PlayerId(player_id), at_ms, all_periods, partition } = json::parse(&bytes)?;
    let all_periods = all_periods.unwrap_or_default();
    let response = admin.run(RemoveLeaderboardEntriesRequest { player_id, at_ms, all_periods, partition, ..request });
    Ok(Json(RemovedEntries { removed: response.await?.removed }))
}
