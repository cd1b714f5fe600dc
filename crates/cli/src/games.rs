//! `galoo game`: creates, alters, lists and drops games.

mod retention;

use clap::Subcommand;
use galoo_client::Client;
use galoo_proto::{
    access::{Subject, subject::Kind},
    admin::{AlterGameRequest, ConfigureGameRequest, Game, StatusResponse},
    duration::{duration_ms, duration_text, retention_ms, retention_or_never_ms},
    limits::EVENT_ID_WINDOW_MS_DEFAULT,
};
use serde_json::json;

use self::retention::LARGE_EVENTS;
use super::{
    Connection, Failure, access,
    game_name::{Destructive, GameAnd},
    loss::LossArgs,
    nodes, output,
};

/// The loss of this many bytes is large.
const LARGE_BYTES: u64 = 1 << 20;

#[derive(Subcommand)]
pub enum GameCommand {
    /// Create a game
    ///
    /// A game name is a lowercase letter followed by lowercase letters, digits or _, at most 64 bytes.
    #[command(after_help = "Example: galoo game create sc2 --shards 8")]
    Create {
        #[command(flatten)]
        target: GameAnd,
        /// Number of shards, 1 to 1024 [default: 8]
        #[arg(long, default_value_t = 0, hide_default_value = true, value_name = "N")]
        shards: u32,
        /// Replicas per shard: 1, 3 or 5 [default: 3, or 1 until the cluster has three nodes]
        #[arg(long, default_value_t = 0, hide_default_value = true, value_name = "N")]
        replicas: u32,
        /// Number of Raft groups; the shards of a group share a log, a leader and nodes [default: nodes divided by
        /// replicas; with --shards, one per shard, at most 64]
        #[arg(long, default_value_t = 0, hide_default_value = true, value_name = "N")]
        groups: u32,
        #[command(flatten)]
        connection: Connection,
    },
    /// Change a game's retention, replicas, protection or leader zone; expired events cannot be restored, and rollups
    /// keep their data
    #[command(after_help = "Example: galoo game alter sc2 --retention 90d --event-id-window 2h")]
    Alter {
        #[command(flatten)]
        target: GameAnd<(), Destructive>,
        /// Delete events this long after their event time: 90s, 15min, 12h, 30d or never
        #[arg(long, value_name = "TIME", value_parser = retention_or_never_ms)]
        #[arg(required_unless_present_any = ["event_id_window", "history_retention", "replicas", "protected", "leader_zone"])]
        retention: Option<u64>,
        /// How long event ids and idempotency keys are remembered: 15min, 12h, up to 31d (in a new game, 31d for ids
        /// and 24h for keys)
        #[arg(long, value_name = "TIME", value_parser = duration_ms)]
        event_id_window: Option<u64>,
        /// How long past player state stays available for history, rollback and AS OF reads: 15min, 12h, 30d, or
        /// default (the nodes' setting storage.history_ms)
        #[arg(long, value_name = "DURATION", value_parser = duration_or_default_ms)]
        history_retention: Option<u64>,
        /// Replicas per shard: 1, 3 or 5; waits until every shard has them, unless too few nodes are reachable
        #[arg(long, value_name = "N")]
        replicas: Option<u32>,
        /// Do not wait for the replicas; the change continues in the cluster
        #[arg(long, requires = "replicas")]
        detach: bool,
        /// Refuse a drop of the game and shorter retentions, or stop doing so
        #[arg(long, value_name = "BOOL")]
        protected: Option<bool>,
        /// Place the game's leaders in this zone where possible; "" removes the preference
        #[arg(long, value_name = "ZONE")]
        leader_zone: Option<String>,
        #[command(flatten)]
        loss: LossArgs,
        #[command(flatten)]
        connection: Connection,
    },
    /// Limit the rate of all clients' operations on a game
    #[command(after_help = "Example: galoo game limit sc2 50000")]
    Limit {
        #[command(flatten)]
        target: GameAnd<access::RateOperand>,
        #[command(flatten)]
        connection: Connection,
    },
    /// List games
    #[command(after_help = "Example: galoo game list")]
    List {
        #[command(flatten)]
        connection: Connection,
    },
    /// Drop a game and all its data
    #[command(after_help = "Example: galoo game drop sc2")]
    Drop {
        #[command(flatten)]
        target: GameAnd<(), Destructive>,
        #[command(flatten)]
        loss: LossArgs,
        #[command(flatten)]
        connection: Connection,
    },
}

