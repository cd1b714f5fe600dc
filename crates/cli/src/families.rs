//! `galoo family`: declares, alters, tracks, lists and drops the column families of player state.

use clap::{ArgGroup, Subcommand, ValueEnum};
use galoo_proto::{
    changes::RETENTION_MS_DEFAULT,
    duration::{duration_ms, duration_or_never_ms, duration_text},
    limits::CELL_VERSIONS_MAX,
    value::{FamilyDefinition, ValueKind},
};
use serde_json::json;

use super::{
    Connection, Failure,
    game_name::{Destructive, GameFlag},
    loss::LossArgs,
    output,
};

#[derive(Subcommand)]
pub enum FamilyCommand {
    /// Declare a column family or replace its declaration; applies to later writes
    #[command(after_help = "Example: galoo family set --game rpg inventory --versions 3 --ttl 30d --kind int")]
    Set {
        /// Family name, 1 to 64 bytes
        #[arg(value_parser = crate::doubts::family)]
        name: String,
        /// Number of versions to keep per cell
        #[arg(long, default_value_t = 1, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=i64::from(CELL_VERSIONS_MAX)))]
        versions: u32,
        /// Time to live of written values: 500ms, 90s, 15m, 12h, 30d [default: never]
        #[arg(long, value_name = "TIME", value_parser = duration_ms)]
        ttl: Option<u64>,
        /// Kind of the values, which `galoo put` uses to parse its input
        #[arg(long, default_value = "any")]
        kind: Kind,
        /// Track the family's changes and retain them for this long; without it, tracking stops
        #[arg(long, value_name = "TIME", value_parser = duration_ms)]
        track: Option<u64>,
        #[command(flatten)]
        loss: LossArgs,
        #[command(flatten)]
        game: GameFlag,
        #[command(flatten)]
        connection: Connection,
    },
    /// Change the given options of a declared family, and keep the others; applies to later writes
    #[command(after_help = "Example: galoo family alter --game rpg inventory --ttl 30d")]
    #[command(group = ArgGroup::new("options").required(true).multiple(true))]
    Alter {
        /// Family name
        name: String,
        /// Number of versions to keep per cell
        #[arg(long, group = "options", value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=i64::from(CELL_VERSIONS_MAX)))]
        versions: Option<u32>,
        /// Time to live of written values: 500ms, 90s, 15m, 12h, 30d or never
        #[arg(long, group = "options", value_name = "TIME", value_parser = duration_or_never_ms)]
        ttl: Option<u64>,
        /// Kind of the values, which `galoo put` uses to parse its input
        #[arg(long, group = "options")]
        kind: Option<Kind>,
        /// Track the family's changes and retain them for this long
        #[arg(long, group = "options", value_name = "TIME", value_parser = duration_ms)]
        track: Option<u64>,
        #[command(flatten)]
        game: GameFlag,
        #[command(flatten)]
        connection: Connection,
    },
    /// Track a family's changes for `galoo watch` and sinks, and keep the rest of its declaration
    #[command(after_help = "Example: galoo family track --game rpg inventory --retention 7d")]
    Track {
        /// Family name
        name: String,
        /// How long changes are retained [default: 1d]
        #[arg(long, value_name = "TIME", value_parser = duration_ms)]
        retention: Option<u64>,
        #[command(flatten)]
        game: GameFlag,
        #[command(flatten)]
        connection: Connection,
    },
    /// Stop tracking a family's changes; subscriptions that name it fail
    #[command(after_help = "Example: galoo family untrack --game rpg inventory")]
    Untrack {
        /// Family name
        name: String,
        #[command(flatten)]
        game: GameFlag<Destructive>,
        #[command(flatten)]
        connection: Connection,
    },
    /// List a game's declared families
    #[command(after_help = "Example: galoo family list --game rpg")]
    List {
        #[command(flatten)]
        game: GameFlag,
        #[command(flatten)]
        connection: Connection,
    },
    /// Drop a family's declaration but keep its cells; later writes have one version and do not expire
    #[command(after_help = "Example: galoo family drop --game rpg inventory")]
    Drop {
        /// Family name
        name: String,
        #[command(flatten)]
        game: GameFlag<Destructive>,
        #[command(flatten)]
        connection: Connection,
    },
}

#[derive(Clone, Copy, ValueEnum)]
pub enum Kind {
    Any,
    Bool,
    Int,
    Float,
    String,
    Bytes,
    Json,
}

impl From<Kind> for ValueKind {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Any => Self::Any,
            Kind::Bool => Self::Bool,
            Kind::Int => Self::Int,
            Kind::Float => Self::Float,
            Kind::String => Self::String,
            Kind::Bytes => Self::Bytes,
            Kind::Json => Self::Json,
        }
    }
}

fn object(family: &FamilyDefinition) -> serde_json::Value {
    json!({
        "name": family.name,
        "versions": family.versions_max,
        "ttl_ms": family.ttl_ms,
        "kind": family.kind().as_str_name().to_lowercase(),
        "changes_retention_ms": family.changes_retention_ms,
    })
}

