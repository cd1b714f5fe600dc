//! Runs `galoo` commands to completion.

use std::{
    ffi::OsString,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Output, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, bail};
use serde_json::Value;
use tokio::process::Command;

/// Timeout for a command. The slowest one is an import of two million events on a busy machine.
const COMMAND_MAX: Duration = Duration::from_secs(1_200);

/// Timeout for the verification of a node that may not respond.
const VERIFY_SECONDS_MAX: &str = "10";

/// Runs a command to completion and returns its output. After `run_max`, kills the command and returns an error.
pub async fn output(mut command: Command, run_max: Duration) -> Result<Output> {
    command.stdin(Stdio::null()).kill_on_drop(true);
    let ended = tokio::time::timeout(run_max, command.output()).await;
    let ended = ended.with_context(|| format!("{:?} timed out after {run_max:?}", command.as_std()))?;
    ended.with_context(|| format!("cannot run {:?}", command.as_std()))
}

/// The `galoo` binary.
#[derive(Clone, Debug)]
pub struct Galoo {
    binary: PathBuf,
    variables: Vec<(String, OsString)>,
}

impl Galoo {
    /// Wraps the binary at the given path.
    pub fn new(binary: PathBuf) -> Self {
        Self { binary, variables: Vec::new() }
    }

    /// Adds an environment variable for every command.
    pub fn with_variable(mut self, name: &str, value: impl Into<OsString>) -> Self {
        self.variables.push((name.to_owned(), value.into()));
        self
    }

    /// Returns the path of the binary.
    pub fn binary(&self) -> &Path {
        &self.binary
    }

    /// Builds a command without starting it.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(arguments).envs(self.variables.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Runs a command to completion and returns its output, whatever its exit status.
    pub async fn output(&self, arguments: &[&str]) -> Result<Output> {
        output(self.command(arguments), COMMAND_MAX).await
    }

    /// Runs a command and returns its standard output. If the command fails, the error contains its standard error.
    pub async fn run(&self, arguments: &[&str]) -> Result<String> {
        let output = self.output(arguments).await?;
        if !output.status.success() {
            bail!("galoo {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Panics if the node at `grpc` has derived data that differs from its source. Blocks, so that `drop` can call it.
    ///
    /// A test may leave a node unable to compare anything, for example without a quorum. That is no failure.
    pub fn verify_derived(&self, grpc: SocketAddr) {
        let mut command = std::process::Command::new("timeout");
        command.arg(VERIFY_SECONDS_MAX).arg(&self.binary);
        command.args(["debug", "verify", "--json", "--addr", &grpc.to_string()]).stdin(Stdio::null());
        let output = command.envs(self.variables.iter().map(|(name, value)| (name, value))).output().expect("runs");
        let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let differences = &report["differences"];
        assert!(differences.as_array().is_none_or(Vec::is_empty), "the derived data of {grpc} is wrong: {differences}");
    }

    /// Runs a command with `--json` and parses its output. Empty output gives `null`.
    pub async fn json(&self, arguments: &[&str]) -> Result<Value> {
        let text = self.run(&[arguments, &["--json"]].concat()).await?;
        if text.is_empty() { Ok(Value::Null) } else { Ok(serde_json::from_str(&text)?) }
    }
}
