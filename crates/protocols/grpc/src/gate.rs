//! Authenticates every call on the gRPC port, checks that the caller may use the service, and records its metrics.
//!
//! The table of operations and the data service check each call's own permission, because that depends on the
//! request's game. A service that is not listed here needs a node certificate. A player token reaches only a few
//! methods of the data service.

use std::{
    collections::HashMap,
    convert::Infallible,
    sync::{Arc, LazyLock},
    time::Instant,
};

use futures::{StreamExt, stream};
use galoo_auth::{ApiKeyHash, CertificateRole};
use galoo_node::{
    NodeError, NodeHandle,
    access::{Client, Credentials, Origin, Principal},
    service::{CallOutcome, record_call},
    transport,
};
use galoo_operations::Rule;
use galoo_proto::FILE_DESCRIPTORS;
use prost::Message;
use prost_types::FileDescriptorSet;
use tonic::{
    Code, Status,
    body::Body,
    codegen::{
        Bytes,
        http::{HeaderMap, Request, Response, header::AUTHORIZATION},
    },
    metadata::MetadataMap,
    service::AxumBody,
};

use crate::{data::accepts_player_token, large_requests, router::Router};

/// The protocol's name in metrics and in the audit log.
pub(super) const PROTOCOL: &str = "grpc";
/// The metadata entry that marks a call from another node.
const FROM_NODE: &str = "galoo-from";
const SET_USER: &str = "/galoo.admin.v1.Admin/SetUser";
const GET_RESTORE: &str = "/galoo.restore.v1.Restore/GetRestore";

/// The callers that a service admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Audience {
    /// Any client. Health probes have no credentials, and Flight SQL has its own login.
    Anyone,
    /// Any authenticated client.
    Clients,
    Operators,
    Nodes,
}

fn audience(path: &str) -> Audience {
    let service = path.strip_prefix('/').and_then(|path| path.split('/').next()).unwrap_or_default();
    match service.rsplit_once('.').map_or("", |(package, _)| package) {
        "grpc.health.v1" | "arrow.flight.protocol" => Audience::Anyone,
        "galoo.data.v1" | "galoo.admin.v1" | "galoo.pipes.v1" | "galoo.access.v1" => Audience::Clients,
        "grpc.reflection.v1" | "grpc.reflection.v1alpha" => Audience::Clients,
        "galoo.backup.v1" | "galoo.restore.v1" | "galoo.debug.v1" => Audience::Operators,
        _ => Audience::Nodes,
    }
}

/// Returns whether a path belongs to a service for authenticated clients.
pub(super) fn is_for_clients(path: &str) -> bool {
    matches!(audience(path), Audience::Clients | Audience::Operators)
}

/// The name of each of Galoo's methods, by its path.
static METHODS: LazyLock<HashMap<String, String>> = LazyLock::new(|| {
    let mut methods = HashMap::new();
    for file in FileDescriptorSet::decode(FILE_DESCRIPTORS).expect("the descriptors are valid").file {
        for service in &file.service {
            let path = |name| format!("/{}.{}/{name}", file.package(), service.name());
            methods.extend(service.method.iter().map(|method| (path(method.name()), method.name().to_owned())));
        }
    }
    methods
});

/// Converts a method's name to the form of an action in the audit log.
fn snake_case(method: &str) -> String {
    let words = method.chars().enumerate().flat_map(|(index, letter)| {
        (index > 0 && letter.is_ascii_uppercase()).then_some('_').into_iter().chain([letter.to_ascii_lowercase()])
    });
    words.collect()
}

/// Returns the caller, which [`serve`] has authenticated.
pub(super) fn client<T>(request: &tonic::Request<T>) -> Result<Client, Status> {
    request.extensions().get::<Client>().cloned().ok_or_else(|| Status::internal("the call was not authenticated"))
}

/// Returns whether the client is another node, which has already counted and audited the request.
pub(super) fn is_node(client: &Client) -> bool {
    client.principal == Principal::Certificate(CertificateRole::Node)
}

/// Returns whether a call without a certificate names another node of this cluster as its sender.
fn is_from_node(node_handle: &NodeHandle, headers: &HeaderMap, path: &str) -> bool {
    let is_of_cluster = || {
        let caller = transport::caller(&MetadataMap::from_headers(headers.clone()));
        caller.is_ok_and(|caller| node_handle.identity().is_some_and(|own| own.cluster_id == caller.cluster_id))
    };
    // The services for nodes check their callers by themselves.
    headers.contains_key(FROM_NODE)
        && (audience(path) == Audience::Nodes || !node_handle.checks_passwords() || is_of_cluster())
}

async fn authenticate(
    node_handle: &NodeHandle,
    origin: Origin,
    headers: &HeaderMap,
    path: &str,
) -> Result<Client, Status> {
    let security = &node_handle.config().security;
    let mut credentials = Credentials::of_header(headers.get(AUTHORIZATION).map(|value| value.as_bytes()));
    let token = credentials.as_ref().ok().and_then(Credentials::player_token);
    if let Some(token) = token.filter(|_| accepts_player_token(path)) {
        let node = node_handle.node()?;
        return Ok(Box::pin(node.access().authenticate_player(PROTOCOL, origin, token)).await?);
    }

    let client = |principal| Client { principal, protocol: PROTOCOL, ip: origin.ip };
    let key = if let Ok(Credentials::Key(key)) = &credentials { ApiKeyHash::of(key) } else { None };
    if let Some(key) = key.as_ref().filter(|_| path == SET_USER)
        && node_handle.config().data_dir.join(key.reset_file_name()).exists()
    {
        return Ok(client(Principal::Trusted));
    }

    // A proxy may set this header for a node that needs no credentials.
    if key.is_none() && token.is_none() && !node_handle.checks_passwords() {
        credentials = Ok(Credentials::None);
    }
    let is_unverified = origin.certificate.is_none() && !security.is_enforced();
    Ok(match credentials? {
        Credentials::None if is_unverified && is_from_node(node_handle, headers, path) => {
            client(Principal::Certificate(CertificateRole::Node))
        }
        // Without certificates, a joining node has no credentials. Neither has the client of a restore that has just
        // brought back the cluster's users.
        Credentials::None if is_unverified && (audience(path) == Audience::Nodes || path == GET_RESTORE) => {
            client(Principal::Trusted)
        }
        // A certificate also works while the node is starting or has no quorum.
        Credentials::None => client(node_handle.without_credentials(PROTOCOL, origin)?),
        // Boxed, so that the future of every call does not have room for a login.
        credentials => Box::pin(node_handle.node()?.access().authenticate(PROTOCOL, origin, &credentials)).await?,
    })
}

