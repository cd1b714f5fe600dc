//! Faults that replace a node's data or binary. Each is repaired with the steps of the operations guide.

use std::{fs, path::PathBuf};

use anyhow::{Context, Result, ensure};
use tokio::{process::Command, time::sleep};
use walkdir::WalkDir;

use super::{Injection, QUIET};
use crate::chaos::{
    fault::shuffled,
    health::{self, eventually},
    nodes::name,
};

/// The extensions of the files in which bits flip.
const DATA_FILES: [&str; 4] = ["raftlog", "sst", "parquet", "rows"];

impl Injection<'_> {
    pub(super) async fn wipe(&self) -> Result<String> {
        self.nodes.kill(&[self.victim]).await?;
        self.rejoin_empty().await?;
        Ok(format!("wiped {}", name(self.victim)))
    }

    /// Trusts readiness alone, as an orchestrator does that replaces a pool of machines.
    pub(super) async fn rolling_wipe(&mut self) -> Result<String> {
        let nodes = self.nodes;
        for node in shuffled(nodes.members(), &mut self.rng) {
            nodes.kill(&[node]).await?;
            fs::remove_dir_all(&nodes.settings(node).data)?;
            nodes.start(node).await?;
            let all_ready = async || {
                for member in nodes.members() {
                    ensure!(nodes.is_ready(member).await, "{} is not ready", name(member));
                }
                Ok(())
            };
            nodes.while_running(eventually("all nodes to be ready", nodes.recovery, all_ready)).await?;
        }
        self.remove_former_ids().await?;
        Ok("wiped every node in turn".to_owned())
    }

    /// Starts the stopped victim with an empty directory, and removes its former ids from the cluster.
    async fn rejoin_empty(&self) -> Result<()> {
        self.start_empty().await?;
        self.remove_former_ids().await
    }

    /// Starts the stopped victim with an empty directory, and waits until all nodes know its new id.
    pub(super) async fn start_empty(&self) -> Result<()> {
        let Self { nodes, victim, .. } = *self;
        fs::remove_dir_all(&nodes.settings(victim).data)?;
        nodes.start(victim).await?;
        let joined = async || {
            let statuses = health::statuses(nodes).await?;
            let id = statuses[victim].node_id;
            let is_known = statuses.iter().all(|status| status.nodes.iter().any(|node| node.id == id));
            is_known.then_some(()).context("the node has not joined")
        };
        nodes.while_running(eventually("an empty node to join", nodes.recovery, joined)).await
    }

    /// Removes the members that no process runs as.
    pub(super) async fn remove_former_ids(&self) -> Result<()> {
        let nodes = self.nodes;
        let remove = async || {
            let statuses = health::statuses(nodes).await?;
            let is_current = |id| statuses.iter().any(|status| status.node_id == id);
            for former in statuses[self.victim].nodes.iter().filter(|node| !is_current(node.id)) {
                self.command(&format!("node remove n{} --dead --detach", former.id), nodes.recovery).await?;
            }
            Ok(())
        };
        nodes.while_running(eventually("the removal of a replaced node", nodes.recovery, remove)).await
    }

    pub(super) async fn old_copy(&self) -> Result<String> {
        let Self { nodes, victim, .. } = *self;
        let (data, copy) = (&nodes.settings(victim).data, nodes.file(victim, "copy"));
        let id = nodes.status(victim).await?.node_id;
        nodes.kill(&[victim]).await?;
        ensure!(Command::new("cp").arg("-a").args([data, &copy]).status().await?.success(), "cp failed");
        nodes.start(victim).await?;
        health::wait_until_healthy(nodes).await?;
        sleep(QUIET).await;
        nodes.kill(&[victim]).await?;
        fs::remove_dir_all(data)?;
        fs::rename(copy, data)?;
        nodes.start(victim).await?;
        let rejoined = async || (nodes.status(victim).await?.node_id > id).then_some(()).context("it has no new id");
        nodes.while_running(eventually("a restored node to rejoin", nodes.recovery, rejoined)).await?;
        // The node has replaced its own process, which can tear the disk journal. A start begins a new journal.
        nodes.kill(&[victim]).await?;
        nodes.start(victim).await?;
        Ok(format!("restored {} from an old copy", name(victim)))
    }

    pub(super) async fn bit_flip(&mut self) -> Result<String> {
        let Self { nodes, victim, hold, .. } = *self;
        let data = &nodes.settings(victim).data;
        nodes.kill(&[victim]).await?;
        let file = self.choose_data_file()?;
        let mut bytes = fs::read(&file)?;
        // A log file ends with preallocated zeros.
        let last = bytes.iter().rposition(|byte| *byte != 0).unwrap_or_default();
        let offset = self.rng.next_below(last as u64 + 1) as usize;
        bytes[offset] ^= 1 << self.rng.next_below(8);
        fs::write(&file, bytes)?;
        nodes.start(victim).await?;
        sleep(hold).await;

        // Corruption that stayed would add up to a majority of bad replicas over several rounds.
        let had_exited = nodes.kill_failing(victim).await;
        let is_clean = nodes.galoo.output(&["debug", "check", &data.to_string_lossy()]).await?.status.success();
        let response = if is_clean && !had_exited {
            nodes.start(victim).await?;
            "needed no operator"
        } else {
            self.rejoin_empty().await?;
            if had_exited { "exited and was wiped" } else { "failed its check and was wiped" }
        };
        let file = file.strip_prefix(data)?.display();
        Ok(format!("flipped a bit at byte {offset} of {file} on {}, which {response}", name(victim)))
    }

    /// Returns a random non-empty file of the victim, with equal chances for each type that it has.
    fn choose_data_file(&mut self) -> Result<PathBuf> {
        let entries = WalkDir::new(&self.nodes.settings(self.victim).data).sort_by_file_name().into_iter().flatten();
        let files = entries.filter(|entry| entry.metadata().is_ok_and(|metadata| metadata.len() > 0));
        let types = shuffled(DATA_FILES.to_vec(), &mut self.rng);
        let files = shuffled(files.map(walkdir::DirEntry::into_path).collect(), &mut self.rng);
        let of_type = |extension: &str| files.iter().find(|file| file.extension() == Some(extension.as_ref()));
        types.into_iter().find_map(of_type).cloned().context("the node has no data file")
    }

    pub(super) async fn membership(&self) -> Result<String> {
        let Self { nodes, victim, .. } = *self;
        let id = nodes.status(victim).await?.node_id;
        self.command(&format!("node drain n{id}"), nodes.recovery).await?;
        self.command(&format!("node remove n{id}"), nodes.recovery).await?;
        nodes.kill(&[victim]).await?;
        self.rejoin_empty().await?;
        Ok(format!("drained and removed {}, and added it as a new node", name(victim)))
    }

    pub(super) async fn upgrade(&mut self) -> Result<String> {
        let Self { nodes, victim, .. } = *self;
        let rollback = [(victim, None), (victim, nodes.settings(victim).binary.clone())];
        let upgrade = shuffled(nodes.members(), &mut self.rng).into_iter().map(|node| (node, None));
        for (node, binary) in rollback.into_iter().chain(upgrade) {
            nodes.stop(node).await?;
            nodes.set_binary(node, binary).await;
            nodes.start(node).await?;
            health::wait_until_healthy(nodes).await?;
            sleep(QUIET).await;
        }
        self.command("cluster upgrade", nodes.recovery).await?;
        Ok(format!("upgraded all nodes, with a rollback of {}, and raised the cluster version", name(victim)))
    }
}
