//! Declares each route once, for the router and for the OpenAPI 3.1 document that a node serves.
//!
//! The schemas are derived from the types that the handlers parse and encode, and their doc comments become the
//! descriptions. `server/tests/clients/openapi.py` sends every example to a node and checks the responses.
//!
//! | module | responsibility |
//! |---|---|
//! | `operation` | the parameters, the body and the responses of one route |
//! | `schemas` | the form of schemas that client generators need |
//! | `foreign` | the schemas of the JSON that other crates encode |

pub(crate) mod foreign;
mod operation;
mod schemas;

use std::sync::LazyLock;

use axum::{
    Router,
    handler::Handler,
    routing::{MethodFilter, on},
};
use galoo_proto::limits::{GAME_NAME_BYTES_MAX, PLAYER_ID_BYTES_MAX, PROPERTY_NAME_BYTES_MAX};
use serde_json::{Map, Value, json};

pub(crate) use self::{operation::Operation, schemas::Union};
use crate::{Context, aws, error};

const DESCRIPTION: &str = "Every node serves these routes on its HTTP port, and any node accepts any request. In \
    secure mode, the port uses TLS, every route except `/healthz`, `/readyz` and `/safe-to-stop` needs credentials, \
    and the AWS management routes need the operator role.\n\n\
    A body may have `Content-Encoding: gzip`, and is at most 8 MiB before and after it. `text/plain` is read as JSON. \
    On the data routes, an unknown field or query parameter is a 400. `maxLength` counts UTF-8 bytes. Times are Unix \
    milliseconds.\n\n\
    In a cluster, the response to a read or write of one player may have the header `Galoo-Route`, which names the \
    leader of its shard.\n\n\
    An unknown path is a 404 and an unknown method a 405, both with an `ErrorResponse`. `OPTIONS` on a `/v1` or AWS \
    route is a CORS preflight, and returns 204.\n\n\
    A data or management request without a key is a 403 if it comes from a web page whose origin `http_allow_origin` \
    does not name exactly, or if the port is bound to loopback and `Host` is a name other than `localhost`.";

const KEY_DESCRIPTION: &str = "An API key. A backend key allows every data route of its game, a viewer key only \
    reads, an analyst key also defines analytics objects such as rollups in SQL, and an ingest key appends. A monitor \
    key reads the metrics but no data, and an operator key allows every route. A game client sends a player token \
    instead, which allows appends, reads, mutations, transactions, watches and an alias of its own player, also on \
    the ingest listener.";

/// The name, the description, an example and the maximum length of each parameter of a path.
const PATH_PARAMETERS: [(&str, &str, &str, Option<usize>); 13] = [
    ("game", "The game's name.", "rpg", Some(GAME_NAME_BYTES_MAX)),
    (
        "player",
        "The player's id. For `.` and `..`, use a route that takes it in the body.",
        "ann",
        Some(PLAYER_ID_BYTES_MAX),
    ),
    ("property", "The name of an event property.", "match_id", Some(PROPERTY_NAME_BYTES_MAX)),
    ("name", "The leaderboard's name.", "arena", Some(galoo_proto::leaderboard::NAME_BYTES_MAX)),
    ("index", "The index's name.", "richest", Some(galoo_proto::index::NAME_BYTES_MAX)),
    ("document", "A document's id, which its creator chooses from letters, digits, `_` and `-`.", "launch", Some(64)),
    ("kind", "The name of a kind of entity.", "guilds", Some(63)),
    ("table", "The rollup's table. For Prometheus metrics, any table or view.", "per_hour", None),
    ("id", "The application's id, which is the name of its game.", "rpg", None),
    ("key", "The authorization's `ApiKeyId`.", "0", None),
    ("file", "The file's name.", "icon.svg", None),
    ("service", "The full name of a gRPC service.", "galoo.access.v1.Access", None),
    ("method", "A method of that service.", "WhoAmI", None),
];

/// The text of a document, which is written when it is first requested.
pub(crate) type Document = LazyLock<String, Box<dyn FnOnce() -> String + Send>>;

/// Describes a route.
type Describe = fn(Operation) -> Operation;

#[derive(Clone)]
struct Route {
    method: &'static str,
    path: &'static str,
    tag: &'static str,
    prefixes: &'static [&'static str],
    describe: Describe,
}

