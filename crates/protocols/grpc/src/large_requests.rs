//! Counts a large write against the node's memory budget, and makes it wait before it is decoded.
//!
//! A call waits only once its whole message has arrived. Otherwise it would fill the connection's flow-control window
//! and block the other calls, and a client could hold memory for data that it never sends.

use std::sync::{Arc, OnceLock};

use futures::{StreamExt, TryStreamExt, stream};
use galoo_node::{Consumer, MemoryBudget, MemoryCharge};
use tonic::{Status, body::Body, service::AxumBody};

/// The calls that send one message, which may be large. A stream limits its messages in flight itself.
const METHODS: [&str; 3] = ["Append", "Mutate", "Transact"];
/// A message up to this size is not counted, so large writes cannot starve small ones.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// A message starts with a flag byte and its length.
const PREFIX_BYTES: usize = 5;

/// Holds the memory for processing a request, once it has any.
pub(super) type Reserved = Arc<OnceLock<MemoryCharge>>;

/// Returns whether the calls of a method go through [`with_budget`].
pub(super) fn applies_to(method: Option<&str>) -> bool {
    method.is_some_and(|method| METHODS.contains(&method))
}

/// A message that is arriving.
struct Upload {
    budget: MemoryBudget,
    reserved: Reserved,
    prefix: [u8; PREFIX_BYTES],
    received_bytes: usize,
    charge: MemoryCharge,
}

impl Upload {
    /// Counts the next part of the body. The part that completes a large message waits for memory.
    async fn receive(&mut self, part: &[u8]) -> Result<(), Status> {
        // The prefix can span several parts.
        self.prefix.iter_mut().skip(self.received_bytes).zip(part).for_each(|(target, byte)| *target = *byte);
        self.received_bytes += part.len();
        if self.received_bytes <= SMALL_BYTES_MAX || self.reserved.get().is_some() {
            return Ok(());
        }
        if !self.budget.has_capacity(Consumer::Client) {
            let bytes_max = self.budget.bytes_max();
            let message = format!("this node's requests and responses exceed its limit of {bytes_max} bytes");
            return Err(Status::resource_exhausted(message));
        }
        self.charge.set(self.received_bytes);
        let [_, length @ ..] = self.prefix;
        if self.received_bytes - PREFIX_BYTES >= u32::from_be_bytes(length) as usize {
            let charge = Box::pin(self.budget.reserve_write(self.received_bytes)).await;
            let _ = self.reserved.set(charge.map_err(|exhausted| Status::resource_exhausted(exhausted.to_string()))?);
        }
        Ok(())
    }
}

/// Returns a body that is counted as it arrives.
pub(super) fn with_budget(body: Body, budget: MemoryBudget, reserved: Reserved) -> Body {
    let charge = budget.charge(Consumer::Client, 0);
    let upload = Upload { budget, reserved, prefix: [0; PREFIX_BYTES], received_bytes: 0, charge };
    let parts = AxumBody::new(body).into_data_stream().map_err(|error| Status::from_error(error.into_inner()));
    let counted = stream::try_unfold((parts, upload), |(mut parts, mut upload)| async move {
        let Some(part) = parts.try_next().await? else { return Ok::<_, Status>(None) };
        upload.receive(&part).await?;
        Ok(Some((part, (parts, upload))))
    });
    Body::new(AxumBody::from_stream(counted.fuse()))
}
