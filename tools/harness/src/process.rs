//! A child process whose standard output is read line by line and whose standard error goes to a log file.

use std::{
    fs::File,
    io::Write,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    sync::mpsc,
};

/// Timeout for an expected line of output. Recovering a test's data takes far less time.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for a process to exit after SIGTERM.
const STOP_MAX: Duration = Duration::from_secs(30);
/// Timeout for a process to exit after SIGKILL.
const KILL_MAX: Duration = Duration::from_secs(30);
/// Maximum unread lines of output. Further lines are dropped. A node prints only two.
const LINES_MAX: usize = 16;
/// Number of bytes from the end of a log that an error includes.
const LOG_SHOWN_BYTES_MAX: usize = 16 << 10;

/// A child process. Dropping it kills the process and waits for its exit, and prints its log during a panic.
pub struct Process {
    child: Child,
    id: u32,
    /// Lines from standard output.
    lines: mpsc::Receiver<String>,
    log: PathBuf,
}

impl Process {
    /// Starts a command and appends its standard error to `log`.
    ///
    /// Must be called within a Tokio runtime, on which a task reads the standard output.
    pub fn start(mut command: Command, log: &Path) -> Result<Self> {
        let file = File::options().create(true).append(true).open(log).context("cannot open the process log")?;
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(file);
        let mut child = command.spawn().with_context(|| format!("cannot start {command:?}"))?;
        let id = child.id().context("the child process has no id")?;
        let stdout = child.stdout.take().context("the child process has no stdout")?;
        let (sender, lines) = mpsc::channel(LINES_MAX);
        tokio::spawn(async move {
            let mut from = BufReader::new(stdout).lines();
            while let Ok(Some(line)) = from.next_line().await {
                let _ = sender.try_send(line);
            }
        });
        Ok(Self { child, id, lines, log: log.to_owned() })
    }

    /// Returns the process id.
    pub fn id(&self) -> u32 {
        self.id
    }

    /// Waits for a line of output that starts with `prefix`, and returns it.
    pub async fn wait_for_line(&mut self, prefix: &str) -> Result<String> {
        let matching_line = async {
            while let Some(line) = self.lines.recv().await {
                if line.starts_with(prefix) {
                    return Some(line);
                }
            }
            None
        };
        match tokio::time::timeout(STARTUP_TIMEOUT, matching_line).await {
            Ok(Some(line)) => Ok(line),
            Ok(None) => {
                let ended = tokio::time::timeout(KILL_MAX, self.child.wait()).await;
                let how = ended.map_or("closed its output".to_owned(), |ended| format!("exited ({ended:?})"));
                bail!("process {} {how} and did not print {prefix:?}; {}", self.id, self.end_of_log())
            }
            Err(_) => {
                bail!("process {} did not print {prefix:?} within {STARTUP_TIMEOUT:?}; {}", self.id, self.end_of_log())
            }
        }
    }

    /// Returns an error if the process has exited.
    pub fn runs(&mut self) -> Result<()> {
        match self.child.try_wait()? {
            Some(status) => bail!("process {} exited unexpectedly: {status}; {}", self.id, self.end_of_log()),
            None => Ok(()),
        }
    }

    /// Returns the exit status if the process has exited.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Sends SIGKILL. Use [`Process::gone`] to wait for the exit.
    pub fn kill(&mut self) -> Result<()> {
        self.runs()?;
        self.child.start_kill().context("cannot kill a process")
    }

    /// Waits for the process to exit.
    pub async fn gone(mut self) -> Result<ExitStatus> {
        let ended = tokio::time::timeout(KILL_MAX, self.child.wait()).await;
        Ok(ended.with_context(|| format!("process {} did not exit within {KILL_MAX:?}", self.id))??)
    }

    /// Sends SIGTERM, waits for the process to exit, and returns its status.
    pub async fn stop(mut self) -> Result<ExitStatus> {
        self.runs()?;
        // Use the shell builtin: the standard library can send only SIGKILL, and not every system has a `kill` binary.
        let mut shell = Command::new("sh");
        let sent = shell.args(["-c", &format!("kill -TERM {}", self.id)]).status().await.context("cannot run sh")?;
        if !sent.success() {
            bail!("kill -TERM {}: {sent}", self.id);
        }
        let ended = tokio::time::timeout(STOP_MAX, self.child.wait()).await;
        Ok(ended.with_context(|| format!("process {} did not exit within {STOP_MAX:?} of SIGTERM", self.id))??)
    }

