//! One DuckDB process with a database in memory. It reads scripts from stdin and prints rows as JSON lines.
//!
//! Invariant: no script runs a command. A session refuses a script that the shell could take for one, and the shell is in
//! its safe mode.
//!
//! The first error ends the process, so no statement runs on the result of a failed one. Dropping the session kills
//! the process and removes its directory.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::task::JoinHandle;

use crate::{Error, Program, SqlError, literal, rlimits};

const MIB: u64 = 1 << 20;
/// The most output that [`Session::run`] keeps in memory, unless [`Session::limit_output`] says otherwise.
pub const OUTPUT_BYTES_MAX: u64 = 256 * MIB;
/// An error may quote a whole record.
const STDERR_BYTES_MAX: u64 = 16 * MIB;
/// Printed after each script. No line of JSON looks like it.
const END: &str = "end-of-script";
/// How the shell begins its complaint about a setting that its safe mode could not change.
const SAFE_MODE_NOTICE: &str = "Failed to execute query \"SET ";

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// DuckDB's `memory_limit`: sorts, joins and aggregates spill to disk beyond it. DuckDB does not count every
    /// allocation, so in the sandbox the kernel enforces a second limit: twice this, plus 256 MiB, plus 64 MiB for each
    /// thread. That limit counts address space, of which a large sort takes three times its resident memory.
    pub memory_bytes: u64,
    /// How much may spill to the session's directory. `None` is 90% of the free space.
    pub spill_bytes: Option<u64>,
    /// For each script.
    pub time: Option<Duration>,
    pub threads: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// For the user's own SQL: that user's files, and the extensions that the user has installed. Downloads none.
    /// Settings are locked.
    User,
    /// For the SQL of others: no files outside [`Session::directory`], no network, no extensions, no environment
    /// variables, and a locked configuration.
    Sandbox,
}

pub struct Session {
    child: Child,
    stdin: Option<ChildStdin>,
    stdout: ChildStdout,
    stderr: Option<JoinHandle<Vec<u8>>>,
    limits: Limits,
    output_bytes_max: u64,
    directory: Arc<TempDir>,
    /// For a restart.
    launched: (Program, Access, String),
}

impl Session {
    /// Starts DuckDB, which takes some tens of milliseconds. Its time zone is UTC.
    pub async fn start(program: &Program, limits: Limits, access: Access) -> Result<Session, Error> {
        Session::start_in_zone(program, limits, access, "UTC").await
    }

    /// The same with an IANA time zone.
    pub async fn start_in_zone(
        program: &Program,
        limits: Limits,
        access: Access,
        zone: &str,
    ) -> Result<Session, Error> {
        let private = std::fs::Permissions::from_mode(0o700);
        let directory = tempfile::Builder::new().prefix("braid-sql-").permissions(private).tempdir()?;
        Session::launch(program, limits, access, zone, directory.into()).await
    }

    /// False after an error.
    pub fn is_open(&self) -> bool {
        self.stdin.is_some()
    }

    /// Starts a new process with an empty database. The directory keeps its files.
    pub async fn restart(&mut self) -> Result<(), Error> {
        let (program, access, zone) = &self.launched;
        let started = Session::launch(program, self.limits, *access, zone, self.directory.clone()).await?;
        *self = Session { output_bytes_max: self.output_bytes_max, ..started };
        Ok(())
    }

    async fn launch(
        program: &Program,
        limits: Limits,
        access: Access,
        zone: &str,
        directory: Arc<TempDir>,
    ) -> Result<Session, Error> {
        let mut command = Command::new(program.path());
        command.args(["-no-init", "-no-agent", "-batch", "-bail", "-jsonlines"]).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = if access == Access::Sandbox {
            command.env_clear().env("HOME", directory.path()).current_dir(directory.path());
            rlimits::spawn(&mut command, data_bytes(&limits))?
        } else {
            command.spawn()?
        };
        let stderr = child.stderr.take().map(|stderr| tokio::spawn(read_stderr(stderr)));
        let (stdin, stdout) = (child.stdin.take(), child.stdout.take().expect("stdout is piped"));
        let settings = settings(&limits, access, directory.path(), zone);
        let mut session = Session {
            child,
            stdin,
            stdout,
            stderr,
            limits: Limits { time: None, ..limits },
            output_bytes_max: OUTPUT_BYTES_MAX,
            directory,
            launched: (program.clone(), access, zone.into()),
        };
        session.exchange(&format!("{settings}.safe_mode")).await?;
        session.limits = limits;
        Ok(session)
    }

