//! Uses every released public item of `galoo-client` with its released signature, so that a removal fails to compile.
//!
//! Nothing here runs. Lines are only ever added: each release appends its new items. The protobuf guard covers the
//! fields of the `galoo-proto` messages in these signatures.

#![allow(dead_code, reason = "the compiler performs this test")]
#![allow(deprecated, reason = "a released item may become a deprecated alias")]

#[macro_use]
mod macros;

mod game;
mod game_0_3;

use std::{
    fmt::{Debug, Display},
    time::Duration,
};

use galoo_client::{
    Answer, AppendStream, Appended, Client, ConnectOptions, Error, NodeChannel, Producer, Result, Stored,
};
use galoo_proto::{
    Hlc, access, admin,
    command::{BatchId, Mutated, Rejection},
    data, index,
    meta::NodeState,
    pipes,
    value::{Cell, EntityKind, Event, FamilyDefinition, Invariant, Leaderboard, PropertyDefinition},
};
use tonic::{Code, Status, codegen::tokio_stream::Stream};

/// Requires a future with this output that can move between threads.
fn resolves_to<T>(_: impl Future<Output = T> + Send) {}

/// Requires a future that opens a stream of these items. The stream must not borrow the client.
fn opens_stream<T, S>(_: impl Future<Output = Result<S>> + Send)
where
    S: Stream<Item = Result<T>> + Send + 'static,
{
}

/// Calls each asynchronous method of [`Client`] with the listed argument types and requires the listed result.
macro_rules! client_methods {
    ($(fn $name:ident($($argument:ident: $kind:ty),*) -> $output:ty;)*) => {
        $(fn $name(client: &Client, $($argument: $kind),*) {
            resolves_to::<Result<$output>>(client.$name($($argument),*));
        })*
    };
}

client_methods! {
    fn create_game(name: &str, shards: u32, replicas: u32) -> admin::Game;
    fn create_game_if_missing(name: &str) -> Option<admin::Game>;
    fn create_game_in(groups: u32, name: &str, shards: u32, replicas: u32) -> admin::Game;
    fn list_games() -> Vec<admin::Game>;
    fn alter_game(request: admin::AlterGameRequest) -> admin::Game;
    fn drop_game(name: &str) -> ();
    fn forget_player(game: &str, player_id: &str) -> admin::ForgetPlayerResponse;
    fn list_erasures(game: &str) -> admin::ListErasuresResponse;
    fn list_rollups(game: &str) -> admin::ListRollupsResponse;
    fn verify_rollup(request: admin::VerifyRollupRequest) -> admin::VerifyRollupResponse;
    fn declare_property(game: &str, property: PropertyDefinition) -> ();
    fn list_properties(game: &str) -> admin::ListPropertiesResponse;
    fn define_family(game: &str, family: FamilyDefinition) -> FamilyDefinition;
    fn list_families(game: &str) -> Vec<FamilyDefinition>;
    fn drop_family(game: &str, name: &str) -> ();
    fn set_user(name: &str, verifier: &str) -> ();
    fn list_users() -> Vec<String>;
    fn drop_user(name: &str) -> ();
    fn status() -> admin::StatusResponse;
    fn checksum(game: &str) -> Vec<admin::ShardChecksum>;
    fn local_checksum(game: &str) -> Vec<admin::ShardChecksum>;
    fn compact(game: &str, begin: bool) -> admin::CompactResponse;
    fn transfer_leader(shard: u64, to: u64) -> ();
    fn set_replicas(shard: u64, nodes: Vec<u64>) -> ();
    fn split_shard(shard: u64, start: Option<u64>, dry_run: bool) -> (u64, u64);
    fn cancel_split(shard: u64) -> ();
    fn merge_shard(shard: u64, into: u64) -> ();
    fn cancel_merge(shard: u64) -> ();
    fn set_node_state(node: u64, state: NodeState) -> ();
    fn topology() -> admin::TopologyResponse;
    fn init_cluster() -> admin::InitClusterResponse;
    fn append(request: data::AppendRequest) -> Stored;
    fn mutate(request: data::MutateRequest) -> Result<Mutated, Rejection>;
    fn get(request: data::GetRequest) -> Vec<Cell>;
    fn get_many(request: data::GetManyRequest) -> Vec<data::PlayerCells>;
    fn register_producer(game: &str, producer_id: &str) -> Hlc;
    fn list_producers(game: &str, group: &str) -> Vec<String>;
}

