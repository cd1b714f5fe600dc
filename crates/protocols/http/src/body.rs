//! Reads request bodies within limits on size, time and memory, and bounds the memory of responses.
//!
//! Memory is reserved as bytes arrive and not by `Content-Length`, so a client cannot hold a budget without sending
//! data. A partly read body never waits for memory, because bodies could then wait for each other. A complete one waits
//! for the memory that its processing needs.

pub(crate) mod compression;

use std::{io::Read, ops::Deref, sync::Arc, time::Duration};

use axum::{
    body::BodyDataStream,
    extract::Request,
    http::{HeaderMap, header},
    response::Response,
};
use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use futures::StreamExt;
use galoo_node::{Consumer, MemoryBudget, MemoryCharge};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use crate::{Context, error::ApiError, json};

/// Maximum size of a request body, before and after decompression.
const BODY_BYTES_MAX: usize = 8 << 20;
/// Maximum time to receive a request body.
const READ_TIME_MAX: Duration = Duration::from_secs(30);
/// Maximum time for which the rest of a refused body is read.
const DISCARD_TIME_MAX: Duration = Duration::from_secs(2);
/// The size of a [`Budget`]. It shrinks with the node's, so that waiting bodies leave room for processing them.
const BUDGET_BYTES: usize = 256 << 20;
/// A body up to this size needs no budget, so large bodies cannot starve small ones. The connection limit bounds these.
pub(crate) const SMALL_BYTES_MAX: usize = 64 << 10;

/// A body's part of its [`Budget`], and of the node's.
type Reserved = (OwnedSemaphorePermit, MemoryCharge);

/// A limit on the total size of bodies. Clones share it.
#[derive(Clone)]
pub(crate) struct Budget {
    free: Arc<Semaphore>,
    node: MemoryBudget,
    /// The bodies' name in error messages.
    name: &'static str,
    /// Maximum size of one request body.
    body_bytes_max: usize,
}

impl Budget {
    pub(crate) fn new(name: &'static str, node: &MemoryBudget) -> Self {
        let free = Arc::new(Semaphore::new(node.share(BUDGET_BYTES)));
        Self { free, node: node.clone(), name, body_bytes_max: BODY_BYTES_MAX }
    }

    /// Returns the same budget with another limit on the size of one body.
    pub(crate) fn with_body_limit(self, body_bytes_max: usize) -> Self {
        Self { body_bytes_max, ..self }
    }

    /// Grows `reserved` to cover a body of `bytes`.
    fn reserve(&self, reserved: &mut Option<Reserved>, bytes: usize) -> Result<(), ApiError> {
        let missing =
            bytes.saturating_sub(SMALL_BYTES_MAX + reserved.as_ref().map_or(0, |(permit, _)| permit.num_permits()));
        if missing == 0 {
            return Ok(());
        }
        if !self.node.has_capacity(Consumer::Client) {
            let bytes_max = self.node.bytes_max();
            return Err(ApiError::exhausted(format!(
                "this node's requests and responses exceed its limit of {bytes_max} bytes"
            )));
        }
        let permit = self.free.clone().try_acquire_many_owned(u32::try_from(missing).unwrap_or(u32::MAX));
        let permit = permit.map_err(|_| {
            let bytes_max = self.node.share(BUDGET_BYTES);
            ApiError::exhausted(format!("{} on this node exceed the limit of {bytes_max} bytes", self.name))
        })?;
        match reserved {
            Some((reserved, charge)) => {
                reserved.merge(permit);
                charge.set(reserved.num_permits());
            }
            None => *reserved = Some((permit, self.node.charge(Consumer::Client, missing))),
        }
        Ok(())
    }
}

/// A complete body, which holds its share of a [`Budget`] until it is dropped.
#[derive(Default)]
pub(crate) struct Body {
    bytes: Vec<u8>,
    reserved: Option<Reserved>,
    processing: Option<MemoryCharge>,
}

impl Body {
    fn extend(&mut self, budget: &Budget, chunk: &[u8]) -> Result<(), ApiError> {
        let length = self.bytes.len() + chunk.len();
        let bytes_max = budget.body_bytes_max;
        if length > bytes_max {
            let message = format!("the body exceeds the limit of {bytes_max} bytes, which also applies after gzip");
            return Err(ApiError::too_large(message));
        }
        budget.reserve(&mut self.reserved, length)?;
        self.bytes.extend_from_slice(chunk);
        Ok(())
    }
}

impl Deref for Body {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The owner of a response's bytes.
struct ResponseBytes(Body);

impl AsRef<[u8]> for ResponseBytes {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes
    }
}

