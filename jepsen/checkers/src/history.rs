//! The record of what clients requested and observed. A history is a slice of operations, sorted by their start.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// How an operation ended. The names in JSON are Jepsen's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", content = "output", rename_all = "lowercase")]
pub enum Outcome {
    /// The operation took effect between its start and its end, with this result.
    Ok(Value),
    /// The operation definitely had no effect, for this reason.
    Fail(String),
    /// The operation may take effect at any time after its start, or never.
    #[serde(rename = "info")]
    Unknown(String),
}

/// One request of a client, including the client's retries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The client. Its operations do not overlap.
    pub process: usize,
    /// The name of the operation, such as `read`.
    pub f: String,
    /// The arguments.
    pub input: Value,
    /// The time just before the request, in nanoseconds on the runner's monotonic clock.
    pub began_ns: u64,
    /// The time just after the response or the timeout.
    pub ended_ns: u64,
    /// The result.
    #[serde(flatten)]
    pub outcome: Outcome,
}

impl Operation {
    /// Returns the result if the operation succeeded.
    pub fn output(&self) -> Option<&Value> {
        match &self.outcome {
            Outcome::Ok(output) => Some(output),
            Outcome::Fail(_) | Outcome::Unknown(_) => None,
        }
    }

    /// Returns whether the operation definitely had no effect.
    pub fn failed(&self) -> bool {
        matches!(self.outcome, Outcome::Fail(_))
    }

    /// Returns whether the operation was acknowledged before `other` began.
    pub fn precedes(&self, other: &Self) -> bool {
        self.output().is_some() && self.ended_ns < other.began_ns
    }
}
