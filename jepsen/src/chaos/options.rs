//! The command-line options of a run, and their validation.

use std::{
    fs,
    path::PathBuf,
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, value_parser};
use galoo_chaos_workloads::{Definition, Requirement, WORKLOADS};
use humantime::format_duration;

use super::fault::{Fault, Selection};

/// The options of both a run and a suite.
#[derive(Args, Clone)]
pub(super) struct Shared {
    /// How long a run starts new faults, from 1s to 1h; it continues until each listed fault has been injected
    #[arg(long, default_value = "60s", value_parser = duration)]
    pub(super) time: Duration,
    /// The number of concurrent clients, from 4 to 128 [default: 6 to 64, depending on the workload]
    #[arg(long, value_parser = value_parser!(u8).range(4..=128))]
    clients: Option<u8>,
    /// The seed of the faults and operations
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    /// A new or empty directory for the results [default: chaos-results/TIME]
    #[arg(long, value_name = "DIR")]
    pub(super) out: Option<PathBuf>,
    /// The binary under test [default: GALOO_BIN, or the galoo beside this program]
    #[arg(long, value_name = "FILE")]
    pub(super) binary: Option<PathBuf>,
    /// The binary that the upgrade fault starts from
    #[arg(long, value_name = "FILE")]
    pub(super) previous: Option<PathBuf>,
    /// The time within which the cluster must be healthy again after a fault, from 1s to 1h
    #[arg(long, default_value = "90s", value_parser = duration)]
    pub(super) recovery: Duration,
}

/// The options of `galoo-jepsen run`.
#[derive(Args)]
pub struct Options {
    /// The workload; `galoo-jepsen list` shows them
    #[arg(long, value_parser = workload)]
    pub(super) workload: &'static Definition,
    /// The kinds of step of the workload game, such as `append,update`, or those to omit, such as `no-undo`
    /// [default: all]
    #[arg(long, value_name = "KINDS", value_delimiter = ',')]
    pub(super) steps: Vec<String>,
    /// Faults separated by commas, `mixed` or `none`; `galoo-jepsen list` shows them
    #[arg(long, default_value = "none")]
    pub(super) nemesis: Selection,
    /// The number of nodes, from 3 to 5
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u8).range(3..=5))]
    pub(super) nodes: u8,
    #[command(flatten)]
    pub(super) shared: Shared,
    /// Run the nodes in secure mode, and encrypt their backups and cold segments; the clients use an API key
    #[arg(long, conflicts_with = "against")]
    pub(super) secure: bool,
    /// Move every segment to cold storage
    #[arg(long, conflicts_with = "against")]
    pub(super) cold: bool,
    /// Delay all traffic between the nodes by this many milliseconds in each direction, up to 100
    #[arg(long, default_value_t = 0, value_parser = value_parser!(u8).range(..=100), conflicts_with = "against")]
    pub(super) latency_ms: u8,
    /// Put the nodes into three zones and the leaders into the first, and delay the traffic between zones by this many
    /// further milliseconds in each direction, up to 100
    #[arg(long, default_value_t = 0, value_parser = value_parser!(u8).range(..=100), conflicts_with = "against")]
    pub(super) zone_latency_ms: u8,
    /// How long each fault lasts, from 1s to 1h; above 30s, faults do not overlap and availability is checked
    /// [default: 8s the first time, then at random]
    #[arg(long, value_parser = duration, conflicts_with = "against")]
    pub(super) hold: Option<Duration>,
    /// Make the nodes' fsync do nothing, to see that a run with power-loss fails
    #[arg(long)]
    pub(super) ignore_syncs: bool,
    /// Run without faults in a temporary game of the existing cluster at these gRPC addresses
    #[arg(long, value_name = "ADDRS", conflicts_with_all = ["nemesis", "nodes", "binary", "previous", "ignore_syncs"])]
    pub(super) against: Option<String>,
    /// The Kafka addresses of the existing cluster
    #[arg(long, value_name = "ADDRS", value_delimiter = ',', requires = "against")]
    pub(super) kafka: Vec<String>,
    /// The Redis addresses of the existing cluster
    #[arg(long, value_name = "ADDRS", value_delimiter = ',', requires = "against")]
    pub(super) redis: Vec<String>,
}

fn duration(text: &str) -> Result<Duration> {
    let duration = humantime::parse_duration(text)?;
    ensure!((1..=3_600).contains(&duration.as_secs()), "expected a duration from 1s to 1h");
    Ok(duration)
}

pub(super) fn workload(name: &str) -> Result<&'static Definition> {
    let expected = || WORKLOADS.iter().map(|workload| workload.name).collect::<Vec<_>>().join(", ");
    WORKLOADS.iter().find(|workload| workload.name == name).with_context(|| format!("expected one of {}", expected()))
}

