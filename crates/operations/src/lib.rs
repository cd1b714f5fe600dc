//! The table of administrative operations, for all protocols.
//!
//! An entry has an operation's request, its [`Rule`] and its handler. A protocol decodes a request, passes it to
//! [`Call::run`] and encodes the result. `run` authorizes, limits, executes and audits it. A SQL statement has its own
//! execution, because a client can cancel it, and takes its rule from this table.
//!
//! | module | operations on |
//! |---|---|
//! | `games`, `cluster` | games and their settings; nodes, shards and status |
//! | `definitions`, `documents` | families, invariants, indexes, leaderboards and the like; the console's documents |
//! | `players` | a player's history, erasure, aliases and tokens; imports |
//! | `pipes` | topics, sources, sinks, alerts and schedules |
//! | `users` | users, API keys and grants |
//! | [`statements`] | what only SQL can do |
//!
//! `rule` has the checks and the audit entries, and [`directory`] the form of an export's target that grants name.

/// Declares operations. In an entry, the rule sees the request as `$r`, and the handler owns it and has `$call`.
///
/// ```text
/// name_in_the_audit_log(Request) -> Response, rule => { handler }
/// ```
macro_rules! operations {
    (|$r:ident, $call:ident| $($name:ident($request:ty) -> $response:ty, $rule:expr => $handler:block)*) => {$(
        #[allow(unused_variables, reason = "not every entry needs the request and the call")]
        impl $crate::Operation for $request {
            type Response = $response;

            fn rule(&self) -> $crate::Rule {
                let $r = self;
                $rule.named(stringify!($name))
            }

            fn execute(self, $call: $crate::Call) -> futures::future::BoxFuture<'static, $crate::Result<$response>> {
                let $r = self;
                Box::pin(async move {
                    let response = $handler;
                    Ok(response)
                })
            }
        }
    )*};
}

mod cluster;
mod definitions;
pub mod directory;
mod documents;
mod games;
mod pipes;
mod players;
mod rule;
pub mod statements;
mod users;

use std::sync::Arc;

use futures::future::BoxFuture;
use galoo_node::{
    Catalog, Node, NodeError,
    access::{Client, Permission},
    service::{RequestContext, Service},
};
use galoo_proto::{meta::Document, topic::SYSTEM_GAME};
use tonic::Status;

pub use self::{
    documents::{DeleteDocument, GetDocument, ListDocuments, PutDocument},
    pipes::{managing_pipe, managing_topic},
    rule::{Need, PendingAudit, Rule},
};

/// The failure of an operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// This node refused or failed.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// This node is not serving, or the node to which it forwarded the request failed.
    #[error("{}", .0.message())]
    Status(#[from] Status),
    /// The stored document has another version than the request expects, or there is none. Read it again.
    #[error("the document has changed")]
    DocumentChanged(Option<Box<Document>>),
}

/// The result of an operation.
pub type Result<T> = std::result::Result<T, Error>;

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        match error {
            Error::Node(error) => error.into(),
            Error::Status(status) => status,
            Error::DocumentChanged(_) => Self::aborted(error.to_string()),
        }
    }
}

impl Error {
    fn code(&self) -> tonic::Code {
        match self {
            Self::Node(error) => error.kind().code(),
            Self::Status(status) => status.code(),
            Self::DocumentChanged(_) => tonic::Code::Aborted,
        }
    }
}

/// The request of an operation.
pub trait Operation: Send + 'static {
    /// Its result.
    type Response: Send + 'static;

    /// Returns what the client needs, and what the audit log records.
    fn rule(&self) -> Rule;

    /// Executes the request without any check. Protocols use [`Call::run`].
    fn execute(self, call: Call) -> BoxFuture<'static, Result<Self::Response>>;
}

/// An authenticated client's call of a node.
#[derive(Clone)]
pub struct Call {
    /// The node, which may not have started yet.
    pub service: Service,
    /// The caller.
    pub client: Client,
    /// Whether another node has forwarded the request.
    pub context: RequestContext,
}

impl Call {
    fn node(&self) -> Result<&Arc<Node>> {
        Ok(self.service.node()?)
    }

    fn catalog(&self) -> Result<&Arc<Catalog>> {
        Ok(self.node()?.catalog())
    }

    /// Returns whether the client may see an object in a listing.
    fn may_list(&self, permission: Permission<'_>) -> bool {
        self.node().is_ok_and(|node| node.access().permits(&self.client.principal, permission))
    }

    /// Checks a rule, and audits a denial. A protocol calls this alone to refuse a client before it reads a body.
    ///
    /// # Errors
    /// The client lacks a permission.
    pub async fn authorize(&self, rule: &Rule) -> Result<()> {
        // A certificate also works while the node is starting or has no quorum.
        if !self.client.principal.is_unrestricted() {
            rule.authorize(self.node()?, &self.client).await?;
        }
        Ok(())
    }

    /// Authorizes an operation, counts it against the rate limits, executes it and audits its outcome.
    ///
    /// # Errors
    /// The client lacks a permission or exceeds a limit, or the operation fails.
    pub async fn run<O: Operation>(self, request: O) -> Result<O::Response> {
        let rule = request.rule();
        self.authorize(&rule).await?;
        if !self.client.principal.is_unrestricted() {
            rule.limit_rate(self.node()?, &self.client)?;
        }

        let call = self.clone();
        let checked = rule.changed_game().map_or(Ok(()), check_writable);
        let work = async move {
            checked?;
            request.execute(call).await
        };
        if !rule.is_audited() {
            return work.await;
        }

        // In its own task, so that a client cannot separate a change from its entry by cancelling the call.
        let audited = tokio::spawn(async move {
            let result = work.await;
            // The node is looked up now, because the operation may have started it.
            if let Ok(node) = self.node() {
                rule.begin(node, &self.client)
                    .finish(result.as_ref().map_or_else(Error::code, |_| tonic::Code::Ok))
                    .await;
            }
            result
        });
        audited.await.map_err(|error| match error.is_panic() {
            true => Error::from(NodeError::Panicked),
            false => Status::unknown("the node stopped during the call").into(),
        })?
    }
}

/// Fails if clients may not change `game`: the system game stores topics, consumer groups and the progress of pipes.
///
/// Nodes forward reads of it to each other, and operators checksum, compact, split and move its shards.
///
/// # Errors
/// It is the system game.
pub fn check_writable(game: &str) -> std::result::Result<(), NodeError> {
    if game == SYSTEM_GAME {
        return Err(NodeError::InvalidRequest(format!("game {game:?} stores Galoo's own data and is read-only")));
    }
    Ok(())
}
