//! Runs a user's jq program in child processes, where it can loop, recurse or allocate without hurting the worker.
//!
//! The worker sends the program, then the records, each after its length. The child replies to each with any number
//! of `OUTPUT` frames, then `DONE` or `FAILED`. A frame is a tag, a length and that many bytes.

pub mod child;

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Mutex;

use bytes::Bytes;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, BufWriter};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::Semaphore;

use crate::batch::Row;
use crate::stall::Stall;

const OUTPUT: u8 = 0;
const DONE: u8 = 1;
const FAILED: u8 = 2;

/// A record's outputs, or why it has none.
pub type Outputs = Result<Vec<Bytes>, String>;

pub struct Jq {
    program: String,
    /// Strings come out without quotes, as with `jq -r`.
    raw_strings: bool,
    processes: Semaphore,
    idle: Mutex<Vec<Process>>,
}

struct Process {
    child: Child,
    stdin: BufWriter<ChildStdin>,
    stdout: BufReader<ChildStdout>,
}

impl Jq {
    pub fn new(program: &str, raw_strings: bool, processes: usize) -> Jq {
        Jq { program: program.to_owned(), raw_strings, processes: Semaphore::new(processes), idle: Mutex::default() }
    }

    /// Calls `take` once for each row, in order.
    pub async fn run(&self, mut rows: &[Row], mut take: impl FnMut(&Row, Outputs)) -> Result<(), Stall> {
        let _turn = self.processes.acquire().await;
        loop {
            let idle = self.idle.lock().expect("no panic while locked").pop();
            let mut process = match idle {
                Some(process) => process,
                None => self.start().await.map_err(|error| Stall::caused_by("jq", &error))?,
            };
            let done = process.exchange(rows, &mut take).await;
            let Some(fatal) = rows.get(done) else {
                self.idle.lock().expect("no panic while locked").push(process);
                return Ok(());
            };
            let status = process.child.wait().await.map_err(|error| Stall::caused_by("jq", &error))?;
            // Any other end, such as an operator's signal, is not the record's fault.
            if ![Signal::ABORT, Signal::SEGV].iter().any(|signal| status.signal() == Some(signal.as_raw())) {
                return Err(Stall(format!("the jq process has ended: {status}")));
            }
            let limits = format!("{} s, {} MiB", child::SECONDS_MAX, child::MEMORY_BYTES_MAX >> 20);
            take(fatal, Err(format!("jq exceeded its limits for one record: {limits}, or the depth of recursion")));
            rows = &rows[done + 1..];
        }
    }

    async fn start(&self) -> io::Result<Process> {
        let mut command = Command::new(own_program()?);
        command.arg0("braid-worker").arg("run-jq").args(self.raw_strings.then_some("--raw-strings"));
        // jq's `env` would show the worker's key.
        command.env_clear().stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.process_group(0).kill_on_drop(true).spawn()?;
        let mut stdin = BufWriter::new(child.stdin.take().expect("piped"));
        let mut stdout = BufReader::new(child.stdout.take().expect("piped"));
        send(&mut stdin, self.program.as_bytes()).await?;
        stdin.flush().await?;
        receive(&mut stdout).await?.map_err(io::Error::other)?;
        Ok(Process { child, stdin, stdout })
    }
}

impl Process {
    /// Returns the number of rows that the child has finished. If that is not all, it has died on the next one.
    async fn exchange(&mut self, rows: &[Row], take: &mut impl FnMut(&Row, Outputs)) -> usize {
        let sending = async {
            for row in rows {
                send(&mut self.stdin, &row.data).await?;
            }
            self.stdin.flush().await
        };
        let receiving = async {
            for (done, row) in rows.iter().enumerate() {
                let Ok(outputs) = receive(&mut self.stdout).await else { return done };
                take(row, outputs);
            }
            rows.len()
        };
        tokio::join!(sending, receiving).1
    }
}

async fn send(stdin: &mut BufWriter<ChildStdin>, bytes: &[u8]) -> io::Result<()> {
    stdin.write_u32(bytes.len() as u32).await?;
    stdin.write_all(bytes).await
}

async fn receive(stdout: &mut BufReader<ChildStdout>) -> io::Result<Outputs> {
    let mut outputs = Vec::new();
    loop {
        let tag = stdout.read_u8().await?;
        let mut bytes = vec![0; stdout.read_u32().await? as usize];
        stdout.read_exact(&mut bytes).await?;
        match tag {
            OUTPUT => outputs.push(bytes.into()),
            DONE => return Ok(Ok(outputs)),
            _ => return Ok(Err(String::from_utf8_lossy(&bytes).into_owned())),
        }
    }
}

fn own_program() -> io::Result<PathBuf> {
    if cfg!(test) {
        // Unit tests run from `deps/`, below the program.
        Ok(std::env::current_exe()?.with_file_name("../braid-worker"))
    } else if cfg!(target_os = "linux") {
        // Also after an upgrade has replaced the file.
        Ok("/proc/self/exe".into())
    } else {
        std::env::current_exe()
    }
}
