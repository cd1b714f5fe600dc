//! Runs `CREATE SCHEDULE`.

use std::sync::{Arc, Mutex};

use galoo_pgtypes::sqlstate;
use galoo_proto::pipes::{PipeKind, Schedule, Webhook, pipe::Definition};
use galoo_query::assumed_types::Purpose;

use super::{Action, PipeChange, grammar_of_new};
use crate::{
    Columns, Shared, SqlError,
    access::{Access, DENIED},
    parse::{self, Kind, Parsed},
    plan,
    session::{Identity, Settings},
    write::Writer,
};

/// Checks a new schedule as far as that is possible without running it, makes the client its owner, and creates it.
/// Returns the warnings.
pub(super) async fn create(
    shared: &Shared,
    identity: &Identity,
    change: &PipeChange,
    schedule: &Schedule,
) -> Result<Vec<String>, SqlError> {
    let owner = galoo_pipes::owner_of(&identity.access.principal());
    let owner = owner.ok_or_else(|| SqlError::new(DENIED, "permission denied: a game client cannot own a schedule"))?;
    let now_ms = galoo_node::unix_ms().cast_signed();
    let statements =
        parse::schedule::statements(&schedule.query, grammar_of_new(shared), now_ms, schedule.webhook.is_some())?;
    for statement in &statements {
        Access::admit(identity, &statement.kind).await?;
    }

    // Only the first statement is planned, because a later one may need the effects of those before it.
    let settings = Arc::new(Mutex::new(Settings::default()));
    let session = Writer { shared, identity, settings: &settings };
    let mut warnings = Vec::new();
    match (statements.first().map(|first| &first.kind), &schedule.webhook) {
        (Some(Kind::Query(query)), Some(hook)) => warnings = check_report(session, query, hook).await?,
        (Some(Kind::Write(write)), None) => {
            // This class has the errors about names, types and permissions. Others may depend on today's data.
            let error = session.describe(write).await.err().filter(|error| error.code.starts_with("42"));
            error.map_or(Ok(()), Err)?;
        }
        _ => {}
    }

    let definition = Definition::Schedule(Schedule { owner: Some(owner), ..schedule.clone() });
    let action = Action::Create(PipeKind::Schedule, Box::new(definition));
    let owned = PipeChange { name: change.name.clone(), is_conditional: change.is_conditional, action };
    shared.backend.change_pipe(&identity.database, &owned).await?;
    Ok(warnings)
}

/// Plans a report's query, and checks the columns that its template names. Returns a warning for each of its
/// properties that no event has yet.
async fn check_report(session: Writer<'_>, query: &Parsed, hook: &Webhook) -> Result<Vec<String>, SqlError> {
    let parsed = query.clone().of_alert(Purpose::NewQuery);
    let planned = plan::plan(session.shared, session.identity, session.settings, &parsed, false).await?;
    let columns = Columns::of_query(&planned.plan, &parsed);
    let names: Vec<&str> = columns.fields.iter().map(|field| field.name().as_str()).collect();
    galoo_pipes::check_report_template(hook, &names)
        .map_err(|reason| SqlError::new(sqlstate::INVALID_PARAMETER_VALUE, reason))?;
    Ok(planned.missing_properties())
}
