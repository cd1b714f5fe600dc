//! Issuing, verifying and revoking player tokens. The unit tests of `access/player_tokens/scope.rs` cover their rights.

use std::net::{IpAddr, Ipv4Addr};

use galoo_node::{
    ApiKeyScope, ErrorKind, NodeError,
    access::{Action, Client, Origin, Permission, Principal},
};
use galoo_proto::{
    access::{IssuePlayerTokenRequest, IssuePlayerTokenResponse, RevokePlayerTokensRequest},
    admin::CreateApiKeyRequest,
    data::{AliasPair, AliasRequest, TransactRequest},
    value::EntityKind,
};

use crate::{
    access::{authenticate, authorize, create_key},
    harness::{Cluster, TestNode, wait_until},
    requests::{FAMILY, GAME, batch, increment_scores, login, put_score},
};

const IP: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

fn request(player: &str) -> IssuePlayerTokenRequest {
    IssuePlayerTokenRequest {
        game: GAME.into(),
        player_id: player.into(),
        write_families: vec![FAMILY.into()],
        ..Default::default()
    }
}

fn issue_as(
    node: &TestNode,
    principal: Principal,
    request: IssuePlayerTokenRequest,
) -> Result<IssuePlayerTokenResponse, ErrorKind> {
    let issuer = Client { principal, protocol: "grpc", ip: IP };
    node.run(node.access().issue_player_token(&issuer, request)).map_err(|error| error.kind())
}

fn issue(node: &TestNode, request: IssuePlayerTokenRequest) -> String {
    issue_as(node, Principal::Trusted, request).expect("the token is issued").token
}

fn log_in(node: &TestNode, token: &str) -> Result<Principal, NodeError> {
    let origin = Origin { ip: IP, certificate: None };
    node.run(node.access().authenticate_player("grpc", origin, token)).map(|client| client.principal)
}

#[track_caller]
fn assert_ended(node: &TestNode, token: &str, cause: &str) {
    let result = log_in(node, token);
    assert!(matches!(&result, Err(NodeError::Unauthenticated(reason)) if reason.contains(cause)), "{result:?}");
}

fn revoke(node: &TestNode, player: &str) {
    let request = RevokePlayerTokensRequest { game: GAME.into(), player_id: player.into(), all: player.is_empty() };
    node.run(node.catalog().revoke_player_tokens(request)).expect("the tokens are revoked");
}

#[test]
fn a_token_has_no_role_and_ends_with_its_key() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    let ingest = Principal::Key(create_key(node).0.into());
    assert_eq!(issue_as(node, ingest, request("ann")), Err(ErrorKind::PermissionDenied));

    let create = CreateApiKeyRequest { game: GAME.into(), scope: ApiKeyScope::Backend.into(), ..Default::default() };
    let id = node.run(node.catalog().create_api_key(create)).unwrap().key.unwrap().id;
    let token = issue_as(node, Principal::Key(id.as_str().into()), request("ann")).unwrap().token;
    let ann = log_in(node, &token).unwrap();

    // This is the login of every protocol and operation that does not know tokens.
    assert_eq!(authenticate(node, &token), Err(ErrorKind::PermissionDenied));
    for action in [Action::Describe, Action::Append, Action::Read, Action::Write] {
        assert_eq!(authorize(node, &ann, Permission::Game(GAME, action)), Err(ErrorKind::PermissionDenied));
        assert!(!node.access().permits(&ann, Permission::Game(GAME, action)));
    }
    assert_eq!(issue_as(node, ann.clone(), request("ann")), Err(ErrorKind::PermissionDenied));

    node.run(node.catalog().enable_api_key(GAME, &id, false)).unwrap();
    assert_ended(node, &token, "API key");
    node.run(node.catalog().enable_api_key(GAME, &id, true)).unwrap();
    assert_eq!(authorize(node, &ann, Permission::Login), Ok(()));
    node.run(node.catalog().revoke_api_key(GAME, &id)).unwrap();
    assert_eq!(authorize(node, &ann, Permission::Login), Err(ErrorKind::Unauthenticated));
}

