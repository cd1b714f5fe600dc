//! The commands that start, follow and cancel a restore, and that resume retention after it.

use std::{io::IsTerminal, time::Duration};

use clap::{Args, Subcommand};
use galoo_client::{Client, NodeChannel};
use galoo_proto::restore::{
    CancelRestoreRequest, GetRestoreRequest, GetRestoreResponse, RestoreStatus, RestoredGame, ResumeRetentionRequest,
    StartRestoreRequest, restore_client::RestoreClient, restore_status::Phase, start_restore_request::Purpose,
};
use indicatif::{HumanBytes, ProgressBar};
use serde_json::{Value, json};
use tonic::{Code, Response, Status};

use crate::{Connection, Failure, output, time};

/// Interval between requests for the status of a running restore.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of one call. The restore itself runs on the node and has none.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// The subcommands of `galoo backup` that concern restores.
#[derive(Subcommand)]
pub enum RestoreCommand {
    /// Restore one game, or a whole cluster into one without games
    #[command(after_help = "\
Without --backup and --at, restores the newest restorable time, or for a dropped game the moment before its drop.
Example: galoo backup restore --from /mnt/backups --game rpg --as rpg_before --at 2026-03-01T12:00:00Z")]
    Restore(RestoreArgs),
    /// Show the node's latest restore, and the games whose retention is paused
    #[command(after_help = "Example: galoo backup restore-status")]
    RestoreStatus(Connection),
    /// Stop the node's running restore and remove its data
    #[command(after_help = "Example: galoo backup cancel-restore")]
    CancelRestore(Connection),
    /// Let restored games and topics delete expired data again
    #[command(after_help = "Example: galoo backup resume-retention --game rpg")]
    ResumeRetention {
        /// The game [default: all games and topics]
        #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
        game: Option<String>,
        #[command(flatten)]
        connection: Connection,
    },
}

/// The arguments of `galoo backup restore`.
#[derive(Args)]
pub struct RestoreArgs {
    /// The repository: a directory on the node, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "LOCATION")]
    from: String,
    /// Restore the time of this backup, as `galoo backup list` shows it
    #[arg(long, value_name = "ID", conflicts_with = "at", value_parser = clap::value_parser!(u64).range(1..))]
    backup: Option<u64>,
    /// Restore this time: 2026-03-01T12:00:00Z, '2026-03-01 12:00:00.000' (UTC) or Unix milliseconds
    #[arg(long, value_name = "TIME", value_parser = time::exact_ms)]
    at: Option<u64>,
    /// Restore only this game [default: all games, topics, pipes, users and keys]
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    game: Option<String>,
    /// Give the restored game this name
    #[arg(long = "as", value_name = "NAME", requires = "game")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    new_name: Option<String>,
    /// Replicas of each shard: 1, 3 or 5 [default: as in the backup, or fewer while the cluster is too small]
    #[arg(long)]
    replicas: Option<u32>,
    /// Download, verify and replay the backup, but do not change the cluster
    #[arg(long)]
    dry_run: bool,
    /// Restore even if the repository lacks erasures, so that forgotten players may return
    #[arg(long)]
    accept_missed_erasures: bool,
    /// For another cluster's repository: this cluster replaces that one, and its erasures apply to those backups
    #[arg(long, conflicts_with = "copy")]
    successor: bool,
    /// For another cluster's repository: this cluster is a copy, such as staging, and leaves those backups alone
    #[arg(long)]
    copy: bool,
    /// Return at once; follow the restore with `galoo backup restore-status`
    #[arg(long)]
    detach: bool,
    #[command(flatten)]
    connection: Connection,
}

async fn connect(connection: &Connection) -> Result<RestoreClient<NodeChannel>, Failure> {
    Ok(RestoreClient::new(connection.connect().await?.channel()?))
}

async fn call<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Failure> {
    let timed_out = |_| Err(Status::deadline_exceeded("the node did not respond"));
    let response = tokio::time::timeout(CALL_TIMEOUT, call).await.unwrap_or_else(timed_out);
    Ok(response.map_err(galoo_client::Error::from)?.into_inner())
}

/// Returns the games whose retention is paused, or none if the node does not say.
pub(crate) async fn retention_paused(client: &Client) -> Vec<String> {
    let Ok(mut client) = client.channel().map(RestoreClient::new) else { return Vec::new() };
    call(client.get_restore(GetRestoreRequest {})).await.map(|response| response.retention_paused).unwrap_or_default()
}

pub(super) async fn run(command: RestoreCommand) -> Result<(), Failure> {
    match command {
        RestoreCommand::Restore(args) => restore(args).await,
        RestoreCommand::RestoreStatus(connection) => {
            let GetRestoreResponse { restore, retention_paused } =
                call(connect(&connection).await?.get_restore(GetRestoreRequest {})).await?;
            if connection.json {
                let restore = restore.as_ref().map(status_json);
                return output::line(json!({ "restore": restore, "retention_paused": retention_paused }));
            }
            restore.map_or_else(
                || output::line("this node has run no restore since it started"),
                |status| show(&status),
            )?;
            retention_paused.iter().try_for_each(|game| output::line(format_args!("retention is paused for {game}")))
        }
        RestoreCommand::CancelRestore(connection) => {
            let mut client = connect(&connection).await?;
            let status = call(client.cancel_restore(CancelRestoreRequest {})).await?;
            let status = follow(&mut client, status, connection.json).await?;
            if connection.json { output::line(status_json(&status)) } else { show(&status) }
        }
        RestoreCommand::ResumeRetention { game, connection } => {
            let request = ResumeRetentionRequest { game: game.unwrap_or_default() };
            let games = call(connect(&connection).await?.resume_retention(request)).await?.games;
            match (connection.json, games.is_empty()) {
                (true, _) => output::line(json!({ "resumed": games })),
                (false, true) => output::line("retention was not paused"),
                (false, false) => output::line(format_args!("resumed retention for {}", games.join(", "))),
            }
        }
    }
}

