//! Rebuilds the rollups whose properties have changed type ([`galoo_storage::rollup::definition::drift`]).

use std::{cell::OnceCell, collections::HashMap, sync::Arc};

use galoo_proto::rollup::Rollup;
use galoo_storage::{
    rollup::{
        Definition,
        definition::{drift::Drift, retype, versions::RollupVersions},
    },
    view::{Catalog as PropertyCatalog, View},
};
use tracing::warn;

use crate::{Catalog, NodeError, blocking};

/// Returns the versions that serve reads of a rollup with the current property types, and their drift.
pub(crate) fn with_current_types(
    views: &[View],
    rollup: RollupVersions,
) -> galoo_storage::Result<(RollupVersions, Drift)> {
    Drift::of(views, rollup, || PropertyCatalog::of(views).map(Arc::new))
}

/// Describes each rollup that is affected by a change of a property's type, by rollup name.
pub fn type_changes(views: &[View]) -> galoo_storage::Result<HashMap<String, String>> {
    let cached_catalog = OnceCell::<Arc<PropertyCatalog>>::new();
    let mut changes = HashMap::new();
    for rollup in RollupVersions::all(views)? {
        let catalog = || match cached_catalog.get() {
            Some(catalog) => Ok(Arc::clone(catalog)),
            None => PropertyCatalog::of(views).map(|catalog| cached_catalog.get_or_init(|| Arc::new(catalog)).clone()),
        };
        let (rollup, drift) = Drift::of(views, rollup, catalog)?;
        changes.extend(drift.status(&rollup).map(|status| (rollup.newest.name.clone(), status)));
    }
    Ok(changes)
}

impl Catalog {
    /// Replaces the outdated rollups of a game with versions that have the current property types. Returns false if one
    /// of them must wait until an earlier replacement is backfilled.
    pub(crate) async fn retype_rollups(self: &Arc<Self>, game: &str) -> Result<bool, NodeError> {
        // Read the definitions before the catalog. If another node replaces one in between, the meta group refuses this
        // replacement, so an older catalog never overrides a newer one.
        let (meta, game_id) = self.read_latest_meta(game).await?;
        let rollups: Vec<Rollup> = meta.rollups(game_id).cloned().collect();
        let views = self.reads.game_views(game).await?;
        let definitions: Vec<_> = rollups.iter().filter_map(|rollup| Definition::parse(rollup).ok()).collect();
        let read = move || {
            let names = definitions.iter().flat_map(Definition::properties).map(|(name, _)| name);
            Arc::new(PropertyCatalog::of(&views)?).with_unlisted(&views, names)
        };
        let catalog = blocking(read).await??;
        let mut is_done = true;
        for rollup in &rollups {
            if rollup.is_replaced(rollups.iter()) {
                continue;
            }
            let catalog = retype::catalog_for(rollup, &catalog);
            let changes = Definition::parse(rollup).map(|definition| definition.changes(&catalog)).unwrap_or_default();
            let Some(change) = changes.into_iter().next() else { continue };
            let Some(next) = retype::next_version(rollup, &catalog) else {
                warn!(game, rollup = %rollup.name, %change, "rollup cannot be read; see `galoo rollup list`");
                continue;
            };
            if rollups.iter().any(|earlier| earlier.id == rollup.replaces && earlier.ends_ms.is_none()) {
                is_done = false;
            } else {
                self.create_rollup(game, next).await?;
                warn!(game, rollup = %rollup.name, %change, "rollup rebuild started from the retained events");
            }
        }
        Ok(is_done)
    }
}