#[test]
fn a_token_ends_by_expiry_revocation_erasure_or_the_drop_of_its_game() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    let forget = |player: &str| {
        let receipt = node.run(node.writes().forget_player(GAME, player)).unwrap();
        receipt.places.iter().any(|entry| entry.place == "player tokens" && !entry.incomplete)
    };
    assert!(!forget("ann"), "the game has no tokens yet");

    let brief = issue(node, IssuePlayerTokenRequest { ttl_ms: 1, ..request("ann") });
    wait_until("the token has expired", || log_in(node, &brief).err());
    assert_ended(node, &brief, "expired");

    let ann = issue(node, request("ann"));
    let bob = issue(node, IssuePlayerTokenRequest { anonymous_id: device(0), ..request("bob") });
    assert_ended(node, &ann[..ann.len() - 4], "malformed");
    revoke(node, "ann");
    assert_ended(node, &ann, "has been revoked");
    let ann = issue(node, request("ann"));
    assert!(log_in(node, &ann).is_ok() && log_in(node, &bob).is_ok());

    assert!(forget(&device(0)));
    assert_ended(node, &bob, "has been revoked");
    let connected = log_in(node, &ann).unwrap();
    revoke(node, "");
    assert_ended(node, &ann, "revoked");
    assert_eq!(authorize(node, &connected, Permission::Login), Err(ErrorKind::Unauthenticated));

    let ann = issue(node, request("ann"));
    let connected = log_in(node, &ann).unwrap();
    node.run(node.catalog().drop_game(GAME)).unwrap();
    node.run(node.catalog().create_game(GAME, 1, 1, 0)).unwrap();
    assert!(log_in(node, &issue(node, request("ann"))).is_ok());
    assert_ended(node, &ann, "revoked");
    assert_eq!(authorize(node, &connected, Permission::Login), Err(ErrorKind::Unauthenticated));
}

#[test]
fn the_tokens_of_a_player_share_their_keys_and_their_rate_limit_with_no_other_client() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    let connect = |player: &str| {
        let token = issue(node, IssuePlayerTokenRequest { operations_per_second: 1, ..request(player) });
        log_in(node, &token).unwrap()
    };
    let is_duplicate = |principal: &Principal| {
        let idempotency_key = principal.scoped_key("order-1".into()).unwrap();
        let request = TransactRequest { idempotency_key, ..increment_scores(&["ann".into()]) };
        node.run(node.writes().transact(request)).unwrap().unwrap().duplicate
    };
    let clients = [Principal::Trusted, connect("ann"), connect("ann"), Principal::Trusted];
    assert_eq!(clients.each_ref().map(is_duplicate), [false, false, true, true]);
    assert_eq!(node.score("ann"), Some(2));
    assert!(connect("ann").scoped_key("k".repeat(129)).is_err());

    let admit = |principal: &Principal, player: &str| {
        let request = batch(vec![login(player, 1); 1_000]);
        node.run(node.access().admit_request(principal, &request, Action::Append)).map_err(|error| error.kind())
    };
    assert_eq!(admit(&connect("ann"), "ann"), Ok(()));
    assert!(matches!(admit(&connect("ann"), "ann"), Err(ErrorKind::ResourceExhausted { .. })));
    assert_eq!((admit(&connect("bob"), "bob"), admit(&Principal::Trusted, "ann")), (Ok(()), Ok(())));
}

/// Returns an anonymous id of the form that game clients generate.
fn device(number: u8) -> String {
    format!("device-{number:032x}")
}

#[test]
fn a_token_omits_an_anonymous_id_that_belongs_to_another_player() {
    let cluster = Cluster::with_game(1, 2);
    let node = &cluster[0];
    let [new, phone, tablet, cat] = [0, 1, 2, 3].map(device);
    let pair = |from: &str, to: &str| AliasPair { from_id: from.into(), to_id: to.into() };
    let aliases = vec![pair(&phone, "ann"), pair(&tablet, "bob")];
    node.run(node.writes().alias(AliasRequest { game: GAME.into(), aliases, ..AliasRequest::default() })).unwrap();
    node.mutate(&cat, put_score(1));

    let guilds = EntityKind { name: "guilds".into(), prefix: "guild:".into() };
    node.run(node.catalog().declare_entity_kind(GAME, guilds)).unwrap();

    for id in [new.as_str(), &phone, &tablet, &cat, "bob", "dan", "device-1", "guild:7", "anonymous-0"] {
        let is_granted = id == new || id == phone;
        let request = IssuePlayerTokenRequest { anonymous_id: id.into(), ..request("ann") };
        let issued = issue_as(node, Principal::Trusted, request).unwrap();
        assert_eq!(issued.anonymous_id == id, is_granted, "{id}");
        let ann = log_in(node, &issued.token).unwrap();
        assert_eq!(node.access().check_token_request(&ann, &batch(vec![login(id, 1)])).is_ok(), is_granted, "{id}");
    }
}