fn object(game: &Game) -> serde_json::Value {
    let Game { name, shards, replicas, events_retention_ms, .. } = game;
    json!({
        "name": name, "shards": shards, "replicas": replicas, "events_retention_ms": events_retention_ms,
        "event_id_window_ms": window_ms(game),
        "history_retention_ms": (game.history_retention_ms > 0).then_some(game.history_retention_ms),
        "protected": game.protected, "leader_zone": game.leader_zone,
        "retention_starts_ms": (game.retention_starts_ms > 0).then_some(game.retention_starts_ms),
    })
}

/// Returns the game's event id window in milliseconds, with 0 resolved to the default.
fn window_ms(game: &Game) -> u64 {
    if game.event_id_window_ms == 0 { EVENT_ID_WINDOW_MS_DEFAULT } else { game.event_id_window_ms }
}

/// Parses a duration into milliseconds, or `default` as 0.
fn duration_or_default_ms(text: &str) -> Result<u64, String> {
    if text == "default" { Ok(0) } else { retention_ms(text).map_err(|expected| format!("{expected}, or default")) }
}

fn history_text(game: &Game) -> String {
    if game.history_retention_ms == 0 { "default".to_owned() } else { duration_text(game.history_retention_ms) }
}

/// Describes the settings that few games have.
fn options_text(game: &Game) -> Vec<String> {
    let starts = Some(game.retention_starts_ms).filter(|starts_ms| *starts_ms > retention::unix_ms());
    let options = [
        game.protected.then(|| "protected".to_owned()),
        (!game.leader_zone.is_empty()).then(|| format!("leader zone: {}", game.leader_zone)),
        starts.map(|starts_ms| format!("expiry starts at {} UTC", output::time_text(starts_ms.cast_signed()))),
    ];
    options.into_iter().flatten().collect()
}

/// States what the drop of a game deletes, unless the node will refuse it or the game is empty.
async fn announce_drop(client: &Client, name: &str, loss: &LossArgs) {
    // A drop may be the way out of the trouble that makes the status fail.
    let Ok(status) = client.status().await else { return };
    let shards = || status.shards.iter().filter(|shard| shard.game == name);
    let events: u64 = shards().map(|shard| shard.events).sum();
    let bytes: u64 = shards().map(|shard| shard.bytes()).sum();
    if bytes > 0 && status.games.iter().any(|game| game.name == name && !game.protected) {
        let lost =
            format!("this permanently deletes game {name}, with {events} events and about {bytes} bytes of data");
        loss.announce(&lost, events >= LARGE_EVENTS || bytes >= LARGE_BYTES).await;
    }
}

/// Describes the shards of a game that do not have its number of replicas yet, or returns `None` if all do.
fn remaining_resizes(status: &StatusResponse, name: &str) -> Option<String> {
    let replicas = status.games.iter().find(|game| game.name == name)?.replicas as usize;
    let count = status.shards.iter().filter(|shard| shard.game == name && shard.voters.len() != replicas).count();
    (count > 0).then(|| format!("{count} shards do not have {replicas} replicas yet"))
}

