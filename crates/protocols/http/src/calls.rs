//! The call stream: a WebSocket that carries many requests to one game. `docs/reference/http.md` has its format.
//!
//! A socket call is the most expensive step of a small request, so both sides put everything that is ready into one
//! message. Each call passes through the ordinary routes, and is therefore authorized and limited by itself.
//!
//! A stream's calls run in its own task, where they become ready together without waking other threads.

mod frames;

use std::{pin::pin, sync::Arc, time::Duration};

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::{ConnectInfo, Request},
    http::{HeaderMap, HeaderValue, header},
    response::{IntoResponse, Response},
};
use futures::{Sink, SinkExt, Stream, StreamExt, future::ready, stream};
use galoo_node::{Consumer, MemoryCharge, trace::Trace};
use galoo_proto::ClusterVersion;
use hyper_util::rt::TokioIo;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Error, Message,
        handshake::server::create_response_with_body,
        protocol::{
            Role, WebSocketConfig,
            frame::{
                Frame,
                coding::{Data, OpCode},
            },
        },
    },
};

use self::frames::{Call, Reply};
use crate::{
    Context,
    access::{Caller, authenticate},
    body::SMALL_BYTES_MAX,
    connections::{self, Client},
    error::ApiError,
};

const SUBPROTOCOL: &str = "galoo.calls.1";
/// Maximum calls of a stream whose replies have not been written. At the limit, the node reads no further call.
const CALLS_MAX: usize = 256;
/// Maximum size of a message to the node. A larger one closes the stream.
const MESSAGE_BYTES_MAX: usize = 256 << 10;
/// The library clears its read buffer before every read, so that is small.
const READ_BUFFER_BYTES: usize = 16 << 10;
/// Longer messages are sent in fragments of this size, because the library never shrinks its write buffer.
const FRAGMENT_BYTES: usize = 64 << 10;
/// How long the node waits to send its closing message.
const CLOSE_WAIT: Duration = Duration::from_secs(1);

/// The parts of a connection that its calls share.
pub(crate) struct CallStream {
    pub(crate) context: Context,
    pub(crate) routes: Router,
    pub(crate) client: Client,
    /// Changes when the node stops. The node waits until all receivers are dropped.
    pub(crate) stop: watch::Receiver<()>,
}

/// The resources of a call, from its start until its reply has been written.
struct Admission {
    _permit: OwnedSemaphorePermit,
    charge: MemoryCharge,
}

/// Returns the URL path of the game whose call stream `path` names, if it does.
pub(crate) fn game_of(path: &str) -> Option<&str> {
    let game = path.strip_suffix("/calls")?;
    game.strip_prefix("/v1/games/").is_some_and(|name| !name.contains('/')).then_some(game)
}