// Added by release 0.2.0.
client_methods! {
    fn connect_to_node(addr: &str) -> Client;
    fn readiness() -> Vec<admin::ReadinessProblem>;
    fn upgrade_cluster() -> admin::UpgradeClusterResponse;
    fn confirm_clock() -> u64;
    fn read_leaderboard(request: data::ReadLeaderboardRequest) -> data::ReadLeaderboardResponse;
    fn grant(subject: access::Subject, grant: access::Grant) -> access::AccessRecord;
    fn revoke_grant(subject: access::Subject, grant: access::Grant) -> access::AccessRecord;
    fn set_rate_limit(subject: access::Subject, operations_per_second: u64) -> access::AccessRecord;
    fn list_access() -> Vec<access::AccessRecord>;
    fn who_am_i() -> access::WhoAmIResponse;
    fn create_api_key(request: admin::CreateApiKeyRequest) -> admin::CreateApiKeyResponse;
    fn list_api_keys(game: &str) -> Vec<admin::ApiKey>;
    fn enable_api_key(game: &str, id: &str, enabled: bool) -> ();
    fn revoke_api_key(game: &str, id: &str) -> ();
    fn transact(request: data::TransactRequest) -> Result<data::Transacted, Rejection>;
    fn append_once(request: data::AppendRequest, key: &str) -> Appended;
    fn supports_keys() -> bool;
    fn create_leaderboard(game: &str, leaderboard: Leaderboard) -> Leaderboard;
    fn list_leaderboards(game: &str) -> Vec<admin::LeaderboardStatus>;
    fn drop_leaderboard(game: &str, name: &str) -> ();
    fn create_topic(name: &str, settings: pipes::TopicSettings) -> pipes::Topic;
    fn alter_topic(name: &str, settings: pipes::TopicSettings) -> pipes::Topic;
    fn drop_topic(name: &str) -> pipes::Topic;
    fn list_topics() -> Vec<pipes::TopicStatus>;
    fn create_pipe(pipe: pipes::Pipe) -> pipes::Pipe;
    fn set_pipe_paused(game: &str, kind: pipes::PipeKind, name: &str, paused: bool) -> pipes::Pipe;
    fn drop_pipe(game: &str, kind: pipes::PipeKind, name: &str) -> pipes::Pipe;
    fn list_pipes(game: &str, kind: pipes::PipeKind) -> Vec<pipes::PipeStatus>;
    fn set_invariant(game: &str, invariant: Invariant) -> ();
    fn list_invariants(game: &str) -> Vec<Invariant>;
    fn drop_invariant(game: &str, name: &str) -> ();
    fn set_history_retention(game: &str, history_retention_ms: u64) -> admin::Game;
    fn player_history(request: admin::PlayerHistoryRequest) -> admin::PlayerHistoryResponse;
    fn rollback_player(request: admin::RollbackPlayerRequest) -> admin::RollbackPlayerResponse;
}

// Added by release 0.3.0.
client_methods! {
    fn issue_player_token(request: access::IssuePlayerTokenRequest) -> access::IssuePlayerTokenResponse;
    fn revoke_player_tokens(game: &str, player_id: &str) -> ();
    fn revoke_all_player_tokens(game: &str) -> ();
    fn alias(request: data::AliasRequest) -> Vec<data::AliasResult>;
    fn get_page(request: data::GetRequest) -> data::GetResponse;
    fn declare_entity_kind(game: &str, kind: EntityKind) -> admin::DeclareEntityKindResponse;
    fn list_entity_kinds(game: &str) -> Vec<EntityKind>;
    fn drop_entity_kind(game: &str, name: &str) -> ();
    fn create_index(game: &str, definition: index::Index) -> index::IndexStatus;
    fn list_indexes(game: &str) -> Vec<index::IndexStatus>;
    fn drop_index(game: &str, name: &str) -> ();
    fn query_index(request: index::QueryIndexRequest) -> index::QueryIndexResponse;
    fn set_property_index(game: &str, property: &str, is_indexed: bool) -> admin::SetPropertyIndexResponse;
    fn list_property_indexes(game: &str) -> Vec<admin::PropertyIndexStatus>;
    fn declare_leaderboard(game: &str, leaderboard: Leaderboard) -> (Leaderboard, bool);
    fn remove_leaderboard_entries(request: admin::RemoveLeaderboardEntriesRequest) -> u64;
    fn replay_dead_letters(request: &pipes::ReplayDeadLettersRequest) -> pipes::ReplayDeadLettersResponse;
    fn set_game_replicas(game: &str, replicas: u32) -> admin::SetGameReplicasResponse;
    fn undo_import(request: admin::UndoImportRequest) -> admin::UndoImportResponse;
}

fn other_methods_of_release_0_3(client: &Client) {
    opens_stream::<data::WatchResponse, _>(client.watch(data::WatchRequest::default()));
    let _: fn(&Client) -> bool = Client::has_player_token;
    let _: fn(ConnectOptions) -> ConnectOptions = ConnectOptions::with_gzip;
    let _: fn(Producer) -> Producer = Producer::undoable;
}