async fn restore(args: RestoreArgs) -> Result<(), Failure> {
    let purpose = match (args.successor, args.copy) {
        (true, _) => Purpose::Successor,
        (_, true) => Purpose::Copy,
        _ => Purpose::Unspecified,
    };
    let request = StartRestoreRequest {
        location: args.from,
        backup: args.backup.unwrap_or_default(),
        at_ms: args.at,
        game: args.game.unwrap_or_default(),
        new_name: args.new_name.unwrap_or_default(),
        replicas: args.replicas.unwrap_or(0),
        dry_run: args.dry_run,
        accept_missed_erasures: args.accept_missed_erasures,
        purpose: purpose.into(),
    };
    let (mut client, json) = (connect(&args.connection).await?, args.connection.json);
    let mut status = call(client.start_restore(request)).await?;
    if !args.detach {
        status = follow(&mut client, status, json).await?;
    }
    if status.phase() == Phase::Failed {
        return Err(galoo_client::Error::from(Status::new(Code::from(status.error_code), status.error)).into());
    }
    if json {
        return output::line(status_json(&status));
    }
    show(&status)?;
    if status.phase() == Phase::Done && !status.dry_run {
        output::line("retention is paused; check the data, then run `galoo backup resume-retention`")?;
    }
    Ok(())
}

/// Waits until a restore ends, and shows its progress on a terminal.
async fn follow(
    client: &mut RestoreClient<NodeChannel>,
    mut status: RestoreStatus,
    json: bool,
) -> Result<RestoreStatus, Failure> {
    let is_shown = !json && std::io::stderr().is_terminal();
    let bar = if is_shown { ProgressBar::new_spinner() } else { ProgressBar::hidden() };
    let lost = |cause: &str| {
        Failure::Unreachable(format!(
            "cannot follow the restore: {cause}; check `galoo backup restore-status` and `galoo game list`, and repeat \
             the command if the node has restarted"
        ))
    };
    while !matches!(status.phase(), Phase::Done | Phase::Failed) {
        bar.set_message(progress_text(&status));
        tokio::time::sleep(POLL_INTERVAL).await;
        let latest =
            call(client.get_restore(GetRestoreRequest {})).await.map_err(|failure| lost(&failure.to_string()))?;
        status =
            latest.restore.filter(|latest| latest.id == status.id).ok_or_else(|| lost("the node no longer has it"))?;
    }
    bar.finish_and_clear();
    Ok(status)
}

fn phase_name(status: &RestoreStatus) -> String {
    status.phase().as_str_name().trim_start_matches("PHASE_").to_lowercase()
}

fn progress_text(status: &RestoreStatus) -> String {
    let (done, total, read) = (status.groups_done, status.groups_total, HumanBytes(status.bytes_read));
    format!("{}: {done} of {total} groups, {read} read", phase_name(status))
}

fn show(status: &RestoreStatus) -> Result<(), Failure> {
    let (time, seconds) = (output::time_text(status.at_ms.cast_signed()), status.elapsed_ms as f64 / 1e3);
    let summary =
        format!("{time} UTC from backup {} ({}, {seconds:.1} s)", status.backup, HumanBytes(status.bytes_read));
    match status.phase() {
        Phase::Done if status.dry_run => output::line(format_args!("dry run: can restore {summary}"))?,
        Phase::Done => output::line(format_args!("restored {summary}"))?,
        Phase::Failed => return output::line(format_args!("failed: {}", crate::escape::terminal(&status.error))),
        _ => return output::line(progress_text(status)),
    }
    let row = |game: &RestoredGame| {
        let counts = [game.shards.into(), game.replicas.into(), game.events, game.erasures];
        std::iter::once(game.name.clone()).chain(counts.map(|count: u64| count.to_string())).collect()
    };
    output::table(&["game", "shards", "replicas", "events", "later erasures"], status.games.iter().map(row))?;
    status.notes.iter().try_for_each(|note| output::line(format_args!("note: {}", crate::escape::terminal(note))))
}

fn status_json(status: &RestoreStatus) -> Value {
    let game = |game: &RestoredGame| {
        let RestoredGame { name, shards, replicas, events, erasures } = game;
        json!({ "name": name, "shards": shards, "replicas": replicas, "events": events, "erasures": erasures })
    };
    json!({
        "id": status.id, "phase": phase_name(status), "dry_run": status.dry_run,
        "groups_done": status.groups_done, "groups_total": status.groups_total, "bytes_read": status.bytes_read,
        "backup": status.backup, "at_ms": status.at_ms, "games": status.games.iter().map(game).collect::<Vec<_>>(),
        "notes": status.notes, "error": Some(&status.error).filter(|error| !error.is_empty()),
        "started_ms": status.started_ms, "elapsed_ms": status.elapsed_ms,
    })
}