impl CallStream {
    /// Answers a handshake, and serves the stream in a new task.
    pub(crate) async fn accept(self, mut request: Request) -> Result<Response, ApiError> {
        let Caller { headers, origin } = Caller::of(&request)?;
        // A browser opens a WebSocket to any origin without a preflight, and adds cached credentials.
        if headers.contains_key(header::ORIGIN) {
            return Err(ApiError::denied("a web page cannot open a call stream; use fetch"));
        }
        authenticate(&self.context, &headers, origin).await?;
        // The handshake also tells the client that it may use numbered keys.
        self.context.service.node()?.local().require_version(ClusterVersion::V5, "a call stream")?;

        let offered = headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|list| list.to_str().ok());
        let is_offered = offered.flat_map(|list| list.split(',')).any(|name| name.trim() == SUBPROTOCOL);
        let Some(mut response) = create_response_with_body(&request, Body::empty).ok().filter(|_| is_offered) else {
            return Err(ApiError::invalid(format!("expected a WebSocket handshake for the subprotocol {SUBPROTOCOL}")));
        };
        response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(SUBPROTOCOL));

        let game = game_of(request.uri().path()).unwrap_or_default().to_owned();
        let upgraded = hyper::upgrade::on(&mut request);
        tokio::spawn(async move {
            let Ok(socket) = upgraded.await else { return };
            let config = WebSocketConfig::default()
                .read_buffer_size(READ_BUFFER_BYTES)
                // Otherwise pongs would pile up for a client that does not read.
                .max_write_buffer_size(4 * FRAGMENT_BYTES)
                .max_message_size(Some(MESSAGE_BYTES_MAX))
                .max_frame_size(Some(MESSAGE_BYTES_MAX));
            let socket = WebSocketStream::from_raw_socket(TokioIo::new(socket), Role::Server, Some(config)).await;
            let (sink, messages) = socket.split();
            self.serve(sink, messages, &game, &headers).await;
        });
        Ok(response)
    }

    /// Runs calls until the client leaves or the node stops, and answers those that have begun.
    async fn serve(
        &self,
        sink: impl Sink<Message, Error = Error>,
        messages: impl Stream<Item = Result<Message, Error>>,
        game: &str,
        handshake: &HeaderMap,
    ) {
        let mut stop = self.stop.clone();
        let permits = &Arc::new(Semaphore::new(CALLS_MAX));
        let memory = self.context.service.node_handle().memory_budget();
        let (replies, unsent) = mpsc::unbounded_channel();

        // The permits limit the calls, and not a bounded channel: that would suspend running calls, with their latches,
        // while the client does not read.
        let calls = messages
            .map(|message| match message {
                Ok(Message::Binary(frames)) => Call::parse_all(frames),
                Ok(Message::Ping(_) | Message::Pong(_)) => Some(Vec::new()),
                Ok(Message::Text(_) | Message::Close(_) | Message::Frame(_)) | Err(_) => None,
            })
            .take_while(|calls| ready(calls.is_some()))
            .flat_map(|calls| stream::iter(calls.unwrap_or_default()))
            .then(|call| async move {
                // Without free memory, a stream has one call at a time, like any other connection.
                let count = if memory.has_capacity(Consumer::Client) { 1 } else { CALLS_MAX as u32 };
                let permit = permits.clone().acquire_many_owned(count).await.expect("is never closed");
                let charge = memory.charge(Consumer::Client, call.bytes());
                (call, Admission { _permit: permit, charge })
            })
            .take_until(async move { stop.changed().await });
        let running = async move {
            let replies = &replies;
            let run = |(call, mut admission): (Call, Admission)| async move {
                let reply = self.run(call, game, handshake).await;
                // The response budget has counted the rest of a larger body.
                admission.charge.set(reply.parts().map(<[u8]>::len).iter().sum::<usize>().min(SMALL_BYTES_MAX));
                let _ = replies.send((reply, admission));
            };
            calls.for_each_concurrent(None, run).await;
            Ok(())
        };

        // The calls are polled first, so that a message has all replies that are ready.
        let mut sink = pin!(sink);
        if futures::future::try_join(running, send_replies(&mut sink, unsent)).await.is_ok() {
            let _ = tokio::time::timeout(CLOSE_WAIT, sink.close()).await;
        }
    }

    async fn run(&self, call: Call, game: &str, handshake: &HeaderMap) -> Reply {
        let id = call.id;
        let mut response = match call.into_request(game, handshake) {
            Ok(mut request) => {
                let trace = Trace::of_caller(request.headers().get("traceparent").map(HeaderValue::as_bytes));
                request.extensions_mut().insert(ConnectInfo(self.client.clone()));
                let routes = self.routes.clone();
                trace.scope(connections::account(&self.context, &self.client.connection, request, routes)).await
            }
            Err(error) => error.into_response(),
        };
        if response.headers().get(header::CONTENT_TYPE).is_some_and(|media_type| media_type == "text/event-stream") {
            response = ApiError::invalid("this route streams its response; request it over HTTP").into_response();
        }
        let (head, body) = response.into_parts();
        // Every other response is complete in memory.
        Reply::new(id, &head, to_bytes(body, usize::MAX).await.unwrap_or_default())
    }
}

/// Sends the replies that are ready in one message, until no further one can come.
async fn send_replies(
    sink: &mut (impl Sink<Message, Error = Error> + Unpin),
    mut unsent: mpsc::UnboundedReceiver<(Reply, Admission)>,
) -> Result<(), Error> {
    let mut replies = Vec::new();
    while unsent.recv_many(&mut replies, CALLS_MAX).await > 0 {
        let parts = || replies.iter().flat_map(|(reply, _)| reply.parts());
        let mut fragment = Vec::with_capacity(parts().map(<[u8]>::len).sum::<usize>().min(FRAGMENT_BYTES));
        let mut kind = Data::Binary;
        for part in parts().flat_map(|part| part.chunks(FRAGMENT_BYTES)).collect::<Vec<_>>() {
            if fragment.len() + part.len() > FRAGMENT_BYTES {
                let frame = Frame::message(std::mem::take(&mut fragment), OpCode::Data(kind), false);
                sink.send(Message::Frame(frame)).await?;
                kind = Data::Continue;
            }
            fragment.extend_from_slice(part);
        }
        sink.send(Message::Frame(Frame::message(fragment, OpCode::Data(kind), true))).await?;
        // This returns the permits and the memory.
        replies.clear();
    }
    Ok(())
}
