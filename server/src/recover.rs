//! `galoo recover`: rebuilds a cluster from a surviving minority, after showing what may be lost.

use std::{
    io::{self, IsTerminal},
    path::PathBuf,
};

use clap::Args;
use galoo_cli::{Failure, output};
use galoo_node::recovery::{Recovery, Report, ShardReport};
use serde_json::{Value, json};

#[derive(Args)]
pub(super) struct RecoverArgs {
    /// Data directories of the surviving nodes, which must be stopped; they are not modified
    #[arg(required = true, value_name = "DATA_DIR")]
    survivors: Vec<PathBuf>,
    /// New or empty directory for the first node of the recovered cluster
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Only print what may be lost
    #[arg(long)]
    dry_run: bool,
    /// Accept the losses without a prompt; the value is the old cluster's id
    #[arg(long, value_name = "CLUSTER_ID", conflicts_with = "dry_run")]
    confirm: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

fn names(ids: &[impl ToString]) -> Vec<String> {
    ids.iter().map(ToString::to_string).collect()
}

fn loss(shard: &ShardReport) -> String {
    match shard.source {
        None => "ALL PLAYERS: no replica survives".to_owned(),
        Some((_, _, hlc)) if hlc.0 == 0 => "any write".to_owned(),
        Some((_, _, hlc)) => format!("writes after {}", output::time_text(hlc.millis().cast_signed())),
    }
}

fn print(report: &Report) -> Result<(), Failure> {
    let (survivors, lost) = (names(&report.survivors).join(" "), names(&report.lost_nodes).join(" "));
    output::line(format_args!("cluster {}\nsurviving nodes: {survivors}\nlost nodes: {lost}", report.cluster_id))?;
    let row = |shard: &ShardReport| {
        let (id, node) =
            shard.source.map_or_else(|| ("-".into(), "-".into()), |(id, node, _)| (id.to_string(), node.to_string()));
        vec![shard.game.clone(), id, shard.range.to_string(), node, loss(shard)]
    };
    output::table(&["game", "shard", "tokens", "from", "may be lost"], report.shards.iter().map(row))?;
    if !report.unknown_shards.is_empty() {
        let shards = names(&report.unknown_shards).join(" ");
        output::line(format_args!("lost, because the survivors do not know their game: {shards}"))?;
    }
    for (game, players) in &report.torn_transactions {
        output::line(format_args!(
            "a transaction in game {game} is only partly applied; check the players {players:?}"
        ))?;
    }
    output::line("Recent changes to games, definitions, users and keys, and recent erasures, may also be lost.")
}

fn to_json(report: &Report, new_cluster_id: Option<&str>) -> Value {
    let shard = |shard: &ShardReport| {
        json!({
            "game": shard.game,
            "start": format!("{:016x}", shard.range.start),
            "end": format!("{:016x}", shard.range.end),
            "lost": shard.source.is_none(),
            "shard": shard.source.map(|(id, _, _)| id.to_string()),
            "node": shard.source.map(|(_, node, _)| node.to_string()),
            "last_write_ms": shard.source.map(|(_, _, hlc)| hlc.millis()),
        })
    };
    let torn = report.torn_transactions.iter().map(|(game, players)| json!({"game": game, "players": players}));
    json!({
        "cluster_id": report.cluster_id,
        "survivors": names(&report.survivors),
        "lost_nodes": names(&report.lost_nodes),
        "shards": report.shards.iter().map(shard).collect::<Vec<_>>(),
        "unknown_shards": names(&report.unknown_shards),
        "torn_transactions": torn.collect::<Vec<_>>(),
        "new_cluster_id": new_cluster_id,
    })
}

/// Fails unless the operator has given or types the old cluster's id.
fn confirm(given: Option<String>, cluster_id: &str) -> Result<(), Failure> {
    let mut confirmation = given.unwrap_or_default();
    if confirmation.is_empty() && io::stdin().is_terminal() {
        output::stderr_line("The lost nodes must never be started again. To accept these losses, type the cluster id:");
        io::stdin().read_line(&mut confirmation).map_err(anyhow::Error::from)?;
    }
    if confirmation.trim() == cluster_id {
        return Ok(());
    }
    Err(Failure::Refused(format!("nothing was recovered; to accept these losses, pass --confirm {cluster_id}")))
}

pub(super) fn run(args: RecoverArgs) -> Result<(), Failure> {
    let recovery =
        Recovery::prepare(&args.survivors, &args.out).map_err(|error| Failure::Refused(format!("{error:#}")))?;
    let report = recovery.report().clone();
    if !args.json {
        print(&report)?;
    }
    let confirmed = if args.dry_run { Ok(false) } else { confirm(args.confirm, &report.cluster_id).map(|()| true) };
    let new_cluster_id = if matches!(confirmed, Ok(true)) { Some(recovery.finish()?) } else { None };
    if args.json {
        output::line(to_json(&report, new_cluster_id.as_deref()))?;
    } else if let Some(id) = new_cluster_id {
        output::line(format_args!(
            "recovered as cluster {id}; start a node with --data-dir {}, then start empty nodes with --join",
            args.out.display()
        ))?;
    }
    confirmed.map(drop)
}
