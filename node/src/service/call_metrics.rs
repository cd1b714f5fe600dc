//! The rate, errors and latency of client requests, per protocol and call.

use std::time::Duration;

/// How a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallOutcome {
    /// The request succeeded.
    Ok,
    /// The request was invalid or conflicted with the state.
    Rejected,
    /// The credentials or the grants were insufficient.
    Denied,
    /// A rate limit or the node's capacity was exceeded.
    Throttled,
    /// The cluster failed to serve a valid request.
    Error,
}

impl From<tonic::Code> for CallOutcome {
    fn from(code: tonic::Code) -> Self {
        use tonic::Code;
        match code {
            Code::Ok => Self::Ok,
            Code::Unauthenticated | Code::PermissionDenied => Self::Denied,
            Code::ResourceExhausted => Self::Throttled,
            Code::Unknown | Code::Internal | Code::Unavailable | Code::DataLoss | Code::DeadlineExceeded => Self::Error,
            _ => Self::Rejected,
        }
    }
}

/// Counts one request. Both names are static, so that clients cannot add label values.
pub fn record_call(protocol: &'static str, call: &'static str, outcome: CallOutcome, elapsed: Duration) {
    let outcome = match outcome {
        CallOutcome::Ok => "ok",
        CallOutcome::Rejected => "rejected",
        CallOutcome::Denied => "denied",
        CallOutcome::Throttled => "throttled",
        CallOutcome::Error => "error",
    };
    metrics::counter!("galoo_requests_total", "protocol" => protocol, "call" => call, "outcome" => outcome)
        .increment(1);
    metrics::histogram!("galoo_request_duration_seconds", "protocol" => protocol, "call" => call).record(elapsed);
}
