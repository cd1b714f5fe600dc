//! The rules for the expiry that a client's mutation names.

use galoo_proto::{
    ClusterVersion,
    meta::GameRecord,
    value::{Invariant, Mutation, mutation::Change},
};

use crate::NodeError;

/// Marks the mutations that give their cell an expiry of its own, or keep one.
///
/// A put replaces the whole cell, so without a named expiry it gets the family's.
pub(super) fn mark_own(mutations: &mut [Mutation], version: ClusterVersion) {
    for mutation in mutations.iter_mut().filter(|_| version >= ClusterVersion::V5) {
        mutation.uses_own_expiry = match mutation.change {
            None | Some(Change::Delete(_) | Change::DeleteFamily(_) | Change::DeleteRow(_)) => false,
            Some(Change::Put(_)) => mutation.ttl_ms.is_some() || mutation.expires_at_ms.is_some(),
            Some(_) => true,
        };
    }
}

/// Fails if a mutation makes a conserved cell expire, which decreases its sum, unless the write `is_sink` of that sum.
pub(super) fn check_conserved(
    game: &GameRecord,
    mutations: &[Mutation],
    is_sink: impl Fn(&Invariant) -> bool,
) -> Result<(), NodeError> {
    let rules = game.invariants.iter().flat_map(|declared| &declared.invariants);
    let expires = |mutation: &&Mutation| mutation.ttl_ms.is_some_and(|ms| ms > 0) || mutation.expires_at_ms.is_some();
    for Mutation { family, qualifier, .. } in mutations.iter().filter(expires) {
        let covers =
            |rule: &Invariant| rule.family == *family && (rule.qualifier.is_empty() || rule.qualifier == *qualifier);
        if let Some(rule) = rules.clone().find(|rule| rule.conserved && covers(rule) && !is_sink(rule)) {
            return Err(NodeError::InvalidRequest(format!(
                "invariant {:?} conserves {family}:{qualifier}, so it can get an expiry only in a write that is marked \
                 as a sink",
                rule.name
            )));
        }
    }
    Ok(())
}