    /// A private directory under `$TMPDIR`, for input and output files.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Sets the most output that a script may have.
    pub fn limit_output(&mut self, bytes_max: u64) {
        self.output_bytes_max = bytes_max;
    }

    /// Runs a script and returns the rows of its statements, one JSON object per line.
    ///
    /// DuckDB prints `DECIMAL` and `HUGEINT` as strings, and `NaN` and `Infinity` bare. `to_json(row)` prints the
    /// former as numbers. After an error, or if the future is dropped, the session is closed.
    pub async fn run(&mut self, script: &str) -> Result<Vec<u8>, Error> {
        check(script)?;
        self.exchange(script).await
    }

    async fn exchange(&mut self, script: &str) -> Result<Vec<u8>, Error> {
        let mut stdin = self.stdin.take().ok_or_else(closed)?;
        let input = format!("{script}\n;\n.print {END}\n");
        let time = self.limits.time;
        let exchange = async {
            // A failed write means that DuckDB has exited. Its stderr says why.
            let write = async { Ok(stdin.write_all(input.as_bytes()).await.is_ok()) };
            match tokio::try_join!(write, read_to_marker(&mut self.stdout, self.output_bytes_max))? {
                (_, Some(output)) => Ok(output),
                (_, None) => Err(self.wait().await.err().unwrap_or_else(closed)),
            }
        };
        let result = within(time, exchange).await;
        match result {
            Ok(_) => self.stdin = Some(stdin),
            Err(_) => drop(self.child.kill().await),
        }
        result
    }

    /// Like [`Session::run`], with the rows parsed.
    pub async fn rows(&mut self, script: &str) -> Result<Vec<Value>, Error> {
        let output = self.run(script).await?;
        let rows = serde_json::Deserializer::from_slice(&output).into_iter().collect::<Result<_, _>>();
        rows.map_err(|error| Error::Io(io::Error::other(format!("its output is not JSON: {error}"))))
    }

    /// Runs a last script, and copies its output, of any size and format, to `sink`.
    pub async fn finish(mut self, script: &str, sink: &mut (impl AsyncWrite + Unpin)) -> Result<(), Error> {
        check(script)?;
        let mut stdin = self.stdin.take().ok_or_else(closed)?;
        let write = async move { Ok(stdin.write_all(format!("{script}\n;\n").as_bytes()).await.is_ok()) };
        let time = self.limits.time;
        let exchange = async {
            let copy = async { tokio::io::copy(&mut self.stdout, sink).await.map_err(Error::Write) };
            tokio::try_join!(write, copy)?;
            self.wait().await
        };
        within(time, exchange).await
    }

    /// Waits for the process to exit, and returns its error.
    async fn wait(&mut self) -> Result<(), Error> {
        let status = self.child.wait().await?;
        if status.success() {
            return Ok(());
        }
        let stderr = self.stderr.take().ok_or_else(closed)?.await.unwrap_or_default();
        let stderr = String::from_utf8_lossy(&stderr);
        let stderr = Vec::from_iter(stderr.lines().filter(|line| !line.starts_with(SAFE_MODE_NOTICE))).join("\n");
        let reported = stderr.lines().find_map(|line| SqlError::from_json(&serde_json::from_str(line).ok()?));
        let out_of_memory = Error::Memory(self.limits.memory_bytes);
        Err(match reported {
            Some(error) if error.kind == "out of memory" || error.message.contains("bad_alloc") => out_of_memory,
            Some(error) => error.into(),
            None if status.signal() == Some(Signal::ABORT.as_raw()) && stderr.contains("bad_alloc") => out_of_memory,
            None => Error::Stopped(format!("{status}: {:.500}", stderr.trim())),
        })
    }
}

