//! Consistent reads of several Raft groups. Neither of the two protocols depends on a clock.
//!
//! **Check.** A reader opens a view of every group, and *then* asks each leader for its read index. If no group has
//! made anything visible beyond its view ([`is_consistent`]), the views are the visible state at one instant: the moment
//! after the last view was opened. This costs the writers nothing, but rarely passes under a steady write load.
//!
//! **Marks.**
//!
//! ```text
//! reader ── Mark ────> leaders            return the end of their log, and hold later entries invisible
//!        ── capture ─> one replica each   will take a snapshot when it has applied exactly the mark
//!        ── Release ─> leaders            end the hold, and confirm that it and their leadership have lasted
//! ```
//!
//! All holds overlap at the moment after the last mark. An entry up to a mark was proposed before that moment, and an
//! entry after a mark became visible only after it. So no write that the views lack precedes one that they contain.
//! Leaders keep proposing, replicating and syncing meanwhile ([`galoo_consensus::raft_loop::RaftLoop::mark`]), and
//! slow leaders are marked first, so that the others need not wait for them ([`Latencies`]).
//!
//! An attempt fails if a hold expires, a leader changes, or a replica is already past its mark. A later leader can
//! replace a marked entry that was not committed yet, so a capture counts only in the mark's term ([`is_in_term`]).
//!
//! **Transactions.** At any instant, some may be committed in their home shard and still locked in another. The reader
//! overlays their state on its views. Their events have no sequence numbers yet, so a reader of events that meets such
//! events has the leaders defer further commits until those are resolved ([`PauseScope::Commits`]).

mod latencies;
mod pauses;

use std::collections::BTreeMap;

use galoo_consensus::{
    GroupId,
    raft_loop::{Mark, Role},
};

pub use self::{
    latencies::{Latencies, Wave},
    pauses::{PAUSE_MS_MAX, PauseScope, WritePauses},
};

/// Returns whether views at the applied indexes `positions` are one consistent snapshot.
///
/// `read_indexes` must have been requested after all the views were opened.
pub fn is_consistent(positions: &[(GroupId, u64)], read_indexes: &BTreeMap<GroupId, u64>) -> bool {
    positions.iter().all(|(group, applied)| read_indexes.get(group).is_some_and(|committed| applied >= committed))
}

/// Returns whether views at `positions` are consistent without a check, because they are all at one point of one log.
pub fn is_single_position(positions: &[(GroupId, u64)]) -> bool {
    positions.windows(2).all(|pair| pair[0] == pair[1])
}

/// Returns whether a replica that has applied the index of `mark` has applied the entries that the mark stands for.
/// `role` must have been read afterwards.
pub fn is_in_term(mark: Mark, role: Option<Role>) -> bool {
    role.is_some_and(|role| role.term == mark.term)
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: GroupId = GroupId(2);
    const B: GroupId = GroupId(3);

    #[test]
    fn views_are_consistent_only_if_no_group_has_committed_more() {
        let positions = [(A, 5), (B, 9)];
        assert!(is_consistent(&positions, &[(A, 5), (B, 9)].into()));
        assert!(!is_consistent(&positions, &[(A, 6), (B, 9)].into()));
        assert!(!is_consistent(&positions, &[(A, 5)].into()), "one leader did not respond");
        assert!(is_single_position(&[(A, 5), (A, 5)]) && !is_single_position(&positions));
    }
}
