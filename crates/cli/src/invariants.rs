//! `galoo invariant`: declares, lists and drops the rules that every write of a game must satisfy.

use clap::{ArgGroup, Args, Subcommand};
use galoo_proto::value::Invariant;
use serde_json::json;

use super::{
    Connection, Failure,
    game_name::{Destructive, GameAnd},
    output,
};

#[derive(Subcommand)]
pub enum InvariantCommand {
    /// Declare an invariant, or change the given options of the one with this name; fails if a stored value violates it
    #[command(after_help = "Example: galoo invariant set rpg gold --cell wallet:gold --floor 0 --conserved")]
    Set(SetArgs),
    /// List a game's invariants
    #[command(after_help = "Example: galoo invariant list rpg")]
    List {
        #[command(flatten)]
        target: GameAnd,
        #[command(flatten)]
        connection: Connection,
    },
    /// Drop an invariant
    #[command(after_help = "Example: galoo invariant drop rpg gold")]
    Drop {
        #[command(flatten)]
        target: GameAnd<NameOperand, Destructive>,
        #[command(flatten)]
        connection: Connection,
    },
}

#[derive(Args)]
pub struct NameOperand {
    /// Invariant name, 1 to 63 bytes
    name: String,
}

#[derive(Args)]
#[command(group(ArgGroup::new("rule").required(true).multiple(true).args(["floor", "ceiling", "conserved"])))]
pub struct SetArgs {
    #[command(flatten)]
    target: GameAnd<NameOperand>,
    /// Covered cell; a family alone covers each of its cells separately
    #[arg(long, value_name = "FAMILY[:QUALIFIER]", value_parser = crate::doubts::cell)]
    cell: String,
    /// Reject a write that takes the cell below this value
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    floor: Option<i64>,
    /// Reject a write that takes the cell above this value
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    ceiling: Option<i64>,
    /// Reject a write that changes the cell's sum over all players, unless it is marked as a source or a sink
    #[arg(long)]
    conserved: bool,
    /// Remove the rules of an existing invariant that are not given
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    connection: Connection,
}

fn object(invariant: &Invariant) -> serde_json::Value {
    let Invariant { name, family, qualifier, floor, ceiling, conserved } = invariant;
    let qualifier = (!qualifier.is_empty()).then_some(qualifier);
    json!({
        "name": name, "family": family, "qualifier": qualifier, "floor": floor, "ceiling": ceiling,
        "conserved": conserved,
    })
}

fn row(invariant: Invariant) -> Vec<String> {
    let Invariant { name, family, qualifier, floor, ceiling, conserved } = invariant;
    let cell = if qualifier.is_empty() { family } else { format!("{family}:{qualifier}") };
    let bound = |bound: Option<i64>| bound.map(|bound| bound.to_string()).unwrap_or_default();
    vec![name, cell, bound(floor), bound(ceiling), if conserved { "yes" } else { "no" }.to_owned()]
}

pub(super) async fn run(command: InvariantCommand) -> Result<(), Failure> {
    match command {
        InvariantCommand::Set(SetArgs { target, cell, floor, ceiling, conserved, replace, connection }) => {
            let (game, NameOperand { name }) = target.into_parts();
            let (family, qualifier) = cell.split_once(':').unwrap_or((cell.as_str(), ""));
            let client = connection.connect().await?;
            let declared = client.list_invariants(&game).await?;
            let old = declared.into_iter().find(|old| old.name == name && !replace).unwrap_or_default();
            let invariant = Invariant {
                name,
                family: family.to_owned(),
                qualifier: qualifier.to_owned(),
                floor: floor.or(old.floor),
                ceiling: ceiling.or(old.ceiling),
                conserved: conserved || old.conserved,
            };
            client.set_invariant(&game, invariant.clone()).await?;
            if connection.json {
                output::line(object(&invariant))
            } else {
                output::line(format_args!("set invariant {} in {game}", invariant.name))
            }
        }
        InvariantCommand::List { target, connection } => {
            let invariants = connection.connect().await?.list_invariants(target.game()).await?;
            if connection.json {
                output::line(invariants.iter().map(object).collect::<serde_json::Value>())
            } else {
                output::table(&["invariant", "cell", "floor", "ceiling", "conserved"], invariants.into_iter().map(row))
            }
        }
        InvariantCommand::Drop { target, connection } => {
            let (game, NameOperand { name }) = target.into_parts();
            connection.connect().await?.drop_invariant(&game, &name).await?;
            if connection.json {
                output::line(json!({"dropped": name}))
            } else {
                output::line(format_args!("dropped invariant {name} in {game}"))
            }
        }
    }
}
