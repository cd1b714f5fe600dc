//! Prints the results of `galoo backup`, as text or JSON.

use galoo_proto::{
    backup::{BackupState, BackupStatus, BackupSummary, CoordinatorReport, Job, JobResult, ListBackupsResponse},
    duration::duration_text,
};
use indicatif::HumanBytes;
use serde_json::{Value, json};

use crate::{Failure, escape, output};

fn time(unix_ms: u64) -> String {
    output::time_text(unix_ms.try_into().unwrap_or(i64::MAX))
}

fn unless_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

pub(super) fn job(operation: &str, job: &Job, as_json: bool) -> Result<(), Failure> {
    if as_json {
        return output::line(json!({"id": job.id, "location": job.location}));
    }
    output::line(escape::terminal(&format!("{operation} backup {} to {}", job.id, job.location)))
}

pub(super) fn completed(job: &Job, backup: &BackupSummary, as_json: bool) -> Result<(), Failure> {
    let BackupSummary { id, time_ms, bytes, bytes_new, .. } = *backup;
    let omitted = &backup.omitted_games;
    if as_json {
        let location = &job.location;
        return output::line(json!({
            "id": id, "location": location, "time_ms": time_ms, "bytes": bytes, "bytes_new": bytes_new,
            "omitted_games": omitted,
        }));
    }
    let (bytes, new) = (HumanBytes(bytes), HumanBytes(bytes_new));
    output::line(format_args!("backup {id} shows {} UTC: {bytes}, of which {new} are new", time(time_ms)))
}

/// Describes the progress of the running backup.
pub(super) fn progress(job: &Job, report: &CoordinatorReport) -> String {
    if report.job != job.id {
        return "starting".to_owned();
    }
    let (read, uploaded) = (HumanBytes(report.bytes_read), HumanBytes(report.bytes_uploaded));
    let retry = unless_empty(&report.job_error).map(|error| format!("; retrying: {error}")).unwrap_or_default();
    format!("{} of {} Raft groups, {read} read, {uploaded} uploaded{retry}", report.groups_done, report.groups)
}

pub(super) fn list(list: &ListBackupsResponse, as_json: bool) -> Result<(), Failure> {
    if as_json {
        let backup = |backup: &BackupSummary| {
            json!({
                "id": backup.id,
                "time_ms": backup.time_ms,
                "restorable_until_ms": backup.restorable_until_ms,
                "games": backup.games,
                "omitted_games": backup.omitted_games,
                "bytes": backup.bytes,
                "bytes_new": backup.bytes_new,
            })
        };
        let backups: Vec<_> = list.backups.iter().map(backup).collect();
        return output::line(json!({"cluster_id": list.cluster_id, "backups": backups, "problems": list.problems}));
    }
    let row = |backup: &BackupSummary| {
        let until = Some(backup.restorable_until_ms).filter(|until_ms| *until_ms > backup.time_ms);
        vec![
            backup.id.to_string(),
            time(backup.time_ms),
            until.map_or_else(|| "-".to_owned(), time),
            HumanBytes(backup.bytes).to_string(),
            HumanBytes(backup.bytes_new).to_string(),
            backup
                .games
                .iter()
                .cloned()
                .chain(backup.omitted_games.iter().map(|game| format!("{game} (omitted)")))
                .collect::<Vec<_>>()
                .join(", "),
        ]
    };
    output::table(&["backup", "time (UTC)", "restorable until", "size", "new", "games"], list.backups.iter().map(row))?;
    list.problems.iter().for_each(|problem| output::stderr_line(format_args!("warning: {problem}")));
    Ok(())
}

fn result_json(result: &JobResult) -> Value {
    let job = result.job.clone().unwrap_or_default();
    json!({
        "id": job.id,
        "location": job.location,
        "ended_ms": result.ended_ms,
        "time_ms": result.backup.as_ref().map(|backup| backup.time_ms),
        "error": unless_empty(&result.error),
    })
}

fn status_json(state: &BackupState, report: &CoordinatorReport) -> Value {
    let running = |job: &Job| {
        let report = if report.job == job.id { report.clone() } else { CoordinatorReport::default() };
        json!({
            "id": job.id,
            "location": job.location,
            "groups": report.groups,
            "groups_done": report.groups_done,
            "bytes_read": report.bytes_read,
            "bytes_uploaded": report.bytes_uploaded,
            "error": unless_empty(&report.job_error),
        })
    };
    let repositories = state.repositories.iter().map(|repository| {
        json!({
            "location": repository.location,
            "erasures_pending": state.last_erasure.saturating_sub(repository.erasures_through),
            "erasures_missed": repository.erasures_missed,
        })
    });
    json!({
        "coordinator": (report.node != 0).then_some(report.node),
        "schedule": state.schedule.as_ref().map(|schedule| json!({
            "location": schedule.location,
            "every_ms": schedule.every_ms,
            "keep_ms": schedule.keep_ms,
            "bytes_per_second": schedule.bytes_per_second,
            "archived_ms": (report.archived_ms != 0).then_some(report.archived_ms),
            "archive_error": unless_empty(&report.archive_error),
            "retention_error": unless_empty(&report.retention_error),
        })),
        "running": state.job.as_ref().map(running),
        "results": state.results.iter().map(result_json).collect::<Vec<_>>(),
        "last_success_ms": (state.last_success_ms != 0).then_some(state.last_success_ms),
        "failures": state.failures,
        "repositories": repositories.collect::<Vec<_>>(),
        "erasures_error": unless_empty(&report.erasures_error),
    })
}

pub(super) fn status(status: BackupStatus, as_json: bool) -> Result<(), Failure> {
    let (state, report) = (status.state.unwrap_or_default(), status.report.unwrap_or_default());
    if as_json {
        return output::line(status_json(&state, &report));
    }
    let mut lines = Vec::new();
    let failure = |name, error| unless_empty(error).map(|error| (name, format!("failing: {error}")));
    match &state.schedule {
        None => lines.push(("schedule", "none".to_owned())),
        Some(schedule) => {
            let (every, keep) = (duration_text(schedule.every_ms), duration_text(schedule.keep_ms));
            lines.push(("schedule", format!("every {every} to {}, kept for {keep}", schedule.location)));
            lines.push(match report.archived_ms {
                0 => ("log archive", "starting".to_owned()),
                archived_ms => ("log archive", format!("complete up to {} UTC", time(archived_ms))),
            });
            lines.extend(failure("log archive", &report.archive_error));
            lines.extend(failure("retention", &report.retention_error));
        }
    }
    if let Some(job) = &state.job {
        lines.push(("running", format!("backup {} to {}: {}", job.id, job.location, progress(job, &report))));
    }
    for result in state.results.iter().rev() {
        let Job { id, location, .. } = result.job.clone().unwrap_or_default();
        lines.push(match &result.backup {
            Some(backup) => ("completed", format!("backup {id} to {location}, as of {} UTC", time(backup.time_ms))),
            None => ("failed", format!("backup {id} to {location}: {}", result.error)),
        });
    }
    for repository in &state.repositories {
        let erasures =
            match (state.last_erasure.saturating_sub(repository.erasures_through), repository.erasures_missed) {
                (0, 0) => String::new(),
                (pending, missed) => format!(" (erasures: {pending} pending, {missed} missed)"),
            };
        lines.push(("repository", format!("{}{erasures}", repository.location)));
    }
    lines.extend(failure("erasures", &report.erasures_error));
    lines.iter().try_for_each(|(name, text)| output::line(format_args!("{name:<12} {}", escape::terminal(text))))
}
