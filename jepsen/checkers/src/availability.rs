//! Finds the backups and restores that failed. Only a fault excuses such a failure, and a history has no record of
//! faults, so the caller decides.
//!
//! | Operation | Input | Output |
//! |---|---|---|
//! | `start-backup` | Ignored | The backup's id |
//! | `await-backup` | A backup's id | The reason that it failed, or an empty string |
//! | `scheduled-backup` | Ignored | The same, of a backup that ran within the operation |
//! | `restore` | Ignored | Ignored; the operation fails if the cluster refused it or gave it up |

use std::ops::Range;

use serde_json::Value;

use crate::{Anomaly, history::Operation};

/// A failure that is an anomaly unless there was a fault.
#[derive(Debug)]
pub struct Refusal {
    /// The time in which a fault can have caused the failure.
    pub period_ns: Range<u64>,
    /// The anomaly to report.
    pub anomaly: Anomaly,
}

impl Refusal {
    /// Returns whether one of the periods of `faults` can have caused the failure.
    pub fn is_excused(&self, mut faults: impl Iterator<Item = Range<u64>>) -> bool {
        faults.any(|fault| fault.start <= self.period_ns.end && self.period_ns.start <= fault.end)
    }
}

/// Returns the failed backups and restores of a history.
pub fn of_backups(history: &[Operation]) -> Vec<Refusal> {
    let refusal = |(at, call): (usize, &Operation)| {
        let error = call.output().and_then(Value::as_str).filter(|error| !error.is_empty());
        let (kind, message, began_ns) = match call.f.as_str() {
            "scheduled-backup" => ("failed-backup", format!("a scheduled backup failed: {}", error?), call.began_ns),
            "await-backup" => {
                let message = format!("backup {} failed: {}", call.input, error?);
                let start =
                    history.iter().find(|start| start.f == "start-backup" && start.output() == Some(&call.input));
                ("failed-backup", message, start.map_or(0, |start| start.began_ns))
            }
            // Any earlier fault can have left a gap in the log archive.
            "restore" if call.failed() => ("failed-restore", format!("the restore of backup {} failed", call.input), 0),
            _ => return None,
        };
        Some(Refusal { period_ns: began_ns..call.ended_ns, anomaly: Anomaly::new(kind, message, [at]) })
    };
    history.iter().enumerate().filter_map(refusal).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{findings::testing::*, history::Outcome};

    #[test]
    fn only_a_fault_during_a_backup_excuses_its_failure() {
        let history = [
            during(ok("start-backup", json!(null), json!(6)), 2, 1),
            during(ok("await-backup", json!(6), json!("")), 4, 1),
            during(ok("start-backup", json!(null), json!(7)), 10, 1),
            during(ok("await-backup", json!(7), json!("no space")), 20, 5),
        ];
        let [refusal] = &of_backups(&history)[..] else { panic!("one backup failed") };
        assert_eq!(refusal.anomaly.message, "backup 7 failed: no space");
        let Range { start, end } = refusal.period_ns;
        assert_eq!((start, end), (history[2].began_ns, history[3].ended_ns));
        assert!(!refusal.is_excused([0..start - 1, end + 1..end + 9].into_iter()));
        assert!(refusal.is_excused([0..1, start + 1..start + 2].into_iter()));
    }

    #[test]
    fn failed_restores_and_scheduled_backups_are_found() {
        let restore = |outcome| Operation { outcome, ..ok("restore", json!(7), json!(null)) };
        let history = sequential([
            ok("scheduled-backup", json!(null), json!("")),
            ok("scheduled-backup", json!(null), json!("omitted the game")),
            restore(Outcome::Unknown("timed out".to_owned())),
            restore(Outcome::Fail("a gap".to_owned())),
        ]);
        let kinds: Vec<_> = of_backups(&history).into_iter().map(|refusal| refusal.anomaly.kind).collect();
        assert_eq!(kinds, ["failed-backup", "failed-restore"]);
    }
}
