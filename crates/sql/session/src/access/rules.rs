//! Finds each statement's rule in the table of operations, and runs the statements that take effect at once.

use std::sync::{Arc, Mutex, PoisonError};

use futures::{FutureExt, future::BoxFuture};
use galoo_operations::{Need, Rule, managing_pipe, managing_topic, statements};
use galoo_pgtypes::sqlstate;

use super::{Access, Principal};
use crate::{
    Shared, SqlError,
    backend::{define_error, sql_error},
    copy::export,
    parse::{Kind, Statement, UserChange},
    pipes::{Action, PipeChange},
    session::{Identity, Settings},
};

/// Converts a command tag to the form of an action in the audit log.
pub(crate) fn action_of(tag: &str) -> String {
    tag.to_ascii_lowercase().replace(' ', "_")
}

/// Returns what a statement needs besides its connection.
///
/// The match has no wildcard, so that a new kind of statement does not compile without a decision.
fn rule_of(identity: &Identity, kind: &Kind) -> Option<Rule> {
    let game = identity.database.as_str();
    match kind {
        // These affect only the session.
        Kind::Begin(..)
        | Kind::SetTransaction(..)
        | Kind::Rollback { .. }
        | Kind::RollbackTo(_)
        | Kind::Savepoint(_)
        | Kind::Release(_)
        | Kind::Set { .. }
        | Kind::SetRole(_)
        | Kind::Nothing(_)
        | Kind::Reset(_)
        | Kind::Show(_)
        | Kind::ShowAll
        | Kind::DiscardAll
        | Kind::Deallocate(_)
        | Kind::Close(_) => None,
        // These fail without an effect.
        Kind::Refused(_) | Kind::User(Err(_)) | Kind::Pipe(Err(_)) => None,
        // The planner checks the tables of a query. The rule of a write depends on the table that its name resolves to.
        Kind::Query(_)
        | Kind::Prepare(_)
        | Kind::Execute(_)
        | Kind::Declare(_)
        | Kind::Write(_)
        | Kind::Commit { .. } => None,
        // The permissions of an open cursor are in use, so they are checked before every statement.
        Kind::Fetch(_) | Kind::Move(_) => None,
        Kind::Define(define) => Some(define.rule(game)),
        Kind::User(Ok(change)) => Some(rule_of_user(change, &identity.access.principal())),
        Kind::Pipe(Ok(change)) => Some(rule_of_pipe(game, change)),
        Kind::Ingest(change) => Some(statements::definition(game, &action_of(change.tag()), &change.audit_detail())),
        Kind::Export(export) => {
            let game = (identity.is_game || export.is_table).then_some(game);
            Some(statements::export(game, &export.target, export.is_table))
        }
    }
}

fn rule_of_user(change: &UserChange, principal: &Principal) -> Rule {
    let action = match change {
        UserChange::Alter(..) => "alter_user",
        UserChange::Create(..) | UserChange::CreateOperator(..) => "create_user",
        UserChange::Drop { .. } => "drop_user",
        UserChange::Grant(..) => "grant",
        UserChange::Revoke(..) => "revoke",
    };
    let is_own = matches!(
        (change, principal),
        (UserChange::Alter(name, _), Principal::User { name: own, .. }) if **name == **own
    );
    statements::user(action, &change.to_string(), is_own)
}

fn rule_of_pipe(game: &str, change: &PipeChange) -> Rule {
    let (action, detail) = (action_of(&change.tag()), change.to_string());
    let rule = match &change.action {
        Action::CreateTopic(_) | Action::AlterTopic(_) | Action::DropTopic => {
            managing_topic(&change.name).audited(detail)
        }
        Action::TrackFamily(_) => statements::definition(game, &action, &detail),
        Action::Create(kind, definition) => {
            managing_pipe(game, *kind).with_other_end(Some(definition), &detail, [" with topic ", " to "])
        }
        Action::SetPaused(kind, true) => managing_pipe(game, *kind).audited(detail + " PAUSE"),
        Action::SetPaused(kind, false) => managing_pipe(game, *kind).resuming(&change.name).audited(detail + " RESUME"),
        Action::Alter(kind, _) => managing_pipe(game, *kind).resuming(&change.name).audited(detail + " SET"),
        Action::Drop(kind) => managing_pipe(game, *kind).audited(detail),
    };
    rule.named(action)
}

