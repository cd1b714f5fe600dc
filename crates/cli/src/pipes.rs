//! `galoo source`, `galoo sink` and `galoo alert`: create, list, pause, resume and drop a game's pipes.

mod create;
mod listing;
mod replay;
mod schedule;

use clap::{Args, Subcommand};
use galoo_proto::pipes::PipeKind;
use serde_json::json;

use self::create::{NewSink, NewSource};
pub use self::schedule::ScheduleCommand;
use self::{create::MappingArgs, replay::ReplayArgs};
use super::{
    Connection, Failure,
    game_name::{Destructive, GameFlag, Policy, Required},
    output,
};

#[derive(Subcommand)]
pub enum SourceCommand {
    /// Create a source, which loads the JSON records of a topic into a game's events exactly once
    #[command(after_help = "Example: galoo source create load --game rpg --topic events --player-field user")]
    Create(Box<NewSource>),
    /// List a game's sources with their state and lag
    #[command(after_help = "Example: galoo source list --game rpg")]
    List(GameArgs),
    /// Pause a source; the topic's retention still applies
    #[command(after_help = "Example: galoo source pause load --game rpg")]
    Pause(PipeArgs),
    /// Resume a paused source at its position
    #[command(after_help = "Example: galoo source resume load --game rpg")]
    Resume(PipeArgs),
    /// Load the records of a source's dead letters again, with its own mapping or with the one given here
    #[command(after_help = "Example: galoo source replay load --game rpg --player-field uid")]
    Replay {
        #[command(flatten)]
        mapping: Box<MappingArgs>,
        #[command(flatten)]
        replay: ReplayArgs,
    },
    /// Drop a source and its dead letters; the loaded events remain
    #[command(after_help = "Example: galoo source drop load --game rpg")]
    Drop(PipeArgs<Destructive>),
}

#[derive(Subcommand)]
pub enum SinkCommand {
    /// Create a sink; for conditions on properties, use CREATE SINK in SQL
    #[command(after_help = "Example: galoo sink create sales --game rpg --type purchase --topic purchases")]
    Create(Box<NewSink>),
    /// List a game's sinks with their state and lag
    #[command(after_help = "Example: galoo sink list --game rpg")]
    List(GameArgs),
    /// Pause a sink; the game's retention still applies
    #[command(after_help = "Example: galoo sink pause sales --game rpg")]
    Pause(PipeArgs),
    /// Resume a paused sink at its position
    #[command(after_help = "Example: galoo sink resume sales --game rpg")]
    Resume(PipeArgs),
    /// Send the events of a sink's dead letters to its webhook again
    #[command(after_help = "Example: galoo sink replay sales --game rpg --last 2d")]
    Replay(ReplayArgs),
    /// Drop a sink and its dead letters
    #[command(after_help = "Example: galoo sink drop sales --game rpg")]
    Drop(PipeArgs<Destructive>),
}

#[derive(Subcommand)]
pub enum AlertCommand {
    /// List a game's alerts with their state
    #[command(after_help = "Example: galoo alert list --game rpg")]
    List(GameArgs),
    /// Stop evaluating an alert until it is resumed
    #[command(after_help = "Example: galoo alert pause no_sales --game rpg")]
    Pause(PipeArgs),
    /// Resume a paused alert
    #[command(after_help = "Example: galoo alert resume no_sales --game rpg")]
    Resume(PipeArgs),
    /// Send the notifications of an alert's dead letters again
    #[command(after_help = "Example: galoo alert replay no_sales --game rpg")]
    Replay(ReplayArgs),
    /// Drop an alert and its history
    #[command(after_help = "Example: galoo alert drop no_sales --game rpg")]
    Drop(PipeArgs<Destructive>),
}

#[derive(Args)]
pub struct GameArgs {
    #[command(flatten)]
    game: GameFlag,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Args)]
pub struct PipeArgs<P: Policy = Required> {
    /// Name: 1 to 63 letters, digits, underscores and hyphens, unique among the game's sources, sinks and alerts
    name: String,
    #[command(flatten)]
    game: GameFlag<P>,
    #[command(flatten)]
    connection: Connection,
}

pub(super) async fn source(command: SourceCommand) -> Result<(), Failure> {
    let kind = PipeKind::Source;
    match command {
        SourceCommand::Create(new) => new.create().await,
        SourceCommand::List(args) => listing::list(kind, args).await,
        SourceCommand::Pause(args) => args.set_paused(kind, true).await,
        SourceCommand::Resume(args) => args.set_paused(kind, false).await,
        SourceCommand::Replay { mapping, replay } => replay.run(kind, mapping.into_options()).await,
        SourceCommand::Drop(args) => args.remove(kind).await,
    }
}

pub(super) async fn sink(command: SinkCommand) -> Result<(), Failure> {
    let kind = PipeKind::Sink;
    match command {
        SinkCommand::Create(new) => new.create().await,
        SinkCommand::List(args) => listing::list(kind, args).await,
        SinkCommand::Pause(args) => args.set_paused(kind, true).await,
        SinkCommand::Resume(args) => args.set_paused(kind, false).await,
        SinkCommand::Replay(replay) => replay.run(kind, Vec::new()).await,
        SinkCommand::Drop(args) => args.remove(kind).await,
    }
}

pub(super) async fn alert(command: AlertCommand) -> Result<(), Failure> {
    let kind = PipeKind::Alert;
    match command {
        AlertCommand::List(args) => listing::list(kind, args).await,
        AlertCommand::Pause(args) => args.set_paused(kind, true).await,
        AlertCommand::Resume(args) => args.set_paused(kind, false).await,
        AlertCommand::Replay(replay) => replay.run(kind, Vec::new()).await,
        AlertCommand::Drop(args) => args.remove(kind).await,
    }
}

impl<P: Policy> PipeArgs<P> {
    async fn set_paused(self, kind: PipeKind, paused: bool) -> Result<(), Failure> {
        let pipe = self.connection.connect().await?.set_pipe_paused(&self.game, kind, &self.name, paused).await?;
        self.report(if paused { "paused" } else { "resumed" }, kind, &listing::object(&pipe))
    }

    async fn remove(self, kind: PipeKind) -> Result<(), Failure> {
        self.connection.connect().await?.drop_pipe(&self.game, kind, &self.name).await?;
        self.report("dropped", kind, &json!({"dropped": self.name}))
    }

    fn report(&self, verb: &str, kind: PipeKind, object: &serde_json::Value) -> Result<(), Failure> {
        if self.connection.json {
            output::line(object)
        } else {
            output::line(format_args!("{verb} {} {} of {}", kind.noun(), self.name, self.game))
        }
    }
}
