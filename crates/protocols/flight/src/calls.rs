//! Counts Flight calls in the request metrics. A call ends with its response stream, which can still fail.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Instant,
};

use bytes::Bytes;
use galoo_node::{service::record_call, trace::Trace};
use http_body::Frame;
use tonic::{Code, Status, body::Body, codegen::http};

use crate::authentication::PROTOCOL;

/// The name of the handshake among the calls.
pub(super) const HANDSHAKE: &str = "Handshake";

/// A call in progress, which is counted when it is dropped.
pub(super) struct Call {
    pub(super) name: &'static str,
    began: Instant,
    code: Code,
    /// The response is sent outside the scope of the request's trace.
    trace: Trace,
}

impl Call {
    pub(super) fn begin(path: &str) -> Self {
        let names = [HANDSHAKE, "GetFlightInfo", "DoGet", "DoPut", "DoAction"];
        let name = names.into_iter().find(|name| path.rsplit('/').next() == Some(*name)).unwrap_or("other");
        Self { name, began: Instant::now(), code: Code::Cancelled, trace: Trace::current().unwrap_or_default() }
    }

    /// Makes the call last until its response has been sent.
    pub(super) fn respond(mut self, response: http::Response<Body>) -> http::Response<Body> {
        // An early error is in the headers, and its body must stay empty.
        if self.read_status(response.headers()) {
            return response;
        }
        response.map(|body| Body::new(Counted { body, call: self }))
    }

    fn read_status(&mut self, headers: &http::HeaderMap) -> bool {
        headers.get("grpc-status").map(|status| self.code = Code::from_bytes(status.as_bytes())).is_some()
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.trace.clone().enter(|| record_call(PROTOCOL, self.name, self.code.into(), self.began.elapsed()));
    }
}

/// A response body that takes the outcome of its call from the trailers.
struct Counted {
    body: Body,
    call: Call,
}

impl http_body::Body for Counted {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(trailers) = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.trailers_ref()) {
            self.call.read_status(trailers);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