impl Access {
    /// Authorizes the execution of a statement, and counts it against the rate limits.
    ///
    /// A rollback is always admitted. A commit is not counted, so that no limit discards an admitted transaction.
    pub async fn admit(identity: &Identity, kind: &Kind) -> Result<(), SqlError> {
        if matches!(kind, Kind::Rollback { .. }) {
            return Ok(());
        }
        let access = &identity.access;
        // Only cursors and transactions outlast a statement, and they use neither topics nor destinations.
        access.state().used.retain(|need| !matches!(need, Need::Topic(..) | Need::Export(_)));
        access.resume().await?;
        if !matches!(kind, Kind::Commit { .. }) {
            let game = identity.is_game.then_some(identity.database.as_str());
            access.limit_rate(game, 1).map_err(|error| sql_error(&error))?;
        }
        match rule_of(identity, kind) {
            Some(rule) => access.authorize(&rule).await,
            None => Ok(()),
        }
    }

    /// Authorizes further work of an admitted statement, such as the next rows of a portal.
    pub async fn resume(&self) -> Result<(), SqlError> {
        self.recheck().await.map_err(|error| sql_error(&error))
    }
}

/// Authorizes, runs and audits an export or a statement for which [`Kind::is_ddl`] holds. Returns its command tag.
pub fn run_command<'a>(
    shared: &'a Shared,
    identity: &'a Identity,
    settings: &'a Arc<Mutex<Settings>>,
    statement: &'a Statement,
) -> BoxFuture<'a, Result<String, SqlError>> {
    run_audited(shared, identity, settings, statement).boxed()
}

async fn run_audited(
    shared: &Shared,
    identity: &Identity,
    settings: &Arc<Mutex<Settings>>,
    statement: &Statement,
) -> Result<String, SqlError> {
    let (access, kind) = (&identity.access, &statement.kind);
    let rule = rule_of(identity, kind).unwrap_or_default();
    access.authorize(&rule).await?;

    let _changing = if matches!(kind, Kind::User(_)) { Some(access.0.changing.lock().await) } else { None };
    access.audited(&rule, execute(shared, identity, settings, kind)).await.map_err(|error| statement.redact(error))
}

async fn execute(
    shared: &Shared,
    identity: &Identity,
    settings: &Arc<Mutex<Settings>>,
    kind: &Kind,
) -> Result<String, SqlError> {
    let warn = |warnings: Vec<String>| settings.lock().unwrap_or_else(PoisonError::into_inner).writes().warn(warnings);
    match kind {
        Kind::Define(define) => {
            let zone = settings.lock().unwrap_or_else(PoisonError::into_inner).time_zone();
            define.ddl.check(&identity.database, &zone).map_err(define_error)?;
            let defined = shared.backend.define(&identity.database, &define.ddl).await?;
            warn(defined.warnings);
            Ok(defined.tag.to_owned())
        }
        Kind::User(change) => {
            let change = change.as_ref().map_err(SqlError::clone)?.hashed();
            shared.backend.change_user(change.clone()).await?;
            if let UserChange::Alter(name, password) | UserChange::CreateOperator(name, password) = &change {
                identity.access.keep_login(name, &password.verifier()).await;
            }
            Ok(change.tag().to_owned())
        }
        Kind::Pipe(change) => {
            let change = change.as_ref().map_err(SqlError::clone)?;
            warn(change.run(shared, identity).await?);
            Ok(change.tag())
        }
        Kind::Ingest(change) => Box::pin(change.run(shared, identity)).await,
        Kind::Export(export) => Ok(format!("COPY {}", export::run(shared, identity, settings, export).await?)),
        _ => Err(SqlError::new(sqlstate::INTERNAL_ERROR, "the statement is neither DDL nor an export")),
    }
}
