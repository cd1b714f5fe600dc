//! States what a destructive command is about to delete, and gives a person a few seconds to interrupt it.
//!
//! Scripts inherit terminals, so a question could block one for ever. A countdown only delays it.

use std::{
    io::{IsTerminal, Write},
    time::Duration,
};

use clap::Args;

use super::output;

const COUNTDOWN_SECONDS: u64 = 5;

#[derive(Args)]
pub struct LossArgs {
    /// Delete at once; otherwise a large loss is preceded by a countdown of 5 seconds at a terminal
    #[arg(long)]
    pub(super) now: bool,
}

impl LossArgs {
    /// Prints `loss` to standard error. If it is large and that is a terminal, also counts down.
    pub(super) async fn announce(&self, loss: &str, is_large: bool) {
        output::stderr_line(format_args!("warning: {loss}"));
        if self.now || !is_large || !std::io::stderr().is_terminal() {
            return;
        }
        for left in (1..=COUNTDOWN_SECONDS).rev() {
            let _ = write!(std::io::stderr(), "\rcontinuing in {left} s; press Ctrl-C to cancel");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        output::stderr_line("");
    }
}
