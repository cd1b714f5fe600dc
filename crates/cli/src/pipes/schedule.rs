//! `galoo schedule`: lists, pauses, resumes and drops a game's schedules.

use clap::Subcommand;
use galoo_proto::pipes::PipeKind;

use super::{GameArgs, PipeArgs, listing, replay::ReplayArgs};
use crate::{Failure, game_name::Destructive};

#[derive(Subcommand)]
pub enum ScheduleCommand {
    /// List a game's schedules with their state
    #[command(after_help = "Example: galoo schedule list --game rpg")]
    List(GameArgs),
    /// Pause a schedule, which cancels its running statement
    #[command(after_help = "Example: galoo schedule pause nightly --game rpg")]
    Pause(PipeArgs),
    /// Resume a paused schedule; the occurrences during the pause do not run
    #[command(after_help = "Example: galoo schedule resume nightly --game rpg")]
    Resume(PipeArgs),
    /// Send the reports of a schedule's dead letters again
    #[command(after_help = "Example: galoo schedule replay nightly --game rpg")]
    Replay(ReplayArgs),
    /// Drop a schedule and its history
    #[command(after_help = "Example: galoo schedule drop nightly --game rpg")]
    Drop(PipeArgs<Destructive>),
}

impl ScheduleCommand {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let kind = PipeKind::Schedule;
        match self {
            Self::List(args) => listing::list(kind, args).await,
            Self::Pause(args) => args.set_paused(kind, true).await,
            Self::Resume(args) => args.set_paused(kind, false).await,
            Self::Replay(replay) => replay.run(kind, Vec::new()).await,
            Self::Drop(args) => args.remove(kind).await,
        }
    }
}
