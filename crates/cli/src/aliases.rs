//! `galoo alias`: merges an id with another player, or separates them again.

use clap::Args;
use galoo_import::counted;
use galoo_proto::data::{AliasPair, AliasRequest, alias_result::Status};
use serde_json::json;

use super::{
    Connection, Failure,
    data::player_id,
    escape::terminal_line,
    game_name::{Destructive, GameFlag},
    output,
};

#[derive(Args)]
pub struct AliasArgs {
    /// The id that becomes an alias, such as an anonymous id
    #[arg(value_parser = player_id())]
    from: String,
    /// The player who receives its past and future events
    #[arg(value_parser = player_id(), required_unless_present = "remove")]
    to: Option<String>,
    /// Remove the alias FROM, and return its events to it
    #[arg(long, conflicts_with = "to")]
    remove: bool,
    #[command(flatten)]
    game: GameFlag<Destructive>,
    #[command(flatten)]
    connection: Connection,
}

pub(super) async fn alias(args: AliasArgs) -> Result<(), Failure> {
    let Some(to_id) = args.to.clone() else { return remove(args).await };
    let aliases = vec![AliasPair { from_id: args.from.clone(), to_id }];
    let request = AliasRequest { game: args.game.into_name(), aliases, ..AliasRequest::default() };
    let result = args.connection.connect().await?.alias(request).await?.remove(0);
    let created = match result.status() {
        Status::Refused => return Err(Failure::Refused(result.reason)),
        status => status == Status::Created,
    };
    if args.connection.json {
        return output::line(json!({"player_id": result.player_id, "created": created, "pending": result.pending}));
    }
    output::line(format_args!(
        "{} {} an alias of {}{}",
        terminal_line(&args.from),
        if created { "is now" } else { "already is" },
        terminal_line(&result.player_id),
        if result.pending { "; its events are still moving" } else { "" },
    ))
}

async fn remove(args: AliasArgs) -> Result<(), Failure> {
    let client = args.connection.connect().await?;
    let removed =
        client.remove_alias(&args.game.into_name(), &args.from).await.map_err(|error| match error.into() {
            Failure::Unreachable(message) => {
                Failure::Unreachable(format!("{message}; repeat the removal to complete it"))
            }
            failure => failure,
        })?;
    let player = Some(removed.player_id).filter(|player| !player.is_empty());
    if args.connection.json {
        return output::line(json!({"removed": player.is_some(), "player_id": player, "events": removed.events}));
    }
    let alias = terminal_line(&args.from);
    output::line(match player {
        Some(player) => {
            let events = counted(removed.events, "event");
            format!("{alias} is no longer an alias of {}; {events} returned", terminal_line(&player))
        }
        None => format!("{alias} is not an alias"),
    })
}
