//! The permissions and the audit entry of each kind of statement, and the execution of the audited kinds.

use std::sync::{Arc, Mutex, PoisonError};

use futures::{FutureExt, future::BoxFuture};
use galoo_pgtypes::sqlstate;
use galoo_proto::pipes::{PipeKind, pipe::Definition, sink::Destination};
use galoo_query::Ddl;

use super::{Access, Action, DENIED, Need, PendingAudit, Principal};
use crate::{
    Shared, SqlError,
    backend::{define_error, sql_error},
    copy::export,
    parse::{Kind, Statement, UserChange},
    pipes::{self, PipeChange},
    session::{Identity, Settings},
};

/// What a statement needs besides its connection.
#[derive(Default)]
struct Requirements {
    needs: Vec<Need>,
    /// The action and the detail of its audit entry.
    audit: Option<(String, String)>,
    /// Whether it concerns the cluster instead of the session's game.
    is_of_cluster: bool,
    /// The pipe that it resumes.
    resumed: Option<String>,
}

impl Requirements {
    /// The match has no wildcard, so that a new kind of statement does not compile without a decision.
    fn of(shared: &Shared, identity: &Identity, kind: &Kind) -> Self {
        let on_game = |action| Need::Game(identity.database.clone(), action);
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
            | Kind::Close(_) => Self::default(),
            // These fail without an effect.
            Kind::Refused(_) | Kind::User(Err(_)) | Kind::Pipe(Err(_)) => Self::default(),
            // The planner checks the tables of a query, and the writer those of a write or commit.
            Kind::Query(_)
            | Kind::Prepare(_)
            | Kind::Execute(_)
            | Kind::Declare(_)
            | Kind::Write(_)
            | Kind::Commit { .. } => Self::default(),
            // The permissions of an open cursor are in use, so they are checked before every statement.
            Kind::Fetch(_) | Kind::Move(_) => Self::default(),
            Kind::Define(define) => {
                let action = if matches!(define.ddl, Ddl::EntityKind(_)) { Action::Define } else { Action::Analyze };
                Self { needs: vec![on_game(action)], audit: Some(define.audit()), is_of_cluster: false, resumed: None }
            }
            Kind::User(Ok(change)) => Self::of_user(change, &identity.access.principal()),
            Kind::Pipe(Ok(change)) => Self::of_pipe(shared, change, on_game),
            Kind::Ingest(change) => {
                let audit = Some((change.tag().to_ascii_lowercase().replace(' ', "_"), change.audit_detail()));
                Self { needs: vec![on_game(Action::Define)], audit, is_of_cluster: false, resumed: None }
            }
            Kind::Export(export) => {
                let destination = shared.backend.destination(&export.target);
                let read = (identity.is_game || export.is_table).then(|| on_game(Action::Read));
                let action = if export.is_table { "publish" } else { "export" };
                let needs = read.into_iter().chain([Need::Export(destination.clone())]).collect();
                Self { needs, audit: Some((action.to_owned(), destination)), is_of_cluster: false, resumed: None }
            }
        }
    }

    fn of_user(change: &UserChange, principal: &Principal) -> Self {
        let (action, need) = match (change, principal) {
            (UserChange::Alter(name, _), Principal::User { name: own, .. }) if **name == **own => {
                ("alter_user", Need::Login)
            }
            (UserChange::Alter(..), _) => ("alter_user", Need::Operate),
            (UserChange::Create(..) | UserChange::CreateOperator(..), _) => ("create_user", Need::Operate),
            (UserChange::Drop { .. }, _) => ("drop_user", Need::Operate),
            (UserChange::Grant(..), _) => ("grant", Need::Operate),
            (UserChange::Revoke(..), _) => ("revoke", Need::Operate),
        };
        Self {
            needs: vec![need],
            audit: Some((action.to_owned(), change.to_string())),
            is_of_cluster: true,
            resumed: None,
        }
    }

    fn of_pipe(shared: &Shared, change: &PipeChange, on_game: impl Fn(Action) -> Need) -> Self {
        let manage = |kind: &PipeKind| match kind {
            PipeKind::Sink | PipeKind::Alert | PipeKind::Schedule => on_game(Action::Analyze),
            PipeKind::Source | PipeKind::Any => on_game(Action::Define),
        };
        let webhook = |url: &str| Need::Export(galoo_pipes::shown_url(url));
        let (own, other) = match &change.action {
            pipes::Action::CreateTopic(_) | pipes::Action::AlterTopic(_) | pipes::Action::DropTopic => {
                (Need::Topic(change.name.clone(), Action::Define), None)
            }
            pipes::Action::SetPaused(kind, _) | pipes::Action::Alter(kind, _) | pipes::Action::Drop(kind) => {
                (manage(kind), None)
            }
            pipes::Action::TrackFamily(_) => (on_game(Action::Define), None),
            pipes::Action::Create(kind, definition) => {
                let other = match &**definition {
                    Definition::Source(source) => Some(Need::Topic(source.topic.clone(), Action::Read)),
                    Definition::Alert(alert) => alert.webhook.as_ref().map(|hook| webhook(&hook.url)),
                    Definition::Schedule(schedule) => schedule.webhook.as_ref().map(|hook| webhook(&hook.url)),
                    Definition::Sink(sink) => sink.destination.as_ref().map(|destination| match destination {
                        Destination::Topic(topic) => Need::Topic(topic.clone(), Action::Append),
                        Destination::Webhook(hook) => webhook(&hook.url),
                        Destination::Files(files) => Need::Export(shared.backend.destination(&files.location)),
                    }),
                };
                (manage(kind), other)
            }
        };
        let detail = match (&other, &change.action) {
            (Some(Need::Topic(topic, _)), _) => format!("{change} with topic {topic}"),
            (Some(Need::Export(destination)), pipes::Action::Create(_, definition)) => {
                let destination = galoo_pipes::audited_url(definition).unwrap_or_else(|| destination.clone());
                format!("{change} to {destination}")
            }
            (_, pipes::Action::SetPaused(_, true)) => format!("{change} PAUSE"),
            (_, pipes::Action::SetPaused(_, false)) => format!("{change} RESUME"),
            (_, pipes::Action::Alter(..)) => format!("{change} SET"),
            _ => change.to_string(),
        };
        let restarts = matches!(change.action, pipes::Action::SetPaused(_, false) | pipes::Action::Alter(..));
        let resumed = restarts.then(|| change.name.clone());
        let action = change.tag().to_ascii_lowercase().replace(' ', "_");
        let is_of_cluster = matches!(own, Need::Topic(..));
        Self { needs: [own].into_iter().chain(other).collect(), audit: Some((action, detail)), is_of_cluster, resumed }
    }

    fn begin_audit(&self, identity: &Identity) -> Option<PendingAudit> {
        let game = if identity.is_game && !self.is_of_cluster { identity.database.as_str() } else { "" };
        self.audit.as_ref().map(|(action, detail)| identity.access.audit(action, game, detail))
    }

    /// Checks the permissions, and audits a denial.
    async fn check(&self, identity: &Identity) -> Result<(), SqlError> {
        let checked = async {
            for need in &self.needs {
                identity.access.require(need.permission()).await?;
            }
            match &self.resumed {
                Some(pipe) => identity.access.require_resume(&identity.database, pipe).await,
                None => Ok(()),
            }
        };
        if let Err(error) = checked.await {
            if let Some(audit) = self.begin_audit(identity).filter(|_| error.code == DENIED) {
                audit.finish(Some(error.clone())).await;
            }
            return Err(error);
        }
        Ok(())
    }
}

impl Access {
    /// Authorizes the execution of a statement, and counts it against the rate limits.
    ///
    /// A rollback is always admitted. A commit is not counted, so that no limit discards an admitted transaction.
    pub async fn admit(shared: &Shared, identity: &Identity, kind: &Kind) -> Result<(), SqlError> {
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
        Requirements::of(shared, identity, kind).check(identity).await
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
    let kind = &statement.kind;
    let requirements = Requirements::of(shared, identity, kind);
    requirements.check(identity).await?;

    let _changing = if matches!(kind, Kind::User(_)) { Some(identity.access.0.changing.lock().await) } else { None };
    let audit = requirements.begin_audit(identity);
    let result = execute(shared, identity, settings, kind).await;
    if let Some(audit) = audit {
        audit.finish(result.as_ref().err().cloned()).await;
    }
    result.map_err(|error| statement.redact(error))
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
