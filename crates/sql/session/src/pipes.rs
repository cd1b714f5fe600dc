//! The statements that create, alter and drop topics, sources, sinks and alerts, and the one that tracks a family.
//!
//! Their text can contain a webhook's secret. Activity views therefore show only the verb and the name, and no error
//! quotes a token that could be the secret.
//!
//! | module | responsibility |
//! |---|---|
//! | `filter` | a sink's `WHERE` clause as an event filter |
//! | `schedule` | the checks of a new schedule |

pub(crate) mod filter;
mod schedule;

use std::{
    fmt,
    sync::{Arc, Mutex},
};

use datafusion::{common::tree_node::TreeNodeRecursion, logical_expr::LogicalPlan};
use galoo_pgtypes::sqlstate;
use galoo_proto::pipes::{Alert, PipeKind, TopicSettings, pipe::Definition};
use galoo_query::assumed_types::Purpose;
use galoo_query::limits::Grammar;

use crate::{
    Columns, Shared, SqlError,
    access::Permission,
    backend::is_of_game,
    catalog::PUBLIC,
    parse::{self, options},
    plan,
    session::{Identity, Settings},
};

/// A parsed statement about a topic or a pipe. Its `Display` and `Debug` output omit the definition.
#[derive(Clone, PartialEq)]
pub struct PipeChange {
    pub(crate) name: String,
    /// Whether the statement has `IF EXISTS` or `IF NOT EXISTS`.
    pub(crate) is_conditional: bool,
    pub(crate) action: Action,
}

/// The action of a [`PipeChange`] on the named object.
#[derive(Clone, PartialEq)]
pub(crate) enum Action {
    CreateTopic(TopicSettings),
    AlterTopic(TopicSettings),
    DropTopic,
    /// A sink has only its `filter_text`, because the filter depends on the game's properties.
    Create(PipeKind, Box<Definition>),
    SetPaused(PipeKind, bool),
    /// The options that are valid depend on the stored definition.
    Alter(PipeKind, options::Options),
    Drop(PipeKind),
    /// Sets the retention of a family's changes in milliseconds. 0 stops the tracking. Without a time, it stays.
    TrackFamily(Option<u64>),
}

impl fmt::Display for PipeChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.tag(), self.name)
    }
}

impl fmt::Debug for PipeChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl PipeChange {
    /// Whether the statement deletes the records of a topic, or the position and dead letters of a source or sink.
    pub(crate) fn is_destructive(&self) -> bool {
        matches!(self.action, Action::DropTopic | Action::Drop(PipeKind::Source | PipeKind::Sink))
    }

    /// Returns the command tag.
    pub fn tag(&self) -> String {
        let (verb, noun) = match &self.action {
            Action::CreateTopic(_) => ("CREATE", "topic"),
            Action::AlterTopic(_) => ("ALTER", "topic"),
            Action::DropTopic => ("DROP", "topic"),
            Action::Create(kind, _) => ("CREATE", kind.noun()),
            Action::SetPaused(kind, _) | Action::Alter(kind, _) => ("ALTER", kind.noun()),
            Action::Drop(kind) => ("DROP", kind.noun()),
            Action::TrackFamily(_) => ("ALTER", "family"),
        };
        format!("{verb} {}", noun.to_ascii_uppercase())
    }

    /// Executes the statement and returns its warnings. A topic belongs to the cluster, and a pipe to the session's
    /// game.
    pub(crate) async fn run(&self, shared: &Shared, identity: &Identity) -> Result<Vec<String>, SqlError> {
        let is_of_topic = matches!(self.action, Action::CreateTopic(_) | Action::AlterTopic(_) | Action::DropTopic);
        if !is_of_topic && !identity.is_game {
            let message = format!("{} needs a game, and database {:?} is not one", self.tag(), identity.database);
            return Err(
                SqlError::new(sqlstate::INVALID_CATALOG_NAME, message).with_hint("connect to the game's database")
            );
        }
        if let Action::Create(_, definition) = &self.action
            && let Definition::Schedule(definition) = &**definition
        {
            return Box::pin(schedule::create(shared, identity, self, definition)).await;
        }
        let mut warnings = Vec::new();
        if let Action::Create(_, definition) = &self.action
            && let Definition::Alert(alert) = &**definition
        {
            warnings = Box::pin(check_alert_query(shared, identity, alert)).await?;
        }
        shared.backend.change_pipe(&identity.database, self).await?;
        Ok(warnings)
    }
}

/// Returns the grammar in which the text of a new alert or schedule is checked.
fn grammar_of_new(shared: &Shared) -> Grammar {
    Grammar::of_new(shared.backend.node().is_none_or(|node| crate::backend::has_zoned_times(node)))
}

/// Plans an alert's query as it will be evaluated: in a new session, without temporary tables or settings. Returns a
/// warning for each of its properties that no event has yet. Also checks the columns that its templates name.
async fn check_alert_query(shared: &Shared, identity: &Identity, alert: &Alert) -> Result<Vec<String>, SqlError> {
    let not_a_query = || SqlError::new(sqlstate::SYNTAX_ERROR, "the condition of an alert must be one SELECT query");
    let parsed = parse::select(&alert.query, grammar_of_new(shared), not_a_query)?.of_alert(Purpose::NewQuery);
    let settings = Arc::new(Mutex::new(Settings::default()));
    let planned = plan::plan(shared, identity, &settings, &parsed, false).await?;
    // An alert runs without a client, so nothing would filter the rows of these tables.
    if reads_beyond_game(&planned.plan)? {
        let hint = "only an operator's alert may read pg_catalog or the system tables about the cluster";
        identity.access.require(Permission::Operate).await.map_err(|error| error.with_hint(hint))?;
    }
    if let Some(webhook) = &alert.webhook {
        let columns = Columns::of_query(&planned.plan, &parsed);
        let names: Vec<&str> = columns.fields.iter().map(|field| field.name().as_str()).collect();
        galoo_pipes::check_alert_templates(webhook, &names)
            .map_err(|reason| SqlError::new(sqlstate::INVALID_PARAMETER_VALUE, reason))?;
    }
    Ok(planned.missing_properties())
}

/// Returns whether a plan reads a table whose rows can differ between two readers of the game.
fn reads_beyond_game(plan: &LogicalPlan) -> Result<bool, SqlError> {
    let mut is_beyond = false;
    plan.apply_with_subqueries(|node| {
        if let LogicalPlan::TableScan(scan) = node {
            let table = scan.table_name.table();
            is_beyond |= match scan.table_name.schema() {
                None | Some(PUBLIC) => table.starts_with("pg_"),
                Some(plan::SYSTEM) => !is_of_game(table),
                Some(schema) => !galoo_query::schemas::is_user_schema(schema),
            };
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(is_beyond)
}
