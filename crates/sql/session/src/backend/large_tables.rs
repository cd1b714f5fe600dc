//! Opens the views that scans of large tables read.

use std::sync::Arc;

use datafusion::error::DataFusionError;
use futures::{FutureExt, TryFutureExt};
use galoo_node::{Node, NodeError, blocking};
use galoo_pgtypes::sqlstate;
use galoo_query::large_table::PartViews;
use galoo_storage::view::View;

use super::node::sql_error;
use crate::SqlError;

/// Returns the session extension for the large tables of a game.
pub(super) fn part_views(node: &Arc<Node>, game: &str) -> PartViews {
    let node = node.clone();
    let game = game.to_owned();
    PartViews(Box::new(move |parts| {
        let views = open_views(node.clone(), game.clone(), parts);
        views.map_err(|error| DataFusionError::External(Box::new(error))).boxed()
    }))
}

async fn open_views(node: Arc<Node>, game: String, parts: Vec<u64>) -> Result<Vec<View>, SqlError> {
    let views = node.reads().game_views(&game).await.map_err(|error| sql_error(&error))?;
    // A view may be remote, and then blocks.
    let checked = blocking(move || check_parts(&views, &parts).map(|()| views)).await;
    checked.map_err(|error| sql_error(&error))?
}

/// Fails if a shard lacks a part, because the scan would then omit rows.
fn check_parts(views: &[View], parts: &[u64]) -> Result<(), SqlError> {
    for view in views {
        if !view.has_sealed_parts(parts).map_err(|error| sql_error(&NodeError::from(error)))? {
            let message = format!("shard {} no longer has the rows of this version of a large table", view.shard());
            return Err(SqlError::new(sqlstate::SNAPSHOT_TOO_OLD, message)
                .with_hint("repeat the transaction; if the error remains, drop the table and create it again"));
        }
    }
    Ok(())
}