/// Declares a family and prints the result.
async fn define(game: &str, connection: &Connection, family: FamilyDefinition) -> Result<(), Failure> {
    let retention_ms = family.changes_retention_ms;
    let family = connection.connect().await?.define_family(game, family).await?;
    if family.changes_retention_ms != retention_ms {
        let message = format!("family {} is not tracked, because the node is too old; upgrade it", family.name);
        return Err(Failure::Refused(message));
    }
    if connection.json {
        return output::line(object(&family));
    }
    let FamilyDefinition { name, versions_max: versions, .. } = &family;
    let ttl = duration_text(family.ttl_ms);
    let tracked = (retention_ms > 0).then(|| format!(", changes tracked for {}", duration_text(retention_ms)));
    let tracked = tracked.unwrap_or_default();
    output::line(format_args!("declared family {name} in {game}: {versions} versions, expiry {ttl}{tracked}"))
}

async fn declared(game: &str, connection: &Connection, name: &str) -> Result<Option<FamilyDefinition>, Failure> {
    let families = connection.connect().await?.list_families(game).await?;
    Ok(families.into_iter().find(|family| family.name == name))
}

fn undeclared(name: &str) -> Failure {
    Failure::Refused(format!("family {name:?} is not declared"))
}

/// Changes only the retention of a family's changes. 0 stops the tracking.
async fn set_tracking(game: &str, connection: &Connection, name: String, retention_ms: u64) -> Result<(), Failure> {
    let family = match declared(game, connection, &name).await? {
        Some(family) => family,
        None if retention_ms == 0 => return Err(undeclared(&name)),
        None => FamilyDefinition { name, versions_max: 1, ..Default::default() },
    };
    define(game, connection, FamilyDefinition { changes_retention_ms: retention_ms, ..family }).await
}

/// States the options that a new declaration resets to their defaults.
async fn announce_resets(old: &FamilyDefinition, new: &FamilyDefinition, loss: &LossArgs) {
    let stops_tracking = old.changes_retention_ms > 0 && new.changes_retention_ms == 0;
    let resets = [
        stops_tracking.then(|| "its tracking, which deletes its unread changes".to_owned()),
        (old.ttl_ms > 0 && new.ttl_ms == 0).then(|| format!("its expiry of {}", duration_text(old.ttl_ms))),
        (old.versions_max > 1 && new.versions_max == 1).then(|| format!("its {} versions", old.versions_max)),
        (old.kind() != ValueKind::Any && new.kind() == ValueKind::Any).then(|| "its kind".to_owned()),
    ];
    let resets: Vec<String> = resets.into_iter().flatten().collect();
    if !resets.is_empty() {
        let (name, resets) = (&old.name, resets.join("; "));
        let lost = format!("family {name} loses {resets}. `galoo family alter` changes only the given options");
        loss.announce(&lost, stops_tracking).await;
    }
}

pub(super) async fn run(command: FamilyCommand) -> Result<(), Failure> {
    match command {
        FamilyCommand::Set { name, versions, ttl, kind, track, loss, game, connection } => {
            let family = FamilyDefinition {
                name,
                versions_max: versions,
                ttl_ms: ttl.unwrap_or(0),
                kind: ValueKind::from(kind).into(),
                changes_retention_ms: track.unwrap_or(0),
                ..Default::default()
            };
            // Credentials that may declare a family need not be able to list them.
            if let Ok(Some(old)) = declared(&game, &connection, &family.name).await {
                announce_resets(&old, &family, &loss).await;
            }
            define(&game, &connection, family).await
        }
        FamilyCommand::Alter { name, versions, ttl, kind, track, game, connection } => {
            let old = declared(&game, &connection, &name).await?.ok_or_else(|| undeclared(&name))?;
            let family = FamilyDefinition {
                versions_max: versions.unwrap_or(old.versions_max),
                ttl_ms: ttl.unwrap_or(old.ttl_ms),
                kind: kind.map_or(old.kind, |kind| ValueKind::from(kind).into()),
                changes_retention_ms: track.unwrap_or(old.changes_retention_ms),
                ..old
            };
            define(&game, &connection, family).await
        }
        FamilyCommand::Track { name, retention, game, connection } => {
            set_tracking(&game, &connection, name, retention.unwrap_or(RETENTION_MS_DEFAULT)).await
        }
        FamilyCommand::Untrack { name, game, connection } => set_tracking(&game, &connection, name, 0).await,
        FamilyCommand::List { game, connection } => {
            let families = connection.connect().await?.list_families(&game).await?;
            if connection.json {
                output::line(serde_json::Value::from(families.iter().map(object).collect::<Vec<_>>()))
            } else {
                let row = |family: FamilyDefinition| {
                    let kind = family.kind().as_str_name().to_lowercase();
                    let (versions, expires) = (family.versions_max.to_string(), duration_text(family.ttl_ms));
                    let tracked = Some(family.changes_retention_ms).filter(|ms| *ms > 0).map(duration_text);
                    vec![family.name, versions, expires, kind, tracked.unwrap_or_default()]
                };
                output::table(&["family", "versions", "expires", "kind", "tracked"], families.into_iter().map(row))
            }
        }
        FamilyCommand::Drop { name, game, connection } => {
            connection.connect().await?.drop_family(&game, &name).await?;
            if connection.json {
                output::line(json!({"dropped": name}))
            } else {
                output::line(format_args!("dropped the declaration of family {name} in {game}; its cells are kept"))
            }
        }
    }
}
