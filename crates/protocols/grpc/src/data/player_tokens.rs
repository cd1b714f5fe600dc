//! The methods that accept a player token, and the end of a token's bidirectional streams.

use futures::{FutureExt, Stream, StreamExt, future::BoxFuture, stream};
use galoo_node::access::{Permission, Principal};
use tonic::Status;

use super::{DataService, access::Responses};
use crate::router::DATA_PREFIX;

/// Each of these methods checks its requests against the token. The gate refuses a token for every other method.
const METHODS: [&str; 9] =
    ["Append", "AppendStream", "Calls", "Mutate", "Transact", "Alias", "Get", "GetMany", "Watch"];

/// Returns whether the method with this path accepts a player token.
pub(crate) fn accepts_player_token(path: &str) -> bool {
    path.strip_prefix(DATA_PREFIX).is_some_and(|method| METHODS.contains(&method))
}

impl DataService {
    /// Resolves when a stream must stop reading requests: the node is stopping, or the client's token has ended.
    pub(super) fn closing(&self, principal: Principal) -> BoxFuture<'static, ()> {
        let service = self.0.clone();
        let mut stopping = service.node_handle().stopping();
        let ended = async move {
            let node = service.node().ok().filter(|_| principal.player_token().is_some()).cloned();
            match node {
                Some(node) => drop(node.access().wait_until_revoked(&principal, Permission::Login).await),
                None => std::future::pending().await,
            }
        };
        let stopped = async move {
            let _ = stopping.wait_for(|stopping| *stopping).await;
        };
        futures::future::select(ended.boxed(), stopped.boxed()).map(drop).boxed()
    }

    /// Appends the error of a token that has ended to a stream's `responses`.
    ///
    /// It follows the responses of the requests in flight, because its code tells the client that nothing was written.
    pub(super) fn with_token_error<T: Send + 'static>(
        &self,
        principal: Principal,
        responses: impl Stream<Item = Result<T, Status>> + Send + 'static,
    ) -> Responses<T> {
        if principal.player_token().is_none() {
            return Box::pin(responses);
        }
        let service = self.0.clone();
        let ended = async move {
            let node = service.node().ok()?.clone();
            let error = node.access().authorize(&principal, Permission::Login).await.err()?;
            Some(Err::<T, Status>(error.into()))
        };
        Box::pin(responses.chain(ended.boxed().map(stream::iter).flatten_stream()))
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::FILE_DESCRIPTORS;
    use prost::Message;
    use prost_types::FileDescriptorSet;

    use super::*;

    /// The fields of the requests that `scope.rs` in the node crate has considered.
    const CONSIDERED: [(&str, &str); 12] = [
        ("AliasPair", "from_id to_id"),
        ("AliasRequest", "game aliases source"),
        ("AppendRequest", "game producer events"),
        ("Event", "player_id event_time_ms event_type properties event_id"),
        ("GetManyRequest", "of_each player_ids"),
        (
            "GetRequest",
            "game player_id family qualifier qualifier_prefix qualifiers as_of versions limit reverse cursor \
             with_row_version with_guard",
        ),
        ("MutateRequest", "game producer player_id preconditions mutations events omit_put_values"),
        (
            "Mutation",
            "family qualifier put delete increment min max merge_patch append set_add set_remove delete_family \
             delete_row floor ceiling clamp ttl_ms expires_at_ms keep_expiry skips_periodic_leaderboards summand \
             restored_from_ms is_maintenance restored_entries uses_own_expiry if_absent unless_erased",
        ),
        ("PlayerWrite", "player_id preconditions mutations events"),
        ("Precondition", "family qualifier equals absent exists version last_write guard within"),
        ("TransactRequest", "game writes idempotency_key source sink sources sinks omit_put_values is_maintenance"),
        ("WatchRequest", "game player_ids families cursor start until_now limit"),
    ];

    #[test]
    fn every_field_that_a_player_token_can_send_has_been_considered() {
        let files = FileDescriptorSet::decode(FILE_DESCRIPTORS).unwrap().file;
        let public = files.iter().filter(|file| matches!(file.package(), "galoo.data.v1" | "galoo.value.v1"));
        let messages: Vec<_> = public.flat_map(|file| &file.message_type).collect();
        for (name, considered) in CONSIDERED {
            let message = messages.iter().find(|message| message.name() == name).expect(name);
            for field in &message.field {
                let field = field.name();
                assert!(considered.split(' ').any(|listed| listed == field), "may a player token set {name}.{field}?");
            }
        }
    }

    #[test]
    fn only_listed_methods_of_the_data_service_accept_a_token() {
        assert!(accepts_player_token("/galoo.data.v1.Data/Get"));
        for path in ["/galoo.data.v1.Data/Tail", "/galoo.data.v1.Data/Get/", "/galoo.peer.v1.Peer/Get", "Get"] {
            assert!(!accepts_player_token(path), "{path}");
        }
    }
}