/// Reads and decompresses the body of a request.
pub(crate) async fn read(context: &Context, request: Request) -> Result<Body, ApiError> {
    let (parts, body) = request.into_parts();
    let mut chunks = body.into_data_stream();
    let Ok(received) = timeout(READ_TIME_MAX, receive(&context.requests, &mut chunks)).await else {
        let message = format!("the body did not arrive within {} seconds", READ_TIME_MAX.as_secs());
        return Err(ApiError::unavailable(message));
    };
    if received.is_err() {
        discard(chunks).await;
    }
    let mut body = received?;
    if is_gzip(&parts.headers)? {
        let budget = context.requests.clone();
        body = galoo_node::blocking(move || inflate(&budget, &body)).await??;
    }
    check_text(&body)?;
    if body.len() > SMALL_BYTES_MAX {
        let processing = context.requests.node.reserve_write(body.len()).await;
        body.processing = Some(processing.map_err(|exhausted| ApiError::exhausted(exhausted.to_string()))?);
    }
    Ok(body)
}

/// Refuses a body that starts like gzip or UTF-16. As NDJSON, it would get status 200 and errors for arbitrary "lines".
fn check_text(bytes: &[u8]) -> Result<(), ApiError> {
    match bytes {
        [0x1f, 0x8b, ..] => {
            Err(ApiError::invalid("the body is gzip; compress it once and send Content-Encoding: gzip"))
        }
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, _, ..] | [_, 0, ..] => {
            Err(ApiError::invalid("the body looks like UTF-16; encode it as UTF-8"))
        }
        _ => Ok(()),
    }
}

async fn receive(budget: &Budget, chunks: &mut BodyDataStream) -> Result<Body, ApiError> {
    let mut body = Body::default();
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|error| ApiError::invalid(format!("cannot read the body: {error}")))?;
        body.extend(budget, &chunk)?;
    }
    Ok(body)
}

/// Reads the rest of a refused body. Otherwise a client that is still sending gets a reset instead of the error.
pub(crate) async fn discard(mut chunks: BodyDataStream) {
    let _ = timeout(DISCARD_TIME_MAX, async { while let Some(Ok(_)) = chunks.next().await {} }).await;
}

fn is_gzip(headers: &HeaderMap) -> Result<bool, ApiError> {
    let Some(encoding) = headers.get(header::CONTENT_ENCODING) else { return Ok(false) };
    match encoding.as_bytes().to_ascii_lowercase().as_slice() {
        b"" | b"identity" => Ok(false),
        b"gzip" | b"x-gzip" => Ok(true),
        _ => Err(ApiError::unsupported_media(format!("Content-Encoding is {encoding:?}; only gzip is supported"))),
    }
}

fn inflate(budget: &Budget, compressed: &[u8]) -> Result<Body, ApiError> {
    let (mut decoder, mut body, mut chunk) = (MultiGzDecoder::new(compressed), Body::default(), vec![0; 32 << 10]);
    loop {
        match decoder.read(&mut chunk) {
            Ok(0) => return Ok(body),
            Ok(count) => body.extend(budget, &chunk[..count])?,
            Err(error) => return Err(ApiError::invalid(format!("the body is not valid gzip: {error}"))),
        }
    }
}

/// Returns the JSON response of a read, which counts towards the response budget until it has been sent.
pub(crate) fn respond(context: &Context, text: impl Into<Vec<u8>>) -> Result<Response, ApiError> {
    Ok(json::response(counted(context, text.into())?))
}

/// Counts a response's bytes towards the response budget until they are dropped.
fn counted(context: &Context, bytes: Vec<u8>) -> Result<Bytes, ApiError> {
    let mut body = Body { bytes, ..Body::default() };
    context.responses.reserve(&mut body.reserved, body.bytes.len())?;
    Ok(Bytes::from_owner(ResponseBytes(body)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_budget_refuses_only_large_bodies() {
        let budget = Budget::new("bodies", &MemoryBudget::default());
        let mut reserved = None;
        let mut body = Body::default();
        budget.reserve(&mut reserved, BUDGET_BYTES + SMALL_BYTES_MAX).unwrap();
        body.extend(&budget, &vec![0; SMALL_BYTES_MAX]).unwrap();
        assert_eq!(body.extend(&budget, b"x").unwrap_err().status.as_u16(), 429);
        drop(reserved);
        body.extend(&budget, b"x").unwrap();
        body.extend(&budget, b"yz").unwrap();
        assert_eq!(budget.free.available_permits(), BUDGET_BYTES - 3);
        drop(body);
        assert_eq!(budget.free.available_permits(), BUDGET_BYTES);
    }
}
