//! The permissions and the audit entry of an operation.

use std::{borrow::Cow, sync::Arc};

use galoo_node::{
    Node, NodeError,
    access::{Action, AuditEntry, CertificateRole, Client, Permission, Principal},
};
use tokio::runtime::Handle;
use tonic::Code;

use crate::{directory, pipes};

/// A [`Permission`] that owns its names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// Valid credentials.
    Login,
    /// An action on a game.
    Game(String, Action),
    /// An action on a topic.
    Topic(String, Action),
    /// The right to send data to a URL or to a [normalized](directory::normalized) directory.
    Export(String),
    /// The monitor role.
    Monitor,
    /// The operator role.
    Operate,
}

impl Need {
    /// Copies a permission.
    pub fn of(permission: Permission<'_>) -> Self {
        match permission {
            Permission::Login => Self::Login,
            Permission::Game(game, action) => Self::Game(game.to_owned(), action),
            Permission::Topic(topic, action) => Self::Topic(topic.to_owned(), action),
            Permission::Export(destination) => Self::Export(destination.to_owned()),
            Permission::Monitor => Self::Monitor,
            Permission::Operate => Self::Operate,
        }
    }

    /// Borrows the permission.
    pub fn permission(&self) -> Permission<'_> {
        match self {
            Self::Login => Permission::Login,
            Self::Game(game, action) => Permission::Game(game, *action),
            Self::Topic(topic, action) => Permission::Topic(topic, *action),
            Self::Export(destination) => Permission::Export(destination),
            Self::Monitor => Permission::Monitor,
            Self::Operate => Permission::Operate,
        }
    }
}

/// The permissions and the audit entry of an operation. The default requires only a login, and is not audited.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    action: Cow<'static, str>,
    /// The affected game, or empty.
    game: String,
    needs: Vec<Need>,
    /// A directory to write to, as the client has spelled it. Its normalized form ends the entry's detail.
    directory: Option<String>,
    /// A pipe of the game that starts again, with the rights that its definition needs.
    resumed: Option<String>,
    changes_game: bool,
    /// The detail of the audit entry, or `None` if the operation is not audited.
    detail: Option<String>,
}

impl Rule {
    /// Needs the operator role. `game` may be empty.
    pub fn operator(game: &str) -> Self {
        Self::about(game).and(Need::Operate)
    }

    /// Needs `action` on `game`.
    pub fn on_game(game: &str, action: Action) -> Self {
        let changes_game = matches!(action, Action::Write | Action::Define | Action::Repair);
        Self { changes_game, ..Self::about(game).and(Need::Game(game.to_owned(), action)) }
    }

    pub(crate) fn about(game: &str) -> Self {
        Self { game: game.to_owned(), ..Self::default() }
    }

    /// Adds a permission.
    pub fn and(mut self, need: Need) -> Self {
        self.needs.push(need);
        self
    }

    /// Sets the action in the audit log.
    pub fn named(self, action: impl Into<Cow<'static, str>>) -> Self {
        Self { action: action.into(), ..self }
    }

    /// Makes the operation audited. `detail` must not have a secret or a player's id.
    pub fn audited(self, detail: impl ToString) -> Self {
        Self { detail: Some(detail.to_string()), ..self }
    }

    pub(crate) fn audited_if(self, is_audited: bool, detail: impl ToString) -> Self {
        if is_audited { self.audited(detail) } else { self }
    }

    /// Marks an operator's change of the game, which the system game refuses.
    pub(crate) fn changing(self) -> Self {
        Self { changes_game: true, ..self }
    }

    pub(crate) fn writing_to(self, directory: &str) -> Self {
        Self { directory: Some(directory.to_owned()), ..self }
    }

    /// Marks the operation as starting the game's pipe `name` again.
    pub fn resuming(self, name: &str) -> Self {
        Self { resumed: Some(name.to_owned()), ..self }
    }

    /// Returns the permissions that a session must keep for as long as the operation runs.
    pub fn needs(&self, node: &Node) -> Vec<Need> {
        self.needs.iter().cloned().chain(self.destination(node).map(Need::Export)).collect()
    }

    fn destination(&self, node: &Node) -> Option<String> {
        Some(directory::normalized(self.directory.as_ref()?, &node.config().export_dir))
    }

    pub(crate) fn is_audited(&self) -> bool {
        self.detail.is_some()
    }

    pub(crate) fn changed_game(&self) -> Option<&str> {
        self.changes_game.then_some(&self.game)
    }

    /// Checks the permissions, and audits a denial.
    ///
    /// # Errors
    /// Those of [`galoo_node::Access::authorize`].
    pub async fn authorize(&self, node: &Arc<Node>, client: &Client) -> Result<(), NodeError> {
        let mut checked = self.check(node, &client.principal).await;
        if let (Ok(()), Some(name)) = (&checked, &self.resumed) {
            checked = pipes::authorize_resume(node, &client.principal, &self.game, name).await;
        }
        if matches!(checked, Err(NodeError::PermissionDenied(_) | NodeError::Unauthenticated(_))) {
            self.begin(node, client).finish(Code::PermissionDenied).await;
        }
        checked
    }

    pub(crate) async fn check(&self, node: &Node, principal: &Principal) -> Result<(), NodeError> {
        for need in self.needs(node) {
            node.access().authorize(principal, need.permission()).await?;
        }
        Ok(())
    }

    /// Counts the operation against the rate limits. An operator's is exempt, so that it can lift its own limit.
    pub(crate) fn limit_rate(&self, node: &Node, client: &Client) -> Result<(), NodeError> {
        if self.needs.contains(&Need::Operate) {
            return Ok(());
        }
        node.access().limit_rate(&client.principal, Some(self.game.as_str()).filter(|game| !game.is_empty()), 1)
    }

    /// Begins the audit entry.
    pub fn begin(&self, node: &Arc<Node>, client: &Client) -> PendingAudit {
        // A node that forwards a request has audited it.
        let is_forwarded = client.principal == Principal::Certificate(CertificateRole::Node);
        let has_log = node.config().security.certificates().is_some();
        let subject = self.detail.as_ref().filter(|_| has_log && !is_forwarded).map(|detail| Subject {
            node: node.clone(),
            client: client.clone(),
            action: self.action.clone(),
            game: self.game.clone(),
            detail: format!("{detail}{}", self.destination(node).unwrap_or_default()),
        });
        PendingAudit(subject)
    }
}

struct Subject {
    node: Arc<Node>,
    client: Client,
    action: Cow<'static, str>,
    game: String,
    detail: String,
}

impl Subject {
    async fn record(self, code: Code) {
        self.node.access().audit(AuditEntry::new(&self.client, &self.action, &self.game, &self.detail, code)).await;
    }
}

/// An audit entry whose outcome is not known yet. If it is dropped, as by a cancellation, its outcome is unknown.
#[derive(Default)]
pub struct PendingAudit(Option<Subject>);

impl PendingAudit {
    /// Records the outcome, and waits until it is stored.
    pub async fn finish(mut self, code: Code) {
        if let Some(subject) = self.0.take() {
            subject.record(code).await;
        }
    }

    /// Records the outcome in the background.
    pub fn finish_later(&mut self, code: Code) {
        if let (Some(subject), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn(subject.record(code));
        }
    }
}

impl Drop for PendingAudit {
    fn drop(&mut self) {
        self.finish_later(Code::Cancelled);
    }
}