fn secure_connections(client: &Client, addrs: &str, text: String, pem: Vec<u8>) {
    resolves_to::<Result<Client>>(Client::connect_with(addrs, ConnectOptions::new()));
    let _: fn(Client, Duration) -> Client = Client::with_deadline;
    let _: ConnectOptions = ConnectOptions::default()
        .with_ca_pem(addrs)
        .with_ca_pem(pem.clone())
        .with_client_certificate(addrs, addrs)
        .with_client_certificate(pem.clone(), pem)
        .with_api_key(addrs)
        .with_api_key(text.clone())
        .with_password(addrs, addrs)
        .with_password(text.clone(), text)
        .allow_plaintext_credentials(true);

    // The generated gRPC clients accept the channel.
    let channel: Result<NodeChannel> = client.channel();
    if let Ok(channel) = channel {
        resolves_to(admin::admin_client::AdminClient::new(channel).status(admin::StatusRequest::default()));
    }
}

fn idempotent_appends(appended: Appended) {
    let _: fn() -> String = galoo_client::random_key;
    let _: (u64, u64, bool) = (appended.stored, appended.skipped, appended.duplicate);
}

fn connect(addrs: &str) {
    resolves_to::<Result<Client>>(Client::connect(addrs));
}

fn streams(client: &Client) {
    opens_stream::<data::ScanResponse, _>(client.scan_player(data::ScanPlayerRequest::default()));
    opens_stream::<data::ScanResponse, _>(client.export_player(data::ExportPlayerRequest::default()));
    opens_stream::<data::ScanResponse, _>(client.scan_game(data::ScanGameRequest::default()));
    opens_stream::<data::ScanResponse, _>(client.tail(data::TailRequest::default()));
    opens_stream::<data::RollupBucket, _>(client.watch_rollup(data::WatchRollupRequest::default()));
}

fn producer_methods(client: &Client, producer: &Producer, game: &str, producer_id: &str, window: usize) {
    resolves_to::<Result<Producer>>(Producer::register(client, game, producer_id));
    resolves_to::<Result<AppendStream>>(producer.stream(window));
    let _: fn(Producer, u64) -> Producer = Producer::with_epoch;
    let _: fn(&Producer, u64, u64) -> BatchId = Producer::stamp;
}

fn append_stream_methods(mut stream: AppendStream, number: u64, events: Vec<Event>, may_grow: bool) {
    resolves_to::<Result<Vec<Answer>>>(stream.send(number, events, may_grow));
    resolves_to::<Result<Vec<Answer>>>(stream.finish());
}

fn public_fields(response: Answer, stored: Stored, hlc: Hlc) {
    let _: (u64, Stored) = (response.number, response.stored);
    let _: (u64, u64) = (stored.stored, stored.duplicates);
    let _: u64 = hlc.0;
}

fn error_methods() {
    let _: fn(&Error) -> bool = Error::is_retryable;
    let _: fn(&Error) -> bool = Error::is_surely_not_done;
    let _: fn(&Error) -> bool = Error::is_denied;
    let _: fn(&Error) -> Option<Duration> = Error::retry_after;
}

fn error_variants(error: &Error) {
    if let Error::Unreachable { addr, reason, .. } = error.clone() {
        let _: (String, String) = (addr, reason);
    }
    if let Error::Status { code, message, .. } = error.clone() {
        let _: (Code, String) = (code, message);
    }
    if let Error::PartRetry { shard, message, .. } = error.clone() {
        let _: (u64, String) = (shard, message);
    }
    if let Error::OutcomeUnknown { shard, message, .. } = error.clone() {
        let _: (u64, String) = (shard, message);
    }
    if let Error::Rejected { shard, message, rejection, .. } = error.clone() {
        let _: (u64, String, Box<Rejection>) = (shard, message, rejection);
    }
    let _: fn(&'static str) -> Error = Error::Malformed;
    let _: Error = Error::StreamEnded;
}

fn result_alias(default_error: Result<u8>, other_error: Result<u8, String>) {
    let _: std::result::Result<u8, Error> = default_error;
    let _: std::result::Result<u8, String> = other_error;
}

/// The manual of 0.2.0 builds this request without `..Default::default()`, so it must not gain a field.
fn append_request(game: String, producer: Option<BatchId>, events: Vec<Event>) -> data::AppendRequest {
    data::AppendRequest { game, producer, events }
}

fn trait_implementations() {
    fn shared<T: Clone + Send + Sync + Unpin + 'static>() {}
    fn movable<T: Send + 'static>() {}
    fn debug<T: Debug>() {}
    fn plain_data<T: Copy + Debug + Default + Eq>() {}
    fn error<T: std::error::Error + Display + From<Status>>() {}

    shared::<Client>();
    shared::<Producer>();
    shared::<Answer>();
    shared::<Stored>();
    shared::<Error>();
    shared::<ConnectOptions>();
    shared::<NodeChannel>();
    movable::<AppendStream>();
    debug::<ConnectOptions>();
    debug::<NodeChannel>();
    debug::<Answer>();
    plain_data::<Stored>();
    plain_data::<Appended>();
    error::<Error>();
}
