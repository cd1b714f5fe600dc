//! Games and their settings.

use galoo_node::access::{Action, Permission};
use galoo_proto::{admin::*, meta::AlterGame, topic::SYSTEM_GAME};

use crate::Rule;

fn listed(settings: [Option<String>; 2]) -> String {
    settings.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

operations! { |r, call|
    list_games(ListGamesRequest) -> ListGamesResponse, Rule::default() => {
        let is_shown = |game: &str| game != SYSTEM_GAME && call.may_list(Permission::Game(game, Action::Describe));
        let games = call.catalog()?.games().into_iter().filter(|game| is_shown(&game.name));
        ListGamesResponse { games: games.map(Into::into).collect() }
    }

    create_game(CreateGameRequest) -> CreateGameResponse, Rule::operator(&r.name).audited("") => {
        let record = call.catalog()?.create_game(&r.name, r.shards, r.replicas, r.groups).await?;
        CreateGameResponse { game: Some(record.into()) }
    }

    alter_game(AlterGameRequest) -> AlterGameResponse,
    Rule::operator(&r.name).changing().audited(listed([
        r.events_retention_ms.map(|ms| format!("events_retention_ms {ms}")),
        r.event_id_window_ms.map(|ms| format!("event_id_window_ms {ms}")),
    ])) => {
        let AlterGameRequest { name, events_retention_ms, event_id_window_ms } = r;
        let record = call.catalog()?.alter_game(AlterGame { name, events_retention_ms, event_id_window_ms }).await?;
        AlterGameResponse { game: Some(record.into()) }
    }

    configure_game(ConfigureGameRequest) -> AlterGameResponse,
    Rule::operator(&r.game).changing().audited(listed([
        r.protected.map(|protected| format!("protected {protected}")),
        r.leader_zone.as_ref().map(|zone| format!("leader_zone {zone:.64}")),
    ])) => {
        AlterGameResponse { game: Some(call.catalog()?.configure_game(r).await?.into()) }
    }

    set_game_replicas(SetGameReplicasRequest) -> SetGameReplicasResponse,
    Rule::operator(&r.game).audited(r.replicas) => {
        let (record, warning) = call.catalog()?.set_game_replicas(&r.game, r.replicas).await?;
        SetGameReplicasResponse { game: Some(record.into()), warning: warning.unwrap_or_default() }
    }

    set_history_retention(SetHistoryRetentionRequest) -> AlterGameResponse,
    Rule::operator(&r.game).changing().audited(format!("{} ms", r.history_retention_ms)) => {
        let record = call.catalog()?.set_history_retention(&r.game, r.history_retention_ms).await?;
        AlterGameResponse { game: Some(record.into()) }
    }

    drop_game(DropGameRequest) -> DropGameResponse, Rule::operator(&r.name).changing().audited("") => {
        // Nothing can reach the quarantine of a dropped game. If the system game is unavailable, it expires.
        let _ = call.node()?.writes().purge_quarantine(&r.name, None).await;
        call.catalog()?.drop_game(&r.name).await?;
        DropGameResponse {}
    }

    checksum(ChecksumRequest) -> ChecksumResponse, Rule::operator(&r.game) => {
        call.service.checksum(call.context, r).await?
    }

    compact(CompactRequest) -> CompactResponse, Rule::operator(&r.game).audited_if(r.begin, "") => {
        let maintenance = call.node()?.maintenance();
        if r.begin {
            maintenance.begin_manual_compaction(&r.game).await?;
        }
        maintenance.manual_compaction_progress(&r.game).await?
    }
}
