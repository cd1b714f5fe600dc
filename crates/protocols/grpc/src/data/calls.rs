//! Multiplexes a client's calls over one stream. Calls run concurrently, and responses are sent in completion order.

use std::{sync::Arc, time::Instant};

use futures::{
    FutureExt, Stream, StreamExt,
    future::BoxFuture,
    stream::{self, FuturesUnordered},
};
use galoo_node::{
    access::Client,
    service::{CallOutcome, RequestContext, record_call},
};
use galoo_proto::data::{AnswerBatch, Call, CallAnswer, CallBatch, call, call_answer};
use prost::Message;
use tonic::{Status, Streaming};

use super::{DataService, call_error, outcome_of};
use crate::gate::PROTOCOL;

/// Limit on concurrent calls per stream, which the last batch read may exceed. Further calls wait in the HTTP/2
/// flow-control window.
const RUNNING_MAX: usize = 1_024;
/// Size limit of a response batch, which its last response may exceed.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Serves calls until the client closes the stream or `stopped` resolves. Calls in flight then still complete.
///
/// No new calls are read while the connection does not accept responses (backpressure).
pub(super) fn serve(
    service: DataService,
    client: Arc<Client>,
    calls: Streaming<CallBatch>,
    stopped: BoxFuture<'static, ()>,
) -> impl Stream<Item = Result<AnswerBatch, Status>> {
    let serving = CallStream { service, client, calls, open: true, stopped, running: FuturesUnordered::new() };
    stream::unfold(serving, |mut serving| async move { Some((Ok(serving.responses().await?), serving)) })
}

struct CallStream {
    service: DataService,
    client: Arc<Client>,
    calls: Streaming<CallBatch>,
    /// Whether more calls may arrive.
    open: bool,
    stopped: BoxFuture<'static, ()>,
    running: FuturesUnordered<BoxFuture<'static, CallAnswer>>,
}

impl CallStream {
    /// Returns the next batch of completed responses, or `None` once the stream is closed and no call is running.
    async fn responses(&mut self) -> Option<AnswerBatch> {
        loop {
            tokio::select! {
                Some(first) = self.running.next() => {
                    let mut bytes = first.encoded_len();
                    let mut responses = vec![first];
                    // Add the responses that are already complete to the same batch.
                    while bytes < BATCH_BYTES_MAX && let Some(Some(next)) = self.running.next().now_or_never() {
                        bytes += next.encoded_len();
                        responses.push(next);
                    }
                    return Some(AnswerBatch { answers: responses });
                }
                batch = self.calls.message(), if self.open && self.running.len() < RUNNING_MAX => match batch {
                    Ok(Some(batch)) => {
                        let begin = |call| galoo_node::trace::Trace::default().scope(execute(self.service.clone(), self.client.clone(), call)).boxed();
                        let begun = batch.calls.into_iter().map(begin);
                        self.running.extend(begun);
                    }
                    Ok(None) | Err(_) => self.open = false,
                },
                () = &mut self.stopped, if self.open => self.open = false,
                else => return None,
            }
        }
    }
}

async fn execute(service: DataService, client: Arc<Client>, Call { id, request }: Call) -> CallAnswer {
    use call::Request::{Append, Get, Mutate, Transact};
    use call_answer::Result as CallResult;
    let began = Instant::now();
    let (name, done) = match request {
        Some(Append(request)) => {
            ("Append", service.append_batch(&client, request, None, None).await.map(CallResult::Append))
        }
        Some(Mutate(request)) => {
            ("Mutate", service.mutate_player(&client, request, None).await.map(CallResult::Mutate))
        }
        // Boxed, because otherwise every call's future would be as large as that of a forwarded `Get`.
        Some(Get(request)) => (
            "Get",
            Box::pin(service.read_player(&client, RequestContext::default(), request)).await.map(CallResult::Get),
        ),
        Some(Transact(request)) => {
            ("Transact", Box::pin(service.run_transaction(&client, request)).await.map(CallResult::Transact))
        }
        None => ("Calls", Err(Status::unimplemented("the call has no request type that this server version supports"))),
    };
    let outcome = match &done {
        Ok(CallResult::Append(response)) => outcome_of(response),
        Ok(_) => CallOutcome::Ok,
        Err(status) => status.code().into(),
    };
    record_call(PROTOCOL, name, outcome, began.elapsed());
    CallAnswer { id, result: Some(done.unwrap_or_else(|status| CallResult::Error(call_error(&status)))) }
}
