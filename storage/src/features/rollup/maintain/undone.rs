//! Finds the rollups that may still count an import which release 0.4.0 has undone.
//!
//! That release looked for the deleted events under the wrong token, so it subtracted none of them. A comparison finds
//! the surplus only in buckets that have all their events and keep no forgotten player. The closed sources tell where
//! else it may be.

use galoo_proto::{ClusterVersion, RollupId};

use crate::{Result, rollup::Definition, scrub::keeps_forgotten, view::View};

/// A rollup version that existed when an import may have been undone by release 0.4.0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Suspect {
    /// The version.
    pub id: RollupId,
    /// The rollup's name.
    pub name: String,
    /// Whether a rebuild would repair buckets, and lose nothing.
    pub can_be_rebuilt: bool,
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
        let is_replaced = rollup.is_replaced(rollups.iter());
        let keeps = !is_replaced && keeps_forgotten(view, rollup, &definition);
        // A version goes on serving the buckets whose events had expired when it was replaced.
        let correctable_ms = || super::rebuild::correctable_from(std::slice::from_ref(view), &definition);
        let served_ms =
            undone_from_ms.max(rollup.events_from_ms)..rollup.ends_ms.or_else(correctable_ms).unwrap_or(i64::MIN);
        suspects.push(Suspect {
            id: definition.id,
            name: rollup.name.clone(),
            can_be_rebuilt: !is_replaced && !keeps,
            is_beyond_repair: keeps || !served_ms.is_empty(),
        });
    }
    Ok(suspects)
}
