//! Makes a large write wait for the node's memory budget before its body is read and decoded.

use std::sync::{Arc, OnceLock};

use futures::StreamExt;
use galoo_node::{MemoryBudget, MemoryCharge};
use galoo_proto::limits::GRPC_MESSAGE_BYTES_MAX;
use tonic::{Status, body::Body, service::AxumBody};

/// The calls that send one message, which may be large. A stream limits its messages in flight itself.
const METHODS: [&str; 3] = ["Append", "Mutate", "Transact"];
/// A message up to this size does not wait, so large writes cannot starve small ones.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// Holds a request's memory, once it has any.
pub(super) type Reserved = Arc<OnceLock<MemoryCharge>>;

/// Returns whether the calls of a method go through [`with_budget`].
pub(super) fn applies_to(method: Option<&str>) -> bool {
    method.is_some_and(|method| METHODS.contains(&method))
}

/// Returns a body that waits for memory once its prefix has announced a large message.
pub(super) fn with_budget(body: Body, budget: MemoryBudget, reserved: Reserved) -> Body {
    // The prefix is a flag byte and the message's length. It can span several parts.
    let mut prefix = [0; 5];
    let mut filled = 0;
    let parts = AxumBody::new(body).into_data_stream().then(move |part| {
        let start = part.as_ref().map_or(&[][..], |part| &part[..part.len().min(prefix.len() - filled)]);
        prefix[filled..filled + start.len()].copy_from_slice(start);
        filled += start.len();
        let [_, length @ ..] = prefix;
        let bytes = Some(u32::from_be_bytes(length) as usize).filter(|_| filled == prefix.len() && !start.is_empty());
        let large = bytes.filter(|bytes| (SMALL_BYTES_MAX..=GRPC_MESSAGE_BYTES_MAX).contains(bytes));
        let large = large.map(|bytes| (bytes, budget.clone(), reserved.clone()));
        async move {
            if let Some((bytes, budget, reserved)) = large {
                let charge = Box::pin(budget.reserve_write(bytes)).await;
                let _ = reserved.set(charge.map_err(|exhausted| Status::resource_exhausted(exhausted.to_string()))?);
            }
            part.map_err(|error| Status::from_error(error.into_inner()))
        }
    });
    Body::new(AxumBody::from_stream(parts))
}
