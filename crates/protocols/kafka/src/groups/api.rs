//! Converts between Kafka's messages and the requests of a group's task.
//!
//! Strings and bytes are copied out of a request, so that a group does not keep the connection's buffer alive.

mod admin;
mod members;
mod offsets;

use kafka_protocol::{ResponseError, protocol::StrBytes};

use super::membership::Identity;

fn code<T>(result: &Result<T, ResponseError>) -> i16 {
    result.as_ref().err().map_or(0, ResponseError::code)
}

/// Returns the error code of each element of a request, which is that of the whole request if it failed.
fn codes(results: Result<Vec<Result<(), ResponseError>>, ResponseError>) -> impl FnMut() -> i16 {
    let (request_code, mut each) = (code(&results), results.unwrap_or_default().into_iter());
    move || each.next().map_or(request_code, |result| code(&result))
}

fn text(string: &str) -> StrBytes {
    StrBytes::from_string(string.to_owned())
}

fn identity(member: &StrBytes, instance: Option<&StrBytes>, generation: i32) -> Identity {
    Identity { member: member.to_string(), instance: instance.map(StrBytes::to_string), generation }
}
