//! `galoo property`: lists event properties, and declares or drops their types.

use clap::{Subcommand, ValueEnum};
use galoo_proto::{
    admin::PropertyStatus,
    value::{PropertyDefinition, ValueKind},
};
use serde_json::json;

use super::{
    Connection, Failure,
    game_name::{Destructive, GameFlag},
    output,
};

#[derive(Subcommand)]
pub enum PropertyCommand {
    /// List a game's event properties with value counts by type; reads event data where the file footers are not enough
    #[command(after_help = "Example: galoo property list --game sc2")]
    List {
        #[command(flatten)]
        game: GameFlag,
        #[command(flatten)]
        connection: Connection,
    },
    /// Declare the type of a property's SQL column; values of another type stay in their events, appear as null in the
    /// column, and are counted
    #[command(after_help = "Example: galoo property declare --game sc2 gold int")]
    Declare {
        /// Property name, 1 to 256 bytes
        name: String,
        /// Type of the values; `float` also accepts integers within 2^53
        kind: Kind,
        #[command(flatten)]
        game: GameFlag,
        #[command(flatten)]
        connection: Connection,
    },
    /// Drop a property's declaration; the events are unchanged
    #[command(after_help = "Example: galoo property drop --game sc2 gold")]
    Drop {
        /// Property name
        name: String,
        #[command(flatten)]
        game: GameFlag<Destructive>,
        #[command(flatten)]
        connection: Connection,
    },
}

#[derive(Clone, Copy, ValueEnum)]
pub enum Kind {
    Bool,
    Int,
    Float,
    String,
}

impl From<Kind> for ValueKind {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Bool => Self::Bool,
            Kind::Int => Self::Int,
            Kind::Float => Self::Float,
            Kind::String => Self::String,
        }
    }
}

/// Returns the name and value count of each kind that occurs, except null.
fn kinds(property: &PropertyStatus) -> Vec<(&'static str, u64)> {
    let PropertyStatus { bools, ints, floats, strings, objects_and_arrays, other_numbers, .. } = *property;
    let all = [
        ("bool", bools),
        ("int", ints),
        ("float", floats),
        ("string", strings),
        ("object or array", objects_and_arrays),
        ("other number", other_numbers),
    ];
    all.into_iter().filter(|(_, count)| *count > 0).collect()
}

/// Returns the fraction of events in which the property is missing or null.
#[expect(clippy::cast_precision_loss, reason = "the share is only displayed")]
fn null_share(property: &PropertyStatus, events: u64) -> f64 {
    let values: u64 = kinds(property).iter().map(|(_, count)| count).sum();
    events.saturating_sub(values) as f64 / events.max(1) as f64
}

fn declared(property: &PropertyStatus) -> Option<String> {
    Some(property.declared()).filter(|kind| *kind != ValueKind::Any).map(|kind| kind.as_str_name().to_lowercase())
}

fn object(property: &PropertyStatus, events: u64) -> serde_json::Value {
    let kinds: serde_json::Map<_, _> =
        kinds(property).into_iter().map(|(kind, count)| (kind.replace(' ', "_"), count.into())).collect();
    json!({
        "name": property.name, "declared": declared(property), "column": property.column_type, "values": kinds,
        "nulls": property.nulls, "null_share": null_share(property, events), "misfits": property.misfits,
        "first_seen_ms": property.first_seen_ms, "last_seen_ms": property.last_seen_ms,
    })
}

pub(super) async fn run(command: PropertyCommand) -> Result<(), Failure> {
    match command {
        PropertyCommand::List { game, connection } => list(&game, &connection).await,
        PropertyCommand::Declare { name, kind, game, connection } => {
            let property = PropertyDefinition { name: name.clone(), kind: ValueKind::from(kind).into() };
            connection.connect().await?.declare_property(&game, property).await?;
            let kind = ValueKind::from(kind).as_str_name().to_lowercase();
            if connection.json {
                output::line(json!({"declared": name, "kind": kind}))
            } else {
                output::line(format_args!("declared property {name} in {game} as {kind}"))
            }
        }
        PropertyCommand::Drop { name, game, connection } => {
            let property = PropertyDefinition { name: name.clone(), kind: ValueKind::Any.into() };
            connection.connect().await?.declare_property(&game, property).await?;
            if connection.json {
                output::line(json!({"dropped": name}))
            } else {
                output::line(format_args!("dropped the declaration of property {name} in {game}; its values are kept"))
            }
        }
    }
}

async fn list(game: &str, connection: &Connection) -> Result<(), Failure> {
    let response = connection.connect().await?.list_properties(game).await?;
    if connection.json {
        let properties: Vec<_> = response.properties.iter().map(|property| object(property, response.events)).collect();
        return output::line(json!({"events": response.events, "properties": properties}));
    }
    let time = |ms: u64| if ms == 0 { String::new() } else { output::time_text(ms.cast_signed()) };
    let row = |property: PropertyStatus| {
        let values: Vec<_> = kinds(&property).iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        let share = format!("{:.1} %", null_share(&property, response.events) * 100.0);
        let misfits = declared(&property).map(|kind| format!("{} not {kind}", property.misfits)).unwrap_or_default();
        let (first, last) = (time(property.first_seen_ms), time(property.last_seen_ms));
        vec![property.name, property.column_type, values.join(", "), share, misfits, first, last]
    };
    let titles = ["property", "column", "values", "null", "type mismatches", "first seen", "last seen (hour)"];
    output::table(&titles, response.properties.into_iter().map(row))
}
