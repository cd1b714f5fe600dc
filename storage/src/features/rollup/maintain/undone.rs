//! Finds the rollups that may still count an import which release 0.4.0 has undone.
//!
//! That release looked for the deleted events under the wrong token, so it subtracted none of them. A comparison finds
//! the surplus only in buckets that have all their events and keep no forgotten player. The closed sources tell where
//! else it may be.

use galoo_proto::{ClusterVersion, RollupId};

use crate::{Result, rollup::Definition, view::View};

/// A rollup version that existed when an import may have been undone by release 0.4.0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Suspect {
    /// The version.
    pub id: RollupId,
    /// The rollup's name.
    pub name: String,
    /// Whether a newer version has taken over the buckets that have all their events.
    pub is_replaced: bool,
    /// Whether the import may be in buckets that no rebuild repairs.
    pub is_beyond_repair: bool,
}

/// Returns the suspects of a shard.
pub fn suspects(view: &View) -> Result<Vec<Suspect>> {
    let rollups = view.rollups()?;
    let mut old =
        rollups.iter().filter(|rollup| rollup.cluster_version < ClusterVersion::V5.number()).collect::<Vec<_>>();
    old.retain(|rollup| view.deleted().0 > rollup.defined_hlc);
    if old.is_empty() {
        return Ok(Vec::new());
    }
    let Some(undone_from_ms) = view.earliest_undone_ms()? else { return Ok(Vec::new()) };

    let mut suspects = Vec::new();
    for rollup in old {
        let definition = Definition::of_row(rollup)?;
        // A version goes on serving the buckets whose events had expired when it was replaced.
        let correctable_ms = || super::rebuild::correctable_from(std::slice::from_ref(view), &definition);
        let served_ms =
            undone_from_ms.max(rollup.events_from_ms)..rollup.ends_ms.or_else(correctable_ms).unwrap_or(i64::MIN);
        suspects.push(Suspect {
            id: definition.id,
            name: rollup.name.clone(),
            is_replaced: rollup.is_replaced(rollups.iter()),
            is_beyond_repair: !served_ms.is_empty(),
        });
    }
    Ok(suspects)
}
