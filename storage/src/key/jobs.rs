//! The keys of jobs. [`RowKind`] documents their layout.

use std::ops::Range;

use galoo_proto::{Keyspace, Token};

use super::{RowKind, prefix_range, push_text, with_numbers};

/// The key of a job's record or part, and the prefix of its pending or rejected rows.
pub(crate) fn of_job(keyspace: Keyspace, kind: RowKind, job: u64) -> Vec<u8> {
    with_numbers(keyspace, kind, &[job])
}

fn of_player(keyspace: Keyspace, kind: RowKind, job: u64, player: &str) -> Vec<u8> {
    let mut key = with_numbers(keyspace, kind, &[job, Token::of(player).0]);
    push_text(&mut key, player.as_bytes());
    key
}

/// The key of a pending or rejected row.
pub(crate) fn job_row(keyspace: Keyspace, kind: RowKind, job: u64, player: &str, slot: u64) -> Vec<u8> {
    let mut key = of_player(keyspace, kind, job, player);
    key.extend(slot.to_be_bytes());
    key
}

/// The range of a player's pending or rejected rows.
pub(crate) fn job_rows_of_player(keyspace: Keyspace, kind: RowKind, job: u64, player: &str) -> Range<Vec<u8>> {
    prefix_range(of_player(keyspace, kind, job, player))
}
