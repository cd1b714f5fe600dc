//! The frames of a call stream, with big-endian integers.
//!
//! ```text
//! call:  u32 id,             u16 head length, u32 body length, head, body
//! reply: u32 id, u16 status, u16 head length, u32 body length, head, body
//! ```

use axum::{
    extract::Request,
    http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, header, response::Parts},
};
use bytes::{Buf, BufMut, Bytes};

use crate::{body::SMALL_BYTES_MAX, error::ApiError};

/// The headers that a call may have. `Host` is not among them, because it guards against DNS rebinding.
static CALL_HEADERS: [HeaderName; 5] = [
    header::AUTHORIZATION,
    HeaderName::from_static("galoo-guard"),
    HeaderName::from_static("galoo-omit"),
    HeaderName::from_static("idempotency-key"),
    HeaderName::from_static("traceparent"),
];
/// The headers that a call takes from the handshake unless it has its own, because a proxy may have set them.
static INHERITED_HEADERS: [HeaderName; 2] = [header::HOST, header::AUTHORIZATION];
static REPLY_HEADERS: [HeaderName; 2] = [HeaderName::from_static("galoo-route"), header::RETRY_AFTER];

/// A request in a stream.
pub(super) struct Call {
    pub(super) id: u32,
    head: Bytes,
    body: Bytes,
}

impl Call {
    /// Splits a message into its calls. Returns `None` if it is malformed.
    pub(super) fn parse_all(mut message: Bytes) -> Option<Vec<Self>> {
        let mut calls = Vec::new();
        while !message.is_empty() {
            let id = message.try_get_u32().ok()?;
            let head_bytes = usize::from(message.try_get_u16().ok()?);
            let body_bytes = message.try_get_u32().ok()? as usize;
            if body_bytes > SMALL_BYTES_MAX || head_bytes + body_bytes > message.len() {
                return None;
            }
            // Copies, so that a slow call does not keep the entire message.
            let mut head = Bytes::copy_from_slice(&message[..head_bytes + body_bytes]);
            message.advance(head.len());
            let body = head.split_off(head_bytes);
            calls.push(Self { id, head, body });
        }
        Some(calls)
    }

    pub(super) fn bytes(&self) -> usize {
        self.head.len() + self.body.len()
    }

    /// Converts the call to a request below the URL path `game`.
    pub(super) fn into_request(self, game: &str, handshake: &HeaderMap) -> Result<Request, ApiError> {
        let invalid = |line: &str| ApiError::invalid(format!("the head of the call has the invalid line {line:?}"));
        let head = str::from_utf8(&self.head).map_err(|_| ApiError::invalid("the head of the call is not UTF-8"))?;
        let mut lines = head.split_terminator('\n');

        let first = lines.next().unwrap_or_default();
        let (method, path) =
            first.split_once(' ').filter(|(_, path)| path.starts_with('/')).ok_or_else(|| invalid(first))?;
        let mut request = Request::new(self.body.into());
        *request.method_mut() = Method::try_from(method).map_err(|_| invalid(first))?;
        *request.uri_mut() = Uri::try_from([game, path].concat()).map_err(|_| invalid(first))?;

        let headers = request.headers_mut();
        for name in &INHERITED_HEADERS {
            if let Some(value) = handshake.get(name) {
                headers.insert(name, value.clone());
            }
        }
        for line in lines {
            // The error omits the value, which may be a secret.
            let (name, value) = line.split_once(':').unwrap_or_default();
            let allowed = CALL_HEADERS.iter().find(|allowed| allowed.as_str().eq_ignore_ascii_case(name));
            let value = HeaderValue::from_maybe_shared(self.head.slice_ref(value.trim().as_bytes())).ok();
            let (allowed, value) = allowed.zip(value).ok_or_else(|| invalid(&format!("{name}: ...")))?;
            headers.insert(allowed, value);
        }
        Ok(request)
    }
}

/// A response in a stream.
pub(super) struct Reply {
    /// The frame up to the body.
    prefix: Vec<u8>,
    body: Bytes,
}

impl Reply {
    pub(super) fn new(id: u32, response: &Parts, body: Bytes) -> Self {
        let mut head = Vec::new();
        for (name, value) in REPLY_HEADERS.iter().filter_map(|name| Some((name, response.headers.get(name)?))) {
            let separator: &[u8] = if head.is_empty() { b"" } else { b"\n" };
            head.extend([separator, name.as_str().as_bytes(), b": ", value.as_bytes()].concat());
        }
        let mut prefix = Vec::with_capacity(12 + head.len());
        prefix.put_u32(id);
        prefix.put_u16(response.status.as_u16());
        prefix.put_u16(head.len().try_into().expect("the node's headers are short"));
        prefix.put_u32(body.len().try_into().expect("the response budget limits a body"));
        prefix.extend(head);
        Self { prefix, body }
    }

    pub(super) fn parts(&self) -> [&[u8]; 2] {
        [&self.prefix, &self.body]
    }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;

    use super::*;

    const CALL: &[u8] = b"\0\0\0\x07\0\x1d\0\0\0\x02POST /read\nidempotency-key: k{}";

    #[test]
    fn frames_have_the_documented_bytes() {
        let calls = Call::parse_all([CALL, CALL].concat().into()).unwrap();
        assert_eq!((calls.len(), calls[1].id, &calls[1].body[..]), (2, 7, &b"{}"[..]));
        let request = calls.into_iter().next().unwrap().into_request("/v1/games/g", &HeaderMap::new()).unwrap();
        assert_eq!((request.method(), request.uri().path()), (&Method::POST, "/v1/games/g/read"));
        assert_eq!(request.headers()["idempotency-key"], "k");

        let (response, _) = [("retry-after", "1"), ("vary", "Origin")].into_response().into_parts();
        let reply = Reply::new(7, &response, Bytes::from_static(b"{}"));
        assert_eq!(reply.parts().concat(), b"\0\0\0\x07\0\xc8\0\x0e\0\0\0\x02retry-after: 1{}");
    }

    #[test]
    fn malformed_calls_are_refused() {
        assert!((1..CALL.len()).all(|length| Call::parse_all(Bytes::from_static(&CALL[..length])).is_none()));
        for head in ["", "GET", "GET x/read", "GET /a b", "GET /read\nhost: localhost", "GET /read\ngaloo-omit"] {
            let call = Call { id: 1, head: Bytes::from_static(head.as_bytes()), body: Bytes::new() };
            assert!(call.into_request("/v1/games/g", &HeaderMap::new()).is_err(), "{head}");
        }
    }
}