pub(super) async fn run(command: GameCommand) -> Result<(), Failure> {
    match command {
        GameCommand::Create { target, shards, replicas, groups, connection } => {
            let game = connection.connect().await?.create_game_in(groups, target.game(), shards, replicas).await?;
            if connection.json {
                output::line(object(&game))
            } else {
                let (name, shards, replicas) = (game.name, game.shards, game.replicas);
                output::line(format_args!("created game {name} with {shards} shards, {replicas} replicas each"))
            }
        }
        GameCommand::Alter {
            target,
            retention,
            event_id_window,
            history_retention,
            replicas,
            detach,
            protected,
            leader_zone,
            loss,
            connection,
        } => {
            let name = target.game().to_owned();
            let client = connection.connect().await?;
            let configure = |protected, leader_zone| {
                let request = ConfigureGameRequest { game: name.clone(), protected, leader_zone };
                client.configure_game(request)
            };
            // Protection is removed first and added last, so that one command can also shorten a retention.
            if protected == Some(false) || leader_zone.is_some() {
                configure(protected.filter(|protected| !protected), leader_zone).await?;
            }
            if let Some(retention_ms) = retention {
                retention::announce(&client, &name, retention_ms, &loss).await?;
            }
            if let Some(history_retention_ms) = history_retention {
                client.set_history_retention(&name, history_retention_ms).await?;
            }
            let resized = match replicas {
                Some(replicas) => Some(client.set_game_replicas(&name, replicas).await?),
                None => None,
            };
            // The system game permits no change but that of its replicas.
            let alter = AlterGameRequest {
                name: name.clone(),
                events_retention_ms: retention,
                event_id_window_ms: event_id_window,
            };
            let mut game = match resized.as_ref().and_then(|resized| resized.game.clone()) {
                Some(game) if retention.is_none() && event_id_window.is_none() => game,
                _ => client.alter_game(alter).await?,
            };
            if protected == Some(true) {
                game = configure(protected, None).await?;
            }
            match resized.map(|resized| resized.warning) {
                Some(warning) if !warning.is_empty() => output::stderr_line(format!(
                    "warning: {warning}; the shards get their replicas when more nodes are available"
                )),
                Some(_) if !detach => nodes::wait(&client, |status| remaining_resizes(status, &game.name)).await?,
                _ => {}
            }
            if connection.json {
                output::line(object(&game))
            } else {
                let (after, window) = (duration_text(game.events_retention_ms), duration_text(window_ms(&game)));
                output::line(format_args!(
                    "altered game {}: events expire: {after}; event id window: {window}; history retention: {}; \
                     replicas: {}",
                    game.name,
                    history_text(&game),
                    [vec![game.replicas.to_string()], options_text(&game)].concat().join("; ")
                ))
            }
        }
        GameCommand::Limit { target, connection } => {
            let (name, rate) = target.into_parts();
            access::limit(Subject::new(Kind::Game, &name), access::LimitArgs { rate, connection }).await
        }
        GameCommand::List { connection } => {
            let games = connection.connect().await?.list_games().await?;
            if connection.json {
                output::line(serde_json::Value::from(games.iter().map(object).collect::<Vec<_>>()))
            } else {
                let has_options = games.iter().any(|game| !options_text(game).is_empty());
                let row = |game: Game| {
                    let (shards, replicas) = (game.shards.to_string(), game.replicas.to_string());
                    let (after, window) = (duration_text(game.events_retention_ms), duration_text(window_ms(&game)));
                    let history = history_text(&game);
                    let options = has_options.then(|| options_text(&game).join("; "));
                    [game.name, shards, replicas, after, window, history].into_iter().chain(options).collect()
                };
                let titles = ["game", "shards", "replicas", "events expire", "event id window", "history retention"];
                let titles: Vec<_> = titles.into_iter().chain(has_options.then_some("options")).collect();
                output::table(&titles, games.into_iter().map(row))
            }
        }
        GameCommand::Drop { target, loss, connection } => {
            let name = target.game();
            let client = connection.connect().await?;
            announce_drop(&client, name, &loss).await;
            client.drop_game(name).await?;
            if connection.json {
                output::line(json!({"dropped": name}))
            } else {
                output::line(format_args!("dropped game {name}"))
            }
        }
    }
}