/// Refuses what the shell would act on itself: a dot command, and a control character such as Ctrl-C.
fn check(script: &str) -> Result<(), Error> {
    if script.split('\n').any(|line| line.trim_start().starts_with('.') || line.contains(char::is_control)) {
        return Err(Error::Io(io::Error::other("a script has a control character or a command of the shell")));
    }
    Ok(())
}

fn closed() -> Error {
    Error::Stopped("its session is closed".to_owned())
}

/// The most memory that the process may have: twice what DuckDB counts, and room for its code and threads.
fn data_bytes(limits: &Limits) -> u64 {
    limits.memory_bytes.saturating_mul(2).saturating_add((256 + 64 * limits.threads as u64) * MIB)
}

fn settings(limits: &Limits, access: Access, directory: &Path, zone: &str) -> String {
    let path = |path: &Path| literal(&path.to_string_lossy());
    let mut settings = vec![
        "errors_as_json = true".to_owned(),
        "autoinstall_known_extensions = false".to_owned(),
        format!("TimeZone = {}", literal(zone)),
        format!("threads = {}", limits.threads),
        format!("async_threads = {}", limits.threads),
        format!("memory_limit = '{}B'", limits.memory_bytes),
        format!("temp_directory = {}", path(&directory.join("spill"))),
    ];
    settings.extend(limits.spill_bytes.map(|bytes| format!("max_temp_directory_size = '{bytes}B'")));
    // Ends the query of a process whose parent was killed. Otherwise the parent's timeout comes first.
    settings.extend(limits.time.map(|time| format!("max_execution_time = {}", time.as_millis() + 5000)));
    if access == Access::Sandbox {
        settings.push(format!("allowed_directories = [{}]", path(directory)));
        let switches = ["autoload_known_extensions", "allow_persistent_secrets", "enable_external_access"];
        settings.extend(switches.map(|switch| format!("{switch} = false")));
    }
    // Safe mode also tries to turn off access to files, which the user's own SQL needs. The lock keeps it from that.
    settings.push("lock_configuration = true".to_owned());
    settings.iter().map(|setting| format!("SET {setting};\n")).collect()
}

async fn within<T>(time: Option<Duration>, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    match time {
        Some(time) => tokio::time::timeout(time, work).await.unwrap_or(Err(Error::Time(time))),
        None => work.await,
    }
}

/// Returns the output before the marker, or `None` if the output ends without one.
async fn read_to_marker(stdout: &mut (impl AsyncRead + Unpin), bytes_max: u64) -> Result<Option<Vec<u8>>, Error> {
    let marker = format!("{END}\n");
    let mut output = Vec::with_capacity(64 * 1024);
    while !output.ends_with(marker.as_bytes()) {
        if stdout.read_buf(&mut output).await? == 0 {
            return Ok(None);
        }
        if output.len() as u64 > bytes_max {
            return Err(Error::Output(bytes_max));
        }
    }
    output.truncate(output.len() - marker.len());
    Ok(Some(output))
}

/// Reads on after the limit, so that a full pipe never blocks DuckDB.
async fn read_stderr(mut stderr: ChildStderr) -> Vec<u8> {
    let mut kept = Vec::new();
    let _ = (&mut stderr).take(STDERR_BYTES_MAX).read_to_end(&mut kept).await;
    let _ = tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await;
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_shell_refuses_a_command_that_gets_past_the_check() {
        let limits = Limits { memory_bytes: 64 * MIB, spill_bytes: None, time: None, threads: 1 };
        for access in [Access::User, Access::Sandbox] {
            let mut session = Session::start(&Program::find().unwrap(), limits, access).await.unwrap();
            let marker = session.directory().join("marker");
            let error = session.exchange(&format!(".shell touch {}", marker.display())).await.unwrap_err().to_string();
            assert!(error.contains("-safe mode") && !error.contains("SET"), "{error}");
            assert!(!marker.exists());
        }
    }
}
