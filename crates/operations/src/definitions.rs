//! A game's definitions: families, properties, invariants, kinds of entities, indexes, leaderboards and rollups.

use galoo_node::access::Action;
use galoo_proto::{
    admin::*,
    index::{
        CreateIndexRequest, CreateIndexResponse, DropIndexRequest, DropIndexResponse, ListIndexesRequest,
        ListIndexesResponse,
    },
};

use crate::Rule;

fn reading(game: &str) -> Rule {
    Rule::on_game(game, Action::Read)
}

fn defining(game: &str, name: &str) -> Rule {
    Rule::on_game(game, Action::Define).audited(name)
}

operations! { |r, call|
    list_families(ListFamiliesRequest) -> ListFamiliesResponse, reading(&r.game) => {
        ListFamiliesResponse { families: call.catalog()?.families(&r.game).await? }
    }

    define_family(DefineFamilyRequest) -> DefineFamilyResponse,
    defining(&r.game, r.family.as_ref().map_or("", |new| &new.name)) => {
        let family = call.catalog()?.define_family(&r.game, r.family.unwrap_or_default()).await?;
        DefineFamilyResponse { family: Some(family) }
    }

    drop_family(DropFamilyRequest) -> DropFamilyResponse, defining(&r.game, &r.name) => {
        call.catalog()?.drop_family(&r.game, &r.name).await?;
        DropFamilyResponse {}
    }

    list_properties(ListPropertiesRequest) -> ListPropertiesResponse, reading(&r.game) => {
        call.catalog()?.properties(&r.game).await?
    }

    declare_property(DeclarePropertyRequest) -> DeclarePropertyResponse,
    defining(&r.game, r.property.as_ref().map_or("", |new| &new.name)) => {
        call.catalog()?.declare_property(&r.game, r.property.unwrap_or_default()).await?;
        DeclarePropertyResponse {}
    }

    list_property_indexes(ListPropertyIndexesRequest) -> ListPropertyIndexesResponse, reading(&r.game) => {
        ListPropertyIndexesResponse { indexes: call.catalog()?.property_indexes(&r.game).await? }
    }

    set_property_index(SetPropertyIndexRequest) -> SetPropertyIndexResponse,
    defining(&r.game, &format!("{}: {}", r.property, if r.drop { "drop" } else { "create" })) => {
        call.catalog()?.change_property_index(&r).await?
    }

    list_invariants(ListInvariantsRequest) -> ListInvariantsResponse, reading(&r.game) => {
        ListInvariantsResponse { invariants: call.catalog()?.list_invariants(&r.game).await? }
    }

    set_invariant(SetInvariantRequest) -> SetInvariantResponse,
    defining(&r.game, r.invariant.as_ref().map_or("", |new| &new.name)) => {
        call.catalog()?.set_invariant(&r.game, r.invariant.unwrap_or_default()).await?;
        SetInvariantResponse {}
    }

    drop_invariant(DropInvariantRequest) -> DropInvariantResponse, defining(&r.game, &r.name) => {
        call.catalog()?.drop_invariant(&r.game, &r.name).await?;
        DropInvariantResponse {}
    }

    list_entity_kinds(ListEntityKindsRequest) -> ListEntityKindsResponse, reading(&r.game) => {
        ListEntityKindsResponse { kinds: call.catalog()?.list_entity_kinds(&r.game).await? }
    }

    declare_entity_kind(DeclareEntityKindRequest) -> DeclareEntityKindResponse,
    defining(&r.game, r.kind.as_ref().map_or("", |new| &new.name)) => {
        let (kind, created) = call.catalog()?.declare_entity_kind(&r.game, r.kind.unwrap_or_default()).await?;
        DeclareEntityKindResponse { kind: Some(kind), created }
    }

    drop_entity_kind(DropEntityKindRequest) -> DropEntityKindResponse, defining(&r.game, &r.name) => {
        call.catalog()?.drop_entity_kind(&r.game, &r.name).await?;
        DropEntityKindResponse {}
    }

    list_indexes(ListIndexesRequest) -> ListIndexesResponse, reading(&r.game) => {
        ListIndexesResponse { indexes: call.catalog()?.indexes(&r.game).await? }
    }

    create_index(CreateIndexRequest) -> CreateIndexResponse,
    defining(&r.game, r.index.as_ref().map_or("", |new| &new.name)) => {
        CreateIndexResponse { status: Some(call.catalog()?.create_index(&r.game, r.index.unwrap_or_default()).await?) }
    }

    drop_index(DropIndexRequest) -> DropIndexResponse, defining(&r.game, &r.name) => {
        call.catalog()?.drop_index(&r.game, &r.name).await?;
        DropIndexResponse {}
    }

    list_leaderboards(ListLeaderboardsRequest) -> ListLeaderboardsResponse, reading(&r.game) => {
        ListLeaderboardsResponse { leaderboards: call.catalog()?.leaderboards(&r.game).await? }
    }

    create_leaderboard(CreateLeaderboardRequest) -> CreateLeaderboardResponse,
    defining(&r.game, r.leaderboard.as_ref().map_or("", |new| &new.name)) => {
        let status = call.catalog()?.create_leaderboard(&r.game, r.leaderboard.unwrap_or_default()).await?;
        CreateLeaderboardResponse { status: Some(status) }
    }

    declare_leaderboard(DeclareLeaderboardRequest) -> DeclareLeaderboardResponse,
    defining(&r.game, r.leaderboard.as_ref().map_or("", |new| &new.name)) => {
        let definition = r.leaderboard.unwrap_or_default();
        if r.must_be_new {
            let status = call.catalog()?.create_leaderboard(&r.game, definition).await?;
            DeclareLeaderboardResponse { status: Some(status), created: true }
        } else {
            call.catalog()?.declare_leaderboard(&r.game, definition).await?
        }
    }

    drop_leaderboard(DropLeaderboardRequest) -> DropLeaderboardResponse, defining(&r.game, &r.name) => {
        call.catalog()?.drop_leaderboard(&r.game, &r.name).await?;
        DropLeaderboardResponse {}
    }

    list_rollups(ListRollupsRequest) -> ListRollupsResponse, reading(&r.game) => {
        call.catalog()?.rollups(&r.game).await?
    }

    verify_rollup(VerifyRollupRequest) -> VerifyRollupResponse, Rule::on_game(&r.game, Action::Analyze) => {
        call.catalog()?.verify_rollup(&r).await?
    }
}
