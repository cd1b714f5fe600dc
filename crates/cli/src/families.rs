//! `galoo family`: declares, alters, tracks, lists and drops the column families of player state.

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use galoo_proto::{
    duration::{duration_text, retention_ms, retention_or_never_ms},
    limits::CELL_VERSIONS_MAX,
    value::{FamilyDefinition, ValueKind},
};
use serde_json::json;

use super::{
    Connection, Failure,
    game_name::{Destructive, GameFlag},
    output,
};

#[derive(Subcommand)]
pub enum FamilyCommand {
    /// Declare a column family, or change the given options of its declaration; applies to later writes
    #[command(after_help = "Example: galoo family set --game rpg inventory --versions 3 --ttl 30d --kind int")]
    Set {
        /// Family name, 1 to 64 bytes
        #[arg(value_parser = crate::doubts::family)]
        name: String,
        #[command(flatten)]
        options: Options,
        #[command(flatten)]
        game: GameFlag,
        #[command(flatten)]
        connection: Connection,
    },
    /// Like set, but fail unless the family is declared
    #[command(after_help = "Example: galoo family alter --game rpg inventory --ttl 30d")]
    #[command(group = ArgGroup::new("change").required(true).multiple(true).args(["versions", "ttl", "kind", "track"]))]
    Alter {
        /// Family name
        name: String,
        #[command(flatten)]
        options: Options,
        #[command(flatten)]
        game: GameFlag,
        #[command(flatten)]
        connection: Connection,
    },
    /// Track a family's changes for `galoo watch` and sinks, and keep the rest of its declaration
    #[command(after_help = "Example: galoo family track --game rpg inventory --retention 7d")]
    Track {
        /// Family name
        #[arg(value_parser = crate::doubts::family)]
        name: String,
        /// How long changes are retained [default: the current retention, or 1d]
        #[arg(long, value_name = "TIME", value_parser = retention_ms)]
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

#[derive(Args)]
pub struct Options {
    /// Number of versions to keep per cell (1 in a new family)
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=i64::from(CELL_VERSIONS_MAX)))]
    versions: Option<u32>,
    /// Time to live of written values: 500ms, 90s, 15min, 12h, 30d or never (never in a new family)
    #[arg(long, value_name = "TIME", value_parser = retention_or_never_ms)]
    ttl: Option<u64>,
    /// Kind of the values, which `galoo put` uses to parse its input (any in a new family)
    #[arg(long)]
    kind: Option<Kind>,
    /// Track the family's changes and retain them for this long
    #[arg(long, value_name = "TIME", value_parser = retention_ms)]
    track: Option<u64>,
}

impl Options {
    fn applied_to(self, old: FamilyDefinition) -> FamilyDefinition {
        FamilyDefinition {
            versions_max: self.versions.unwrap_or(old.versions_max),
            ttl_ms: self.ttl.unwrap_or(old.ttl_ms),
            kind: self.kind.map_or(old.kind, |kind| ValueKind::from(kind).into()),
            changes_retention_ms: self.track.unwrap_or(old.changes_retention_ms),
            ..old
        }
    }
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

pub(super) async fn run(command: FamilyCommand) -> Result<(), Failure> {
    match command {
        FamilyCommand::Set { name, options, game, connection } => {
            let old = declared(&game, &connection, &name).await?.unwrap_or_else(|| FamilyDefinition::undeclared(&name));
            define(&game, &connection, options.applied_to(old)).await
        }
        FamilyCommand::Alter { name, options, game, connection } => {
            let old = declared(&game, &connection, &name).await?.ok_or_else(|| undeclared(&name))?;
            define(&game, &connection, options.applied_to(old)).await
        }
        FamilyCommand::Track { name, retention, game, connection } => {
            let old = declared(&game, &connection, &name).await?.unwrap_or_else(|| FamilyDefinition::undeclared(&name));
            define(&game, &connection, old.tracked(retention)).await
        }
        FamilyCommand::Untrack { name, game, connection } => {
            let old = declared(&game, &connection, &name).await?.ok_or_else(|| undeclared(&name))?;
            define(&game, &connection, old.tracked(Some(0))).await
        }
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