impl Shared {
    /// Creates the directory of the results, and returns its path without symbolic links.
    pub(super) fn create_out(&self) -> Result<PathBuf> {
        let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string().replace(':', "");
        let out = self.out.clone().unwrap_or_else(|| PathBuf::from("chaos-results").join(now));
        fs::create_dir_all(&out).with_context(|| format!("cannot create {}", out.display()))?;
        ensure!(fs::read_dir(&out)?.next().is_none(), "{} is not empty; choose another --out", out.display());
        Ok(out.canonicalize()?)
    }
}

impl Options {
    /// Returns the options of a run on new nodes, with defaults for the rest.
    pub(super) fn new(workload: &'static Definition, nemesis: Selection, nodes: u8, shared: Shared) -> Self {
        let (secure, cold, latency_ms, zone_latency_ms, hold, ignore_syncs, against, kafka, redis) = Default::default();
        Self {
            workload,
            steps: Vec::new(),
            nemesis,
            nodes,
            shared,
            secure,
            cold,
            latency_ms,
            zone_latency_ms,
            hold,
            ignore_syncs,
            against,
            kafka,
            redis,
        }
    }

    /// Returns the number of concurrent clients.
    pub(super) fn clients(&self) -> u8 {
        self.shared.clients.unwrap_or(self.workload.clients)
    }

    /// Returns an error if the workload, the faults and the cluster do not fit together.
    pub(super) fn validate(&self) -> Result<()> {
        let Definition { name, requires, stores_events, .. } = self.workload;
        for binary in self.shared.binary.iter().chain(&self.shared.previous) {
            ensure!(binary.is_file(), "no galoo binary at {}", binary.display());
        }
        if self.nemesis.required().contains(&Fault::Upgrade) {
            ensure!(
                *requires == Requirement::None,
                "the workload {name} does not run on the release before an upgrade"
            );
            ensure!(self.shared.previous.is_some(), "the fault upgrade needs --previous");
            ensure!(!self.secure && !self.cold, "the fault upgrade supports neither --secure nor --cold");
        }
        ensure!(self.steps.is_empty() || *name == "game", "the workload {name} does not support --steps");
        ensure!(!self.secure || requires.allows_secure_mode(), "the workload {name} does not support --secure");
        ensure!(!self.cold || *stores_events, "the workload {name} stores no events, so it does not support --cold");
        match requires {
            _ if self.against.is_none() => Ok(()),
            Requirement::Kafka if self.kafka.is_empty() => bail!("the workload {name} needs --kafka"),
            Requirement::Redis if self.redis.is_empty() => bail!("the workload {name} needs --redis"),
            Requirement::OwnCluster => {
                bail!("the workload {name} needs a cluster of its own, so it cannot use --against")
            }
            _ => Ok(()),
        }
    }

    /// Returns the shell command that repeats this run into a new directory.
    pub(super) fn replay(&self) -> String {
        let Shared { time, seed, binary, previous, recovery, clients: _, out: _ } = &self.shared;
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let flags = [
            ("workload", Some(self.workload.name.to_owned())),
            ("steps", Some(self.steps.join(","))),
            ("nemesis", self.against.is_none().then(|| self.nemesis.to_string())),
            ("nodes", self.against.is_none().then(|| self.nodes.to_string())),
            ("clients", Some(self.clients().to_string())),
            ("time", Some(format_duration(*time).to_string().replace(' ', ""))),
            ("recovery", Some(format_duration(*recovery).to_string().replace(' ', ""))),
            ("seed", Some(seed.to_string())),
            ("latency-ms", (self.latency_ms > 0).then(|| self.latency_ms.to_string())),
            ("zone-latency-ms", (self.zone_latency_ms > 0).then(|| self.zone_latency_ms.to_string())),
            ("hold", self.hold.map(|hold| format_duration(hold).to_string().replace(' ', ""))),
            ("binary", path(binary)),
            ("previous", path(previous)),
            ("against", self.against.clone()),
            ("kafka", Some(self.kafka.join(","))),
            ("redis", Some(self.redis.join(","))),
        ];
        let flags = flags.into_iter().filter_map(|(name, value)| {
            Some(format!(" --{name} {}", shlex::try_quote(&value.filter(|value| !value.is_empty())?).ok()?))
        });
        let switches = [("secure", self.secure), ("cold", self.cold), ("ignore-syncs", self.ignore_syncs)];
        let switches = switches.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| format!(" --{name}"));
        format!("galoo-jepsen run{}", flags.chain(switches).collect::<String>())
    }
}
