//! The rate, errors and latency of client requests, per protocol and call.

use std::{cell::RefCell, collections::HashMap, time::Duration};

use metrics::{Counter, Histogram};

use crate::{
    runtime::activity::latency::{Latencies, of_call},
    trace::log_if_slow,
};

/// The label values of [`CallOutcome`], in the order of its variants.
const OUTCOMES: [&str; 5] = ["ok", "rejected", "denied", "throttled", "error"];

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

/// The series of one call.
struct CallSeries {
    /// All outcomes exist from the first request on, so that Prometheus sees the first error as an increase.
    outcomes: [Counter; OUTCOMES.len()],
    latency: Histogram,
    /// The histogram of the console's charts, if they include the call.
    charted: Option<&'static Latencies>,
}

impl CallSeries {
    fn new(protocol: &'static str, call: &'static str) -> Self {
        let counter = |outcome| metrics::counter!("galoo_requests_total", "protocol" => protocol, "call" => call, "outcome" => outcome);
        let latency = metrics::histogram!("galoo_request_duration_seconds", "protocol" => protocol, "call" => call);
        Self { outcomes: OUTCOMES.map(counter), latency, charted: of_call(protocol, call) }
    }
}

thread_local! {
    /// The series by protocol and call. The cache saves each request the allocations and the lock of a registry lookup.
    static SERIES: RefCell<HashMap<(&'static str, &'static str), CallSeries>> = RefCell::default();
}

/// Counts one request, and logs it if it was slow. Both names are static, so that clients cannot add label values.
pub fn record_call(protocol: &'static str, call: &'static str, outcome: CallOutcome, elapsed: Duration) {
    log_if_slow(protocol, call, OUTCOMES[outcome as usize], elapsed);
    // This fails only for a request that is dropped while its thread exits.
    let _ = SERIES.try_with(|all| {
        let mut all = all.borrow_mut();
        let series = all.entry((protocol, call)).or_insert_with(|| CallSeries::new(protocol, call));
        series.outcomes[outcome as usize].increment(1);
        series.latency.record(elapsed);
        if let Some(charted) = series.charted {
            charted.record(elapsed);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_outcome_has_the_label_of_its_name() {
        use CallOutcome::{Denied, Error, Ok, Rejected, Throttled};
        for outcome in [Ok, Rejected, Denied, Throttled, Error] {
            assert_eq!(OUTCOMES[outcome as usize], format!("{outcome:?}").to_lowercase());
        }
    }
}