    /// Returns the end of the log, formatted for an error message.
    pub fn end_of_log(&self) -> String {
        end_of(&self.log)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Ignore the error if it has already exited. Wait for the exit, because the caller may delete its directory
        // next. The wait blocks because `drop` cannot await.
        let _ = self.child.start_kill();
        let since = Instant::now();
        while matches!(self.child.try_wait(), Ok(None)) && since.elapsed() < KILL_MAX {
            std::thread::sleep(Duration::from_millis(1));
        }
        if std::thread::panicking() {
            // Ignore write errors: a second panic on a closed stderr would abort and leak the other processes.
            let _ = writeln!(std::io::stderr(), "--- process {}: {}", self.id, self.end_of_log());
        }
    }
}

/// Returns the end of a log, preceded by its path.
pub(crate) fn end_of(log: &Path) -> String {
    let text = std::fs::read(log).unwrap_or_default();
    let end = String::from_utf8_lossy(&text[text.len().saturating_sub(LOG_SHOWN_BYTES_MAX)..]).into_owned();
    format!("last lines of {}:\n{end}", log.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, log: &Path) -> Process {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        Process::start(command, log).expect("starts")
    }

    fn exists(id: u32) -> bool {
        Path::new("/proc").join(id.to_string()).exists()
    }

    #[tokio::test]
    async fn process_output_is_read_and_dropping_the_handle_kills_the_process() {
        let dir = tempfile::tempdir().expect("a directory");
        let log = dir.path().join("log");
        let mut process = shell("echo wrong >&2; echo one; echo two 2; exec sleep 1000", &log);
        assert_eq!(process.wait_for_line("two").await.expect("says it"), "two 2");
        let id = process.id();
        process.runs().expect("runs");
        assert!(exists(id));
        drop(process);
        assert!(!exists(id));

        let mut ended = shell("echo broken >&2; exit 3", &log);
        let error = ended.wait_for_line("ready").await.expect_err("says nothing").to_string();
        assert!(error.contains("did not print \"ready\"") && error.contains("broken"), "{error}");
        assert!(ended.gone().await.expect("ends").code() == Some(3));
    }

    /// Set in the child process that the test starts.
    const PANICS: &str = "GALOO_HARNESS_TEST_PANICS";

    #[tokio::test]
    async fn a_panic_with_closed_output_kills_every_child_process() {
        if std::env::var_os(PANICS).is_some() {
            let dir = tempfile::tempdir().expect("a directory");
            let log = dir.path().join("log");
            let processes = [(); 2].map(|()| shell("exec sleep 1000", &log));
            println!("process {}\nprocess {}", processes[0].id(), processes[1].id());
            panic!("deliberate panic");
        }
        let (reader, errors) = std::io::pipe().expect("a pipe");
        drop(reader);
        let mut command = std::process::Command::new(std::env::current_exe().expect("this binary"));
        command.args([
            "--exact",
            "--nocapture",
            "process::tests::a_panic_with_closed_output_kills_every_child_process",
        ]);
        let output = command.env(PANICS, "1").stderr(errors).output().expect("runs");
        let printed = String::from_utf8(output.stdout).expect("UTF-8");
        // A failed test exits with 101, whereas an abort has no exit code.
        assert_eq!(output.status.code(), Some(101), "{printed}");
        let id = |line: &str| line.rsplit_once("process ")?.1.parse::<u32>().ok();
        let started: Vec<_> = printed.lines().filter_map(id).collect();
        assert!(started.len() == 2 && !started.iter().any(|id| exists(*id)), "{printed}");
    }

    #[tokio::test]
    async fn a_process_can_be_terminated_or_killed() {
        let dir = tempfile::tempdir().expect("a directory");
        let log = dir.path().join("log");
        let script = "trap 'exit 0' TERM; echo ready; while :; do sleep 0.01; done";
        let mut polite = shell(script, &log);
        polite.wait_for_line("ready").await.expect("runs");
        assert!(polite.stop().await.expect("ends").success());
        let mut killed = shell(script, &log);
        killed.wait_for_line("ready").await.expect("runs");
        killed.kill().expect("kills");
        assert!(!killed.gone().await.expect("ends").success());
    }
}
