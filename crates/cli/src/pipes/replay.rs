//! `galoo source replay`, `galoo sink replay` and `galoo alert replay`.

use clap::Args;
use galoo_proto::{
    duration::duration_ms,
    pipes::{MappingOption, PipeKind, ReplayDeadLettersRequest},
};
use serde_json::json;

use super::PipeArgs;
use crate::{Failure, output};

#[derive(Args)]
pub struct ReplayArgs {
    /// Replay only the dead letters of the last period, such as 15m or 2d [default: all]
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    last: Option<u64>,
    #[command(flatten)]
    pipe: PipeArgs,
}

impl ReplayArgs {
    pub(super) async fn run(self, kind: PipeKind, mapping: Vec<MappingOption>) -> Result<(), Failure> {
        let PipeArgs { name, game, connection } = self.pipe;
        let now_ms = chrono::Utc::now().timestamp_millis();
        let from_ms = self.last.map_or(0, |last_ms| now_ms.saturating_sub_unsigned(last_ms));
        let mut request =
            ReplayDeadLettersRequest { game: game.to_string(), name, kind: kind.into(), from_ms, mapping, after: None };
        let client = connection.connect().await?;
        let mut replayed = 0;
        let mut skipped = 0;
        loop {
            let response = client.replay_dead_letters(&request).await?;
            replayed += response.replayed;
            skipped += response.skipped;
            request.after = response.next;
            if request.after.is_none() {
                break;
            }
            output::stderr_line(format_args!("{replayed} replayed so far"));
        }
        if connection.json {
            return output::line(json!({"replayed": replayed, "skipped": skipped}));
        }
        output::line(format_args!(
            "replayed {replayed} dead letters; skipped {skipped} that are expired, erased or invalid"
        ))
    }
}
