//! The properties, cells and derived objects of the game, and the requests that create them.

use galoo_client::game::{LeaderboardDefinition, ScoreMode};
use galoo_proto::value::{PropertyDefinition, ValueKind};

use crate::{Failure, session::Session};

pub(super) const FAMILY: &str = "stats";
pub(super) const CELLS: [&str; 2] = ["gold", "score"];
pub(super) const BEST_BOARD: &str = "best";
/// Each leaderboard and its cell. The name is also the mode.
pub(super) const BOARDS: [(&str, &str); 2] = [("latest", "gold"), (BEST_BOARD, "score")];
/// The index on the cell `gold`.
pub(super) const STATE_INDEX: &str = "by_gold";
/// A player whose cells are never deleted, because SQL has a column only for a cell that exists.
pub(super) const PERMANENT_PLAYER: &str = "permanent";

/// The name of each rollup, and the rest of its statement.
pub(super) const ROLLUPS: [(&str, &str); 4] = [
    (
        "by_type",
        "time_bucket('1 hour', event_time) AS bucket, event_type, count(*) AS events, sum(amount) AS total \
         FROM events GROUP BY 1, 2 WITH (tiers = '1 hour, 1 day')",
    ),
    (
        "by_player",
        "time_bucket('1 day', event_time) AS bucket, player_id, count(*) AS events, sum(amount) AS total \
         FROM events GROUP BY 1, 2",
    ),
    (
        "extremes",
        "time_bucket('1 day', event_time) AS bucket, min(amount) AS lowest, max(amount) AS highest, \
         count(DISTINCT player_id) AS players FROM events GROUP BY 1 WITH (erasure = 'recompute')",
    ),
    (
        "purchases",
        "time_bucket('1 day', event_time) AS bucket, count(*) AS events, sum(amount) AS total \
         FROM events WHERE event_type = 'purchase' GROUP BY 1 WITH (erasure = 'subtract')",
    ),
];

/// Longer than any run, so that a rollback can reach every checkpoint.
const HISTORY_RETENTION_MS: u64 = 86_400_000;

/// An object that is derived from events or cells.
#[derive(Clone, Debug)]
pub(super) enum Object {
    /// The rollup of [`ROLLUPS`] with this name.
    Rollup(&'static str),
    /// The rollup `watched`, of the events of this id.
    Watched(String),
    Metrics,
    StateIndex,
    PropertyIndex,
    /// An element of [`BOARDS`].
    Board(&'static str, &'static str),
}

/// Returns all objects, with a rollup that watches the id `watched`.
pub(super) fn objects(watched: &str) -> Vec<Object> {
    let mut objects = vec![Object::Watched(watched.to_owned()), Object::Metrics];
    objects.extend([Object::StateIndex, Object::PropertyIndex]);
    objects.extend(ROLLUPS.map(|(name, _)| Object::Rollup(name)));
    objects.extend(BOARDS.map(|(name, cell)| Object::Board(name, cell)));
    objects
}

/// Makes an empty game equal to [`Model::initial`](super::model::Model::initial).
pub(super) async fn set_up(session: &mut Session, game: &str) -> Result<(), Failure> {
    let client = session.client().await?;
    client.set_history_retention(game, HISTORY_RETENTION_MS).await?;
    let properties = [
        ("n", ValueKind::Int),
        ("amount", ValueKind::Int),
        ("revision", ValueKind::Int),
        ("sender", ValueKind::String),
    ];
    for (name, kind) in properties {
        client.declare_property(game, PropertyDefinition { name: name.to_owned(), kind: kind.into() }).await?;
    }

    let mut transaction = client.game(game).transaction();
    for cell in CELLS {
        transaction.player(PERMANENT_PLAYER).put(FAMILY, cell, 1_i64);
    }
    transaction.commit().await?;

    // Without a time zone, release 0.4.0 creates basic metrics, which cannot be altered.
    session.query("CREATE GAME METRICS WITH (price = 'amount', time_zone = 'UTC', exclude = 'n = -1')").await?;
    for object in objects("p0") {
        if !matches!(object, Object::Metrics) {
            redefine(session, game, &object, 0).await?;
        }
    }
    copy_ids(session).await
}

/// Replaces the table `copied`, as a dbt model would. An erasure must reach it without any option.
pub(super) async fn copy_ids(session: &mut Session) -> Result<(), Failure> {
    let statements = "DROP TABLE IF EXISTS copied; CREATE TABLE copied AS SELECT DISTINCT player_id FROM events";
    session.query(statements).await.map(drop)
}

/// Makes the cluster build an object from the existing data, for the step `number`. It is safe to repeat.
pub(super) async fn redefine(session: &mut Session, game: &str, object: &Object, number: u64) -> Result<(), Failure> {
    let statements = match object {
        Object::Rollup(name) => {
            let (_, query) = ROLLUPS.into_iter().find(|rollup| rollup.0 == *name).expect("the rollup is listed");
            recreate_rollup(name, query)
        }
        Object::Watched(id) => {
            let query = format!(
                "time_bucket('1 day', event_time) AS bucket, count(*) AS events, sum(amount) AS total \
                 FROM events WHERE player_id = '{id}' GROUP BY 1"
            );
            recreate_rollup("watched", &query)
        }
        // A new condition rebuilds the rollups of the metrics. This one excludes no event.
        Object::Metrics => vec![format!("ALTER GAME METRICS SET (exclude = 'n = -{}')", number + 1)],
        Object::StateIndex => vec![
            format!("DROP INDEX IF EXISTS {STATE_INDEX}"),
            format!("CREATE INDEX IF NOT EXISTS {STATE_INDEX} ON players (\"{FAMILY}:gold\")"),
        ],
        Object::PropertyIndex => vec![
            "DROP INDEX IF EXISTS events_sender_idx".to_owned(),
            "CREATE INDEX IF NOT EXISTS ON events (sender)".to_owned(),
        ],
        Object::Board(name, cell) => {
            let game = session.client().await?.game(game);
            let mode = if *name == BEST_BOARD { ScoreMode::Best } else { ScoreMode::Latest };
            game.drop_leaderboard(name).await?;
            game.declare_leaderboard(LeaderboardDefinition::new(name, FAMILY, cell).with_mode(mode)).await?;
            Vec::new()
        }
    };
    for statement in statements {
        session.query(&statement).await?;
    }
    Ok(())
}

fn recreate_rollup(name: &str, query: &str) -> Vec<String> {
    vec![format!("DROP ROLLUP IF EXISTS {name}"), format!("CREATE ROLLUP IF NOT EXISTS {name} AS SELECT {query}")]
}
