//! `galoo token`: issues and revokes player tokens.

use clap::{Args, Subcommand};
use galoo_proto::{
    access::{IssuePlayerTokenRequest, TOKEN_RATE_DEFAULT, TOKEN_RATE_MAX},
    duration::duration_ms,
};
use serde_json::json;

use super::{
    Connection, Failure,
    data::player_id,
    escape::terminal_line,
    game_name::{Destructive, GameAnd},
    output,
};

#[derive(Subcommand)]
pub enum TokenCommand {
    /// Print a token with which a game client appends its own events and uses chosen families of its own row
    #[command(after_help = "Example: galoo token issue rpg ann --read wallet --write save --ttl 15m")]
    Issue(IssueArgs),
    /// End the tokens that a player has now; takes effect within five seconds
    #[command(after_help = "Example: galoo token revoke rpg ann")]
    Revoke {
        #[command(flatten)]
        target: GameAnd<TokenOperand>,
        #[command(flatten)]
        connection: Connection,
    },
    /// End all tokens of a game and replace its signing secret; takes effect within five seconds
    #[command(after_help = "Example: galoo token revoke-all rpg")]
    RevokeAll {
        #[command(flatten)]
        target: GameAnd<(), Destructive>,
        #[command(flatten)]
        connection: Connection,
    },
}

#[derive(Args)]
pub struct TokenOperand {
    /// Player id
    #[arg(value_parser = player_id())]
    player: String,
}

#[derive(Args)]
pub struct IssueArgs {
    #[command(flatten)]
    target: GameAnd<TokenOperand>,
    /// Family that the client may read and watch; can be repeated
    #[arg(long, value_name = "FAMILY", value_parser = crate::doubts::family)]
    read: Vec<String>,
    /// Family that the client may write, read and watch; can be repeated
    #[arg(long, value_name = "FAMILY", value_parser = crate::doubts::family)]
    write: Vec<String>,
    /// Id that the client may append events for and merge into the player
    #[arg(long, value_name = "ID", value_parser = player_id())]
    anonymous_id: Option<String>,
    /// Lifetime of the token, up to 1d
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = duration_ms)]
    ttl: u64,
    /// The player's operations per second on each node
    #[arg(long, value_name = "N", default_value_t = TOKEN_RATE_DEFAULT)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=TOKEN_RATE_MAX))]
    rate: u64,
    #[command(flatten)]
    connection: Connection,
}

pub(super) async fn run(command: TokenCommand) -> Result<(), Failure> {
    match command {
        TokenCommand::Issue(args) => issue(args).await,
        TokenCommand::Revoke { target, connection } => {
            let (game, TokenOperand { player }) = target.into_parts();
            connection.connect().await?.revoke_player_tokens(&game, &player).await?;
            if connection.json {
                return output::line(json!({"game": game, "player_id": player, "state": "revoked"}));
            }
            output::line(format_args!("revoked the tokens of {}", terminal_line(&player)))
        }
        TokenCommand::RevokeAll { target, connection } => {
            connection.connect().await?.revoke_all_player_tokens(target.game()).await?;
            if connection.json {
                return output::line(json!({"game": target.game(), "state": "revoked"}));
            }
            output::line(format_args!("revoked all player tokens of {}", target.game()))
        }
    }
}

async fn issue(args: IssueArgs) -> Result<(), Failure> {
    let (game, TokenOperand { player }) = args.target.into_parts();
    let has_anonymous_id = args.anonymous_id.is_some();
    let request = IssuePlayerTokenRequest {
        game,
        player_id: player,
        read_families: args.read,
        write_families: args.write,
        anonymous_id: args.anonymous_id.unwrap_or_default(),
        ttl_ms: args.ttl,
        operations_per_second: args.rate,
    };
    let issued = args.connection.connect().await?.issue_player_token(request).await?;
    let anonymous_id = Some(issued.anonymous_id).filter(|id| !id.is_empty());
    if args.connection.json {
        return output::line(
            json!({"token": issued.token, "expires_ms": issued.expires_ms, "anonymous_id": anonymous_id}),
        );
    }

    // Standard output has only the token, so that a script can capture it.
    if has_anonymous_id && anonymous_id.is_none() {
        output::stderr_line("the token omits the anonymous id, which cannot become an alias of the player");
    }
    output::stderr_line(format_args!(
        "the token expires at {} UTC",
        output::time_text(issued.expires_ms.cast_signed())
    ));
    output::line(issued.token)
}
