//! Authentication and authorization with API keys.

use std::net::Ipv4Addr;

use galoo_node::{
    ApiKeyScope, ErrorKind,
    access::{Action, Credentials, Origin, Permission, Principal},
};
use galoo_proto::admin::CreateApiKeyRequest;

use crate::{
    harness::{Cluster, TestNode},
    requests::GAME,
};

/// Creates an ingest key of the game. Returns its id and its secret.
pub fn create_key(node: &TestNode) -> (String, String) {
    let request = CreateApiKeyRequest {
        game: GAME.into(),
        scope: ApiKeyScope::Ingest.into(),
        name: "launcher".into(),
        description: String::new(),
    };
    let created = node.run(node.catalog().create_api_key(request)).expect("the key is created");
    (created.key.expect("the response has the key").id, created.secret)
}

pub fn authenticate(node: &TestNode, secret: &str) -> Result<Principal, ErrorKind> {
    let origin = Origin { ip: Ipv4Addr::LOCALHOST.into(), certificate: None };
    let credentials = Credentials::Key(secret.into());
    let client = node.run(node.access().authenticate("grpc", origin, &credentials));
    client.map(|client| client.principal).map_err(|error| error.kind())
}

pub fn authorize(node: &TestNode, principal: &Principal, permission: Permission<'_>) -> Result<(), ErrorKind> {
    node.run(node.access().authorize(principal, permission)).map_err(|error| error.kind())
}

#[test]
fn an_ingest_key_may_only_append_to_its_game() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    let (_, secret) = create_key(node);
    let key = authenticate(node, &secret).unwrap();

    assert_eq!(authorize(node, &key, Permission::Game(GAME, Action::Append)), Ok(()));
    for permission in [
        Permission::Game(GAME, Action::Read),
        Permission::Game(GAME, Action::Write),
        Permission::Game("other", Action::Append),
        Permission::Operate,
    ] {
        assert_eq!(authorize(node, &key, permission), Err(ErrorKind::PermissionDenied), "{permission}");
    }
}

#[test]
fn a_disabled_key_is_refused_until_it_is_enabled() {
    let cluster = Cluster::with_game(1, 1);
    let node = &cluster[0];
    let (id, secret) = create_key(node);
    let key = authenticate(node, &secret).unwrap();

    node.run(node.catalog().enable_api_key(GAME, &id, false)).unwrap();
    assert_eq!(authenticate(node, &secret), Err(ErrorKind::Unauthenticated));
    assert_eq!(authorize(node, &key, Permission::Login), Err(ErrorKind::Unauthenticated));

    node.run(node.catalog().enable_api_key(GAME, &id, true)).unwrap();
    assert_eq!(authenticate(node, &secret), Ok(key));
}
