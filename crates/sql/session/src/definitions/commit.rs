//! Stores the edits of a transaction and its changed tables in one meta command.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_node::{Node, NodeError};
use galoo_pgtypes::sqlstate;
use galoo_proto::meta::{ChangeRelations, LookupChange, Namespace, ViewChange};

use super::{Definitions, Edit, check_not_metric};
use crate::{SqlError, backend::sql_error, write::CONFLICT};

/// How long a commit applies its edits again while other transactions change the definitions.
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);
/// Maximum random delay before the next attempt, in milliseconds.
const RETRY_DELAY_MS_MAX: u64 = 20;

/// Applies `edits` to the game's newest definitions, and stores the result together with `tables`. Fails with 40001 if
/// another transaction has changed one of the tables, or has made an edit impossible.
pub(crate) async fn commit(node: &Node, game: &str, edits: &[Edit], tables: Vec<LookupChange>) -> Result<(), SqlError> {
    let started = Instant::now();
    let mut committed = newest(node, game).await?;
    loop {
        let edited = committed.clone().edited(edits)?;
        let is_removed = |name: &String| tables.iter().any(|change| change.name == *name && change.table.is_none());
        let lacks = |name: &String| is_removed(name) && edited.view(name).is_none();
        edited.views.iter().filter(|view| view.reads.iter().any(lacks)).try_for_each(check_not_metric)?;
        let command = command(game, &committed, &edited, tables.clone());
        if command.tables.is_empty() && command.views.is_empty() && command.namespace.is_none() {
            return Ok(());
        }
        let error = match node.catalog().change_relations(command).await {
            Ok(true) => return Ok(()),
            Ok(false) => SqlError::new(CONFLICT, "could not serialize access due to concurrent update")
                .with_hint("another transaction changed the same table or schema; retry this transaction"),
            Err(NodeError::InvalidRequest(message)) => SqlError::new(sqlstate::INVALID_TABLE_DEFINITION, message),
            Err(NodeError::InvalidState(message)) => {
                return Err(SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message));
            }
            // The command may have been applied, and edits such as a swap must not be applied twice.
            Err(error) => return Err(sql_error(&error)),
        };

        // The rejection is final unless the command was derived from definitions that have changed since.
        tokio::time::sleep(Duration::from_millis(rand::random_range(0..RETRY_DELAY_MS_MAX))).await;
        let current = newest(node, game).await?;
        if current == committed || started.elapsed() > RETRY_TIME_MAX {
            return Err(error);
        }
        committed = current;
    }
}

async fn newest(node: &Node, game: &str) -> Result<Definitions, SqlError> {
    node.catalog().sync_catalog().await.map_err(|error| sql_error(&error))?;
    Ok(Definitions::of(node, game))
}

/// Returns the command that turns the definitions `before` into `after`.
fn command(game: &str, before: &Definitions, after: &Definitions, tables: Vec<LookupChange>) -> ChangeRelations {
    let created = after.views.iter().filter(|view| before.view(&view.name).is_none());
    let names = before.views.iter().chain(created).map(|view| view.name.as_str());
    let views = names.filter(|name| before.view(name) != after.view(name)).map(|name| ViewChange {
        name: name.to_owned(),
        expected: before.view(name).cloned(),
        view: after.view(name).cloned(),
    });
    // Revision 0 stands for a game without a namespace.
    let namespace = (before.namespace != after.namespace)
        .then(|| Namespace { revision: rand::random::<u64>().max(1), ..Arc::unwrap_or_clone(after.namespace.clone()) });
    ChangeRelations {
        game: game.to_owned(),
        tables,
        views: views.collect(),
        expected_revision: before.namespace.revision,
        namespace,
    }
}