/// Checks that the client has the operator role, and audits a denial.
async fn require_operator(node_handle: &NodeHandle, client: &Client, method: Option<&str>) -> Result<(), Status> {
    if client.principal.is_unrestricted() {
        return Ok(());
    }
    let rule = Rule::operator("").named(snake_case(method.unwrap_or_default())).audited("");
    Ok(rule.authorize(node_handle.node()?, client).await?)
}

/// Repeats [`require_operator`] for each part of a request's body and at its end. Otherwise a client could open a call,
/// lose its role, and send the request at any later time.
fn while_operator(body: Body, node_handle: Arc<NodeHandle>, client: Client, method: Option<&'static str>) -> Body {
    let parts = AxumBody::new(body).into_data_stream().chain(stream::iter([Ok(Bytes::new())]));
    let checked = parts.then(move |part| {
        let (node_handle, client) = (node_handle.clone(), client.clone());
        async move {
            require_operator(&node_handle, &client, method).await?;
            part.map_err(|error| Status::from_error(error.into_inner()))
        }
    });
    Body::new(AxumBody::from_stream(checked))
}

async fn admit(
    node_handle: &NodeHandle,
    audience: Audience,
    method: Option<&str>,
    origin: Origin,
    request: &mut Request<Body>,
) -> Result<Client, Status> {
    // The HTTP server has already authenticated a gRPC-Web call.
    let client = match request.extensions_mut().remove::<Client>() {
        Some(client) => client,
        None => {
            let uri = request.uri().clone();
            authenticate(node_handle, origin, request.headers_mut(), uri.path()).await?
        }
    };
    if !is_node(&client) {
        request.headers_mut().remove(FROM_NODE);
    }
    match audience {
        Audience::Nodes if !is_node(&client) && node_handle.config().security.is_enforced() => {
            let needed = format!("{} needs a node certificate for this service", client.principal);
            return Err(NodeError::PermissionDenied(needed).into());
        }
        Audience::Operators => Box::pin(require_operator(node_handle, &client, method)).await?,
        _ => {}
    }
    Ok(client)
}

/// Runs a call if the caller is admitted. The latency of a streaming call is the time until its response begins.
pub(super) async fn serve(
    node_handle: Arc<NodeHandle>,
    router: Arc<Router>,
    origin: Origin,
    mut request: Request<Body>,
) -> Result<Response<Body>, Infallible> {
    let (began, audience) = (Instant::now(), audience(request.uri().path()));
    if audience == Audience::Anyone {
        request.extensions_mut().insert(origin);
        return router.call(request).await;
    }
    let method = METHODS.get(request.uri().path()).map(String::as_str);
    let (response, is_counted) = match admit(&node_handle, audience, method, origin, &mut request).await {
        Ok(client) => {
            let is_counted = !is_node(&client) && audience != Audience::Nodes;
            if audience == Audience::Operators && !client.principal.is_unrestricted() {
                request = request.map(|body| while_operator(body, node_handle.clone(), client.clone(), method));
            }
            // The memory is held until the response is ready.
            let reserved = (is_counted && large_requests::applies_to(method)).then(large_requests::Reserved::default);
            if let Some(reserved) = &reserved {
                request = request.map(|body| {
                    large_requests::with_budget(body, node_handle.memory_budget().clone(), reserved.clone())
                });
            }
            request.extensions_mut().insert(client);
            let call = router.call(request);
            let response = match audience {
                // The call has its own task, so that a disconnect cannot separate its effect from its audit entry.
                Audience::Operators => tokio::spawn(galoo_node::trace::Trace::inherit(call))
                    .await
                    .unwrap_or_else(|_| Ok(Status::internal("the call failed").into_http())),
                _ => call.await,
            };
            (response?, is_counted)
        }
        Err(status) => (status.into_http(), true),
    };
    if let Some(method) = method.filter(|_| is_counted) {
        let code =
            response.headers().get(Status::GRPC_STATUS).map_or(Code::Ok, |code| Code::from_bytes(code.as_bytes()));
        let outcome = response.extensions().get::<CallOutcome>().copied().unwrap_or(code.into());
        record_call(PROTOCOL, method, outcome, began.elapsed());
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unlisted_service_is_for_nodes() {
        for path in ["/galoo.peer.v1.Peer/Join", "/worker.WorkerService/ExecuteTask", "/", "//galoo.data.v1.Data/Get"] {
            assert_eq!(audience(path), Audience::Nodes, "{path}");
        }
        assert_eq!(audience("/galoo.data.v1.Data/Get"), Audience::Clients);
        assert_eq!(snake_case(&METHODS["/galoo.admin.v1.Admin/CreateApiKey"]), "create_api_key");
    }
}
