//! Reading all events of a game: to compare a rollup with them, or to count properties.

use std::{sync::Arc, time::Duration};

use galoo_storage::{
    segment::Step,
    view::{Asked, View},
};
use tokio::task::spawn_blocking;

use crate::{Node, NodeError};

/// When to ask again while somebody else's is under way.
const SURVEY_WAIT: Duration = Duration::from_secs(1);

impl Node {
    /// Reads all events of a game on a thread of its own, for one caller at a time. Ends soon once the caller is gone.
    pub(crate) async fn survey<T: Send + 'static>(
        &self,
        views: Vec<View>,
        work: impl FnOnce(&[View]) -> galoo_storage::Result<T> + Send + 'static,
    ) -> Result<T, NodeError> {
        let taken = |_| NodeError::Surveying { retry_after: SURVEY_WAIT };
        let one = self.surveying.clone().try_acquire_owned().map_err(taken)?;
        let waits = Arc::new(());
        let waiting = Arc::downgrade(&waits);
        let asked: Asked = Arc::new(move || if waiting.strong_count() > 0 { Step::On } else { Step::Cancel });
        let views: Vec<View> = views.into_iter().map(|view| view.asking(asked.clone())).collect();
        let done = spawn_blocking(move || {
            let _one = one;
            work(&views)
        });
        let done = done.await;
        drop(waits);
        Ok(done.map_err(|_| NodeError::Stopping)??)
    }
}
