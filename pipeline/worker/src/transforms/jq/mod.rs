//! Runs a user's jq program in child processes, where it can loop, recurse or allocate without hurting the worker.
//!
//! The worker sends the program, then the records, each after its length. A program that names a variable of the
//! record's metadata gets that in a frame of its own, after each record. The child replies once it has loaded libjq, and
//! then to the program and to each record: with any number of `OUTPUT` frames, then `DONE` or `FAILED`. Such a frame is
//! a tag, a length and that many bytes.

pub mod child;
mod evaluator;
mod library;
mod prelude;
#[cfg(test)]
mod tests;

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::Mutex;

use braid_stream::metadata::MetadataRef;
use bytes::Bytes;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, BufWriter};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::Semaphore;

use crate::stall::Stall;

const OUTPUT: u8 = 0;
const DONE: u8 = 1;
const FAILED: u8 = 2;

/// A record's outputs, or why it has none.
pub type Outputs = Result<Vec<Bytes>, String>;

/// An item's data and metadata.
pub type Record<T> = fn(&T) -> (&[u8], MetadataRef<'_>);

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
    reads_metadata: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The program is at fault.
    #[error("{0}")]
    Program(String),
    #[error("{0}")]
    Library(String),
    #[error(transparent)]
    Process(#[from] io::Error),
}

/// Compiles the program on standard input, as a delivery would.
#[tokio::main(flavor = "current_thread")]
pub async fn check() -> Result<(), StartError> {
    Jq::new(&io::read_to_string(io::stdin())?, false, 1).start().await.map(drop)
}

impl Jq {
    pub fn new(program: &str, raw_strings: bool, processes: usize) -> Jq {
        Jq { program: program.to_owned(), raw_strings, processes: Semaphore::new(processes), idle: Mutex::default() }
    }

    /// Calls `take` once for each item, in order, with the outputs for its `record`.
    pub async fn run<T>(
        &self,
        mut items: &[T],
        record: Record<T>,
        mut take: impl FnMut(&T, Outputs),
    ) -> Result<(), Stall> {
        let _turn = self.processes.acquire().await;
        loop {
            let idle = self.idle.lock().expect("no panic while locked").pop();
            let mut process = match idle {
                Some(process) => process,
                None => self.start().await.map_err(|error| Stall::caused_by("jq", &error))?,
            };
            let done = process.exchange(items, record, &mut take).await;
            let Some(fatal) = items.get(done) else {
                self.idle.lock().expect("no panic while locked").push(process);
                return Ok(());
            };
            let status = process.child.wait().await.map_err(|error| Stall::caused_by("jq", &error))?;
            if !exceeded_limits(status) {
                return Err(Stall(format!("the jq process has ended: {status}")));
            }
            take(fatal, Err(format!("jq exceeded its limits for one record: {}", limits())));
            items = &items[done + 1..];
        }
    }

    async fn start(&self) -> Result<Process, StartError> {
        let mut command = Command::new(own_program()?);
        command.arg0("braid-worker").arg("run-jq").arg("--library").arg(library::find());
        command.args(self.raw_strings.then_some("--raw-strings"));
        // jq's `env` would show the worker's key.
        command.env_clear().stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.process_group(0).kill_on_drop(true).spawn()?;
        let mut stdin = BufWriter::new(child.stdin.take().expect("piped"));
        let mut stdout = BufReader::new(child.stdout.take().expect("piped"));
        receive(&mut stdout).await?.map_err(StartError::Library)?;
        send(&mut stdin, self.program.as_bytes()).await?;
        stdin.flush().await?;
        let compiled = receive(&mut stdout).await;
        if compiled.is_err() && exceeded_limits(child.wait().await?) {
            return Err(StartError::Program(format!("compiling the program exceeds jq's limits: {}", limits())));
        }
        compiled?.map_err(StartError::Program)?;
        Ok(Process { child, stdin, stdout, reads_metadata: prelude::reads_metadata(&self.program) })
    }
}

impl Process {
    /// Returns the number of items that the child has finished. If that is not all, it has died on the next one.
    async fn exchange<T>(&mut self, items: &[T], record: Record<T>, take: &mut impl FnMut(&T, Outputs)) -> usize {
        let sending = async {
            for item in items {
                let (data, metadata) = record(item);
                send(&mut self.stdin, data).await?;
                if self.reads_metadata {
                    send(&mut self.stdin, prelude::variables(&metadata.to_metadata()).as_bytes()).await?;
                }
            }
            self.stdin.flush().await
        };
        let receiving = async {
            for (done, item) in items.iter().enumerate() {
                let Ok(outputs) = receive(&mut self.stdout).await else { return done };
                take(item, outputs);
            }
            items.len()
        };
        tokio::join!(sending, receiving).1
    }
}

/// Any other end, such as an operator's signal, is not the fault of a record or a program.
fn exceeded_limits(status: ExitStatus) -> bool {
    [Signal::ABORT, Signal::SEGV].iter().any(|signal| status.signal() == Some(signal.as_raw()))
}

fn limits() -> String {
    format!("{} s, {} MiB, or the depth of recursion", child::SECONDS_MAX, child::MEMORY_BYTES_MAX >> 20)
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
        // Unit tests run from `build/PACKAGE/HASH/out/`, below the program.
        Ok(std::env::current_exe()?.with_file_name("../../../../braid-worker"))
    } else if cfg!(target_os = "linux") {
        // Also after an upgrade has replaced the file.
        Ok("/proc/self/exe".into())
    } else {
        std::env::current_exe()
    }
}
