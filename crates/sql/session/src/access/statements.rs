//! The permissions and the audit entry of each kind of statement, and the execution of the audited kinds.

use std::sync::{Arc, Mutex, PoisonError};

use datafusion::sql::sqlparser::tokenizer::Token;
use futures::{FutureExt, future::BoxFuture};
use galoo_pgtypes::sqlstate;
use galoo_proto::pipes::{PipeKind, pipe::Definition, sink::Destination};
use galoo_query::entity_kinds;

use super::{Access, Action, DENIED, Need, PendingAudit, Principal, without_quoted_secret};
use crate::{
    Shared, SqlError,
    backend::sql_error,
    copy::export,
    pipes::{self, PipeChange},
    session::{Identity, Settings},
    statement::{self, Keywords, Kind, UserChange},
};

/// Maximum number of words before the body of a DDL statement that its audit entry records.
const HEADER_WORDS_MAX: usize = 16;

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
    fn of(shared: &Shared, identity: &Identity, kind: &Kind, text: &str) -> Self {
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
            Kind::Query
            | Kind::Prepare(_)
            | Kind::Execute(_)
            | Kind::Declare(_)
            | Kind::Write(_)
            | Kind::Commit { .. } => Self::default(),
            // The permissions of an open cursor are in use, so they are checked before every statement.
            Kind::Fetch(_) | Kind::Move(_) => Self::default(),
            Kind::Define(_) => {
                let audit = analysis_definition(text);
                let action = if audit.is_some() { Action::Analyze } else { Action::Define };
                let audit = audit.or_else(|| entity_kind_definition(text));
                Self { needs: vec![on_game(action)], audit, is_of_cluster: false, resumed: None }
            }
            Kind::User(Ok(change)) => Self::of_user(change, &identity.access.principal()),
            Kind::Pipe(Ok(change)) => Self::of_pipe(shared, change, on_game),
            Kind::Ingest(change) => {
                let audit = Some((change.tag().to_ascii_lowercase().replace(' ', "_"), change.audit_detail()));
                Self { needs: vec![on_game(Action::Define)], audit, is_of_cluster: false, resumed: None }
            }
            Kind::Export(export) => {
                let destination = shared.backend.destination(export.target());
                let read = (identity.is_game || export.is_table()).then(|| on_game(Action::Read));
                let action = if export.is_table() { "publish" } else { "export" };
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

/// Returns the audit action and detail of a statement about a view, a rollup or the game metrics. The detail ends
/// before the statement's query, which may name players.
fn analysis_definition(text: &str) -> Option<(String, String)> {
    let piece = statement::single(text).ok()?;
    let words = Keywords(&piece.tokens);
    let object = (1..=3).map(|at| words.at(at)).find(|word| !["or", "replace", "game"].contains(&word.as_str()))?;
    let object = match object.as_str() {
        "view" | "rollup" => object.as_str(),
        "metrics" => "game_metrics",
        _ => return None,
    };
    let is_in_header = |(at, token): &(usize, &Token)| {
        matches!(token, Token::Word(_) | Token::Comma | Token::Period)
            && !["as", "with", "add", "set", "reset"].contains(&&*words.at(*at))
    };
    let header = piece.tokens.iter().enumerate().take(HEADER_WORDS_MAX).take_while(is_in_header);
    let header: Vec<String> = header.map(|(_, token)| token.to_string()).collect();
    Some((format!("{}_{object}", words.at(0)), header.join(" ")))
}

/// Returns the audit action and detail of a statement about a kind of entity.
fn entity_kind_definition(text: &str) -> Option<(String, String)> {
    Some(match entity_kinds::Statement::parse(text).ok()?? {
        entity_kinds::Statement::Create { kind, .. } => ("declare_entity_kind".to_owned(), kind.name),
        entity_kinds::Statement::Drop { name, .. } => ("drop_entity_kind".to_owned(), name),
    })
}

impl Access {
    /// Authorizes the execution of a statement, and counts it against the rate limits.
    ///
    /// A rollback is always admitted. A commit is not counted, so that no limit discards an admitted transaction.
    pub async fn admit(shared: &Shared, identity: &Identity, kind: &Kind, text: &str) -> Result<(), SqlError> {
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
        Requirements::of(shared, identity, kind, text).check(identity).await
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
    kind: &'a Kind,
    text: &'a str,
) -> BoxFuture<'a, Result<String, SqlError>> {
    run_audited(shared, identity, settings, kind, text).boxed()
}

async fn run_audited(
    shared: &Shared,
    identity: &Identity,
    settings: &Arc<Mutex<Settings>>,
    kind: &Kind,
    text: &str,
) -> Result<String, SqlError> {
    let requirements = Requirements::of(shared, identity, kind, text);
    requirements.check(identity).await?;

    let _changing = if matches!(kind, Kind::User(_)) { Some(identity.access.0.changing.lock().await) } else { None };
    let audit = requirements.begin_audit(identity);
    let result = execute(shared, identity, settings, kind, text).await;
    if let Some(audit) = audit {
        audit.finish(result.as_ref().err().cloned()).await;
    }
    result.map_err(|error| without_quoted_secret(error, text))
}

async fn execute(
    shared: &Shared,
    identity: &Identity,
    settings: &Arc<Mutex<Settings>>,
    kind: &Kind,
    text: &str,
) -> Result<String, SqlError> {
    let warn = |warnings: Vec<String>| settings.lock().unwrap_or_else(PoisonError::into_inner).writes().warn(warnings);
    match kind {
        Kind::Define(refusal) => {
            let zone = settings.lock().unwrap_or_else(PoisonError::into_inner).time_zone();
            galoo_query::rollup::define::zones::check(text, &zone).map_err(crate::backend::define_error)?;
            let defined = shared.backend.define(&identity.database, text).await?.ok_or_else(|| refusal.clone())?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_audit_entry_has_the_name_of_a_definition_but_not_its_query() {
        let entry = |action: &str, detail: &str| Some((action.to_owned(), detail.to_owned()));
        for (sql, expected) in [
            ("CREATE OR REPLACE VIEW v AS SELECT 'ann'", entry("create_view", "CREATE OR REPLACE VIEW v")),
            ("alter rollup r add sum(x)", entry("alter_rollup", "alter rollup r")),
            ("DROP GAME METRICS", entry("drop_game_metrics", "DROP GAME METRICS")),
            ("CREATE SCHEMA view", None),
        ] {
            assert_eq!(analysis_definition(sql), expected, "{sql}");
        }
    }
}