/// Routes with their descriptions.
pub(crate) struct Routes {
    router: Router<Context>,
    described: Vec<Route>,
    tag: &'static str,
    prefixes: &'static [&'static str],
}

macro_rules! methods {
    ($($name:ident: $filter:ident),*) => {$(
        pub(crate) fn $name<T: 'static>(
            mut self,
            path: &'static str,
            handler: impl Handler<T, Context>,
            describe: Describe,
        ) -> Self {
            for prefix in self.prefixes {
                self.router = self.router.route(&format!("{prefix}{path}"), on(MethodFilter::$filter, handler.clone()));
            }
            let Self { tag, prefixes, .. } = self;
            self.described.push(Route { method: stringify!($name), path, tag, prefixes, describe });
            self
        }
    )*};
}

impl Routes {
    /// Begins a group of routes. A generated client has one class for each `tag`.
    pub(crate) fn tagged(tag: &'static str) -> Self {
        Self { router: Router::new(), described: Vec::new(), tag, prefixes: &[""] }
    }

    /// Serves the following routes below each of `prefixes`.
    pub(crate) fn with_prefixes(self, prefixes: &'static [&'static str]) -> Self {
        Self { prefixes, ..self }
    }

    methods!(get: GET, post: POST, put: PUT, delete: DELETE);

    pub(crate) fn merge(mut self, other: Self) -> Self {
        self.described.extend(other.described);
        Self { router: self.router.merge(other.router), ..self }
    }

    /// Changes the router, as by a layer.
    pub(crate) fn map(self, change: impl FnOnce(Router<Context>) -> Router<Context>) -> Self {
        Self { router: change(self.router), ..self }
    }

    pub(crate) fn into_router(self) -> Router<Context> {
        self.router
    }

    pub(crate) fn document(&self) -> Document {
        let routes = self.described.clone();
        LazyLock::new(Box::new(move || document(&routes).to_string()))
    }
}

fn document(routes: &[Route]) -> Value {
    let (mut paths, mut generators) = (json!({}), schemas::Generators::new());
    for &Route { method, path, tag, prefixes, describe } in routes {
        let item = &mut paths[path];
        (item[method], generators) = describe(Operation::new(tag, generators)).finish(path);
        let names = path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
        item["parameters"] = names.map(|name| reference("parameters", name)).collect();
        if prefixes.len() > 1 {
            let url = |prefix: &&str| json!({"url": if prefix.is_empty() { "/" } else { prefix }});
            item["servers"] = prefixes.iter().map(url).collect();
        }
    }

    let parameters = PATH_PARAMETERS.map(|(name, description, example, bytes_max)| {
        let mut parameter = json!({"name": name, "in": "path", "required": true, "description": description});
        (parameter["example"], parameter["schema"]) = (example.into(), json!({"type": "string", "minLength": 1}));
        if let Some(bytes_max) = bytes_max {
            parameter["schema"]["maxLength"] = bytes_max.into();
        }
        (name.to_owned(), parameter)
    });
    let mut responses = error::responses(&mut generators.responses);
    responses.extend(aws::error_responses(&mut generators.responses));
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Galoo HTTP API", "version": "1", "description": DESCRIPTION},
        "servers": [{"url": "/"}],
        "security": [{}, {"bearerKey": []}, {"bareKey": []}, {"sqlUser": []}],
        "paths": paths,
        "components": {
            "securitySchemes": {
                "bearerKey": {"type": "http", "scheme": "bearer", "description": KEY_DESCRIPTION},
                "bareKey": {"type": "apiKey", "in": "header", "name": "Authorization", "description": "A key alone."},
                "sqlUser": {"type": "http", "scheme": "basic", "description": "A user's name and password."},
            },
            "parameters": Map::from_iter(parameters),
            "responses": responses,
            "schemas": generators.finish(),
        },
    })
}

fn reference(kind: &str, name: &str) -> Value {
    json!({"$ref": format!("#/components/{kind}/{name}")})
}

/// Returns the description of an error response with the status `status`.
pub(crate) fn error_response(status: u16, description: &str, schema: &Value) -> Value {
    let mut response = json!({"description": description, "content": {"application/json": {"schema": schema}}});
    if status == 429 {
        let seconds = json!({"type": "integer", "format": "int64", "minimum": 0});
        response["headers"] = json!({"Retry-After": {"description": "Seconds.", "required": true, "schema": seconds}});
    }
    response
}
