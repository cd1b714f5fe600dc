//! The options that the writing commands share: the idempotency key, and the exemptions from conserved sums.

use clap::Args;
use galoo_client::{Client, random_key};
use galoo_proto::{
    command::Rejection,
    data::{TransactRequest, Transacted},
    limits::IDEMPOTENCY_KEY_BYTES_MAX,
};

use crate::Failure;

#[derive(Args)]
pub(super) struct KeyArgs {
    /// Repeating the command with this key returns the first result and changes nothing, by default for 24
    /// hours [default: a random key]
    #[arg(long, value_name = "KEY", value_parser = parse_key)]
    idempotency_key: Option<String>,
}

#[derive(Args)]
pub(super) struct SumArgs {
    /// Allow the change to increase conserved sums
    #[arg(long)]
    source: bool,
    /// Allow the change to decrease conserved sums
    #[arg(long)]
    sink: bool,
    /// Allow the change to increase only the sums of this invariant; repeatable
    #[arg(long, value_name = "INVARIANT", conflicts_with = "source")]
    source_of: Vec<String>,
    /// Allow the change to decrease only the sums of this invariant; repeatable
    #[arg(long, value_name = "INVARIANT", conflicts_with = "sink")]
    sink_of: Vec<String>,
}

impl SumArgs {
    /// Returns a transaction that has only these marks.
    pub(super) fn marks(&self) -> TransactRequest {
        TransactRequest {
            source: self.source,
            sink: self.sink,
            sources: self.source_of.clone(),
            sinks: self.sink_of.clone(),
            ..TransactRequest::default()
        }
    }
}

fn parse_key(key: &str) -> Result<String, String> {
    if (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()) && key.bytes().all(|byte| byte.is_ascii_graphic()) {
        Ok(key.to_owned())
    } else {
        Err(format!("expected 1 to {IDEMPOTENCY_KEY_BYTES_MAX} visible ASCII characters"))
    }
}

/// Converts the error of a write with an idempotency key. If the write may have been applied, the failure names the key.
pub(super) fn write_failure(error: galoo_client::Error, key: &str) -> Failure {
    if !error.is_uncertain() {
        return error.into();
    }
    Failure::OutcomeUnknown(format!(
        "{error}; the write may have been applied, so repeat it only with --idempotency-key {key}"
    ))
}

impl KeyArgs {
    pub(super) fn is_given(&self) -> bool {
        self.idempotency_key.is_some()
    }

    pub(super) fn or_random(&self) -> String {
        self.idempotency_key.clone().unwrap_or_else(random_key)
    }

    /// Commits a transaction. A random key is a duplicate only of this command's own attempts, which is not reported.
    pub(super) async fn commit(
        &self,
        client: &Client,
        request: TransactRequest,
    ) -> Result<Result<Transacted, Rejection>, Failure> {
        let key = request.idempotency_key.clone();
        let mut outcome = client.transact(request).await.map_err(|error| write_failure(error, &key))?;
        if let Ok(committed) = &mut outcome {
            committed.duplicate &= self.is_given();
        }
        Ok(outcome)
    }
}
