//! The reconciler: sends a shard the [declarations](crate::catalog::declaration) that it has missed, because the node
//! that committed them failed or could not reach it.

use std::time::Duration;

use galoo_storage::view::View;

use crate::{
    NodeError,
    runtime::{
        components,
        driver::{NextVisit, ShardWorker},
    },
};

components!(catalog: Catalog);

impl ShardWorker for Components {
    const NAME: &'static str = "reconciler";
    const ROUND: Duration = Duration::from_millis(500);
    type State = ();

    async fn visit(&self, view: View, (): &mut ()) -> Result<NextVisit, NodeError> {
        for command in self.catalog.missing_declarations(&view).await? {
            self.catalog.propagate_to_shard(view.shard(), command).await?;
        }
        Ok(NextVisit::AfterChange)
    }
}
