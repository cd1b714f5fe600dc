//! Plans the background steps of a change log: the backfill of expiry times, the sweep of expiries, and retention.
//!
//! The leader plans a step on a view, and every replica applies it from the Raft log. A step that was planned on an
//! outdated view does less, but nothing wrong.

use galoo_proto::{
    Hlc, Token,
    command::{MaintainChanges, maintain_changes::Backfill},
    record::ChangeLog,
};

use crate::{
    Result,
    engine::{Direction, Family},
    key,
    view::View,
};

/// The number of cells, and their size, after which a backfill step ends with its current player.
const BACKFILL_ROWS_MAX: usize = 4_096;
const BACKFILL_BYTES_MAX: usize = 4 << 20;
/// Maximum number of changes that one step deletes.
const TRIM_CHANGES_MAX: usize = 4_096;

/// The work that a shard's change log needs.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Plan {
    /// The step that is due.
    pub step: Option<MaintainChanges>,
    /// If no step is due: when the next one is, in Unix milliseconds. `None` if it needs a write first.
    pub next_ms: Option<u64>,
}

/// Returns how long after the end of its retention a change may remain. It lets one step delete many changes.
pub fn trim_slack_ms(retention_ms: u64) -> u64 {
    (retention_ms / 16).min(60_000)
}

/// Plans the next step at the time `now`. Retention deletes nothing unless `may_trim` is set.
pub fn plan(view: &View, now: Hlc, may_trim: bool) -> Result<Plan> {
    let log = view.change_log();
    let mut step = MaintainChanges::default();
    let mut times_ms = Vec::new();

    if let Some(from_token) = log.backfill_token {
        step.backfill = Some(Backfill { from_token, last_token: last_backfill_token(view, Token(from_token))? });
    } else if log.next_expiry_hlc != 0 {
        step.sweep = log.next_expiry_hlc <= now.0;
        times_ms.push(Hlc(log.next_expiry_hlc).millis());
    }

    if may_trim && let Some((_, oldest)) = view.change_entries(log.trimmed_seq, log.last_seq, 1)?.first() {
        // There is one log, so it has the longest retention of any family.
        let retention_ms = view.families()?.values().map(|family| family.changes_retention_ms).max().unwrap_or(0);
        let due_ms = Hlc(oldest.hlc).millis() + retention_ms + trim_slack_ms(retention_ms);
        if due_ms <= now.millis() {
            step.trim_through_seq = last_expired_seq(view, log, now.millis() - retention_ms)?;
        }
        times_ms.push(due_ms);
    }

    let step = Some(step).filter(|step| *step != MaintainChanges::default());
    Ok(Plan { step, next_ms: times_ms.into_iter().min().filter(|_| step.is_none()) })
}

/// Returns the last change of a step that deletes those up to `through_ms`.
fn last_expired_seq(view: &View, log: ChangeLog, through_ms: u64) -> Result<u64> {
    let entries = view.change_entries(log.trimmed_seq, log.last_seq, TRIM_CHANGES_MAX)?;
    let expired = entries.partition_point(|(_, entry)| Hlc(entry.hlc).millis() <= through_ms);
    Ok(entries[..expired].last().map_or(0, |(seq, _)| *seq))
}

/// Returns the last token of a backfill step that starts at `from`. The highest token ends the backfill.
fn last_backfill_token(view: &View, from: Token) -> Result<u64> {
    let range = key::players_from(view.keyspace(), from);
    let mut rows = view.reader().rows(Family::Cells, &range.start..&range.end, Direction::Forward)?;
    let mut count = 0;
    let mut bytes = 0;
    while let Some((key, row)) = rows.next()? {
        count += 1;
        bytes += row.len();
        if count >= BACKFILL_ROWS_MAX || bytes >= BACKFILL_BYTES_MAX {
            let mut after_keyspace = key.get(8..).unwrap_or_default();
            return Ok(key::take_u64(&mut after_keyspace).unwrap_or(u64::MAX));
        }
    }
    Ok(u64::MAX)
}
