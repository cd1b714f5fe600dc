//! The rules of the SQL statements that are not operations of other protocols too.

use galoo_node::access::Action;
use galoo_proto::pipes::Webhook;

use crate::{Need, Rule};

/// `CREATE`, `ALTER` or `DROP` of a table, a schema, a view, a rollup or the game metrics, or a change of a table's
/// rows.
pub fn analysis(game: &str, action: &str, detail: &str) -> Rule {
    Rule::on_game(game, Action::Analyze).named(action.to_owned()).audited(detail)
}

/// A statement about the ingest policy, the quarantine or the tracking of a family.
pub fn definition(game: &str, action: &str, detail: &str) -> Rule {
    Rule::on_game(game, Action::Define).named(action.to_owned()).audited(detail)
}

/// The start of a job, or a statement that pauses, resumes, cancels or drops one.
pub fn job(game: &str, action: &str, detail: &str) -> Rule {
    Rule::on_game(game, Action::Write).named(action.to_owned()).audited(detail)
}

/// `UPDATE` or `DELETE` on `events`, with the number of events once that is known. The entry omits the condition, which
/// may name players.
pub fn correction(game: &str, is_update: bool, events: Option<usize>) -> Rule {
    let detail = events.map(|count| format!("{count} events")).unwrap_or_default();
    Rule::on_game(game, Action::Repair).named(if is_update { "update_events" } else { "delete_events" }).audited(detail)
}

/// A statement about users or grants. `is_own_password` tells whether it only changes its client's password.
pub fn user(action: &'static str, detail: &str, is_own_password: bool) -> Rule {
    Rule::default().and(if is_own_password { Need::Login } else { Need::Operate }).named(action).audited(detail)
}

/// `COPY` to a directory, in a database that is the game `game` or none. `is_table` selects an Iceberg table.
pub fn export(game: Option<&str>, directory: &str, is_table: bool) -> Rule {
    let rule = game.map_or_else(Rule::default, |game| Rule::on_game(game, Action::Read));
    rule.writing_to(directory).named(if is_table { "publish" } else { "export" }).audited("")
}

/// An occurrence of a schedule, whose owner must still be able to create it. Only a denial is audited.
pub fn occurrence(game: &str, name: &str, webhook: Option<&Webhook>) -> Rule {
    let export = webhook.map_or(Need::Login, |webhook| Need::Export(galoo_pipes::shown_url(&webhook.url)));
    Rule::on_game(game, Action::Analyze).and(export).named("run_schedule").audited(name)
}

/// `pg_cancel_backend` of another principal's session.
pub fn cancellation(pid: i32, owner: &str) -> Rule {
    Rule::operator("").named("cancel_query").audited(format!("pid {pid} of {owner}"))
}
