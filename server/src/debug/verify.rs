//! `galoo debug verify`: has a running node compare all its derived data with the sources.

use clap::Args;
use galoo_cli::{Connection, Failure, output};
use galoo_proto::debug::{VerifyRequest, diagnostics_client::DiagnosticsClient};
use serde_json::json;

use super::bundle::failure_of;

#[derive(Args)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    connection: Connection,
}

pub(super) fn run(args: &VerifyArgs) -> Result<(), Failure> {
    let runtime = tokio::runtime::Runtime::new().map_err(|failure| Failure::Failed(failure.into()))?;
    let differences = runtime.block_on(async {
        let channel = args.connection.connect().await?.channel()?;
        DiagnosticsClient::new(channel).verify(VerifyRequest {}).await.map_err(failure_of)
    });
    let differences = differences?.into_inner().differences;
    if args.connection.is_json() {
        output::line(json!({ "differences": differences }))?;
    } else if differences.is_empty() {
        output::line("no differences in the derived data that has a source to compare with")?;
    } else {
        output::line(differences.join("\n"))?;
    }
    match differences.len() {
        0 => Ok(()),
        count => Err(Failure::Failed(anyhow::anyhow!("found {count} differences"))),
    }
}
