//! Standard output as a pipe: whether its reader has read what was written, and whether it is gone.
//!
//! A write to a pipe only fills the kernel's buffer, which is discarded when the reader exits. For a file or a terminal, a
//! write is final, and nothing here waits.

use std::io;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use rustix::fs::{FileType, fstat};
use rustix::io::ioctl_fionread;
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;

use crate::output::print_stderr;

/// No event says that a pipe is empty, so it is polled. The interval doubles from the first value to the second.
const POLL_MIN: Duration = Duration::from_micros(20);
const POLL_MAX: Duration = Duration::from_millis(10);

/// Tokio's timers round up to this, which would limit a fast reader to a few hundred batches a second.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

/// Some parents wait for a command to exit before they read its output. A reader that has read nothing after this time is taken
/// for such a parent.
const FIRST_READ: Duration = Duration::from_secs(2);

pub struct Pipe {
    /// `None` if standard output is not a pipe.
    stdout: Option<Sender>,
    reader: Reader,
}

#[derive(Copy, Clone, PartialEq, Eq)]
enum Reader {
    Unknown,
    Streaming,
    WaitingForExit,
}

impl Pipe {
    /// `exits`: the command ends by itself, so its reader may wait for that.
    pub fn stdout(exits: bool) -> io::Result<Pipe> {
        let is_pipe = FileType::from_raw_mode(fstat(io::stdout())?.st_mode) == FileType::Fifo;
        // Unchecked, so that standard output stays blocking. This copy is only watched, never written to.
        let watch = || Sender::from_owned_fd_unchecked(io::stdout().as_fd().try_clone_to_owned()?);
        let stdout = is_pipe.then(watch).transpose()?;
        Ok(Pipe { stdout, reader: if exits { Reader::Unknown } else { Reader::Streaming } })
    }

    /// Resolves with `BrokenPipe` when the reader has closed the pipe.
    pub async fn closed(&self) -> io::Error {
        let Some(stdout) = &self.stdout else { return std::future::pending().await };
        stdout.ready(Interest::ERROR).await.err().unwrap_or_else(|| io::ErrorKind::BrokenPipe.into())
    }

    /// Waits until the reader has read all that was written. Fails with `BrokenPipe` if it closes the pipe before.
    pub async fn drained(&mut self) -> io::Result<()> {
        let Some(stdout) = &self.stdout else { return Ok(()) };
        let (start, written, mut interval) = (Instant::now(), ioctl_fionread(stdout)?, POLL_MIN);
        loop {
            let unread = ioctl_fionread(stdout)?;
            if unread == 0 || unread < written {
                self.reader = Reader::Streaming;
            } else if self.reader == Reader::Unknown && start.elapsed() >= FIRST_READ {
                print_stderr("warning: nothing reads the output yet; what is written to the pipe counts as processed");
                self.reader = Reader::WaitingForExit;
            }
            if unread == 0 || self.reader == Reader::WaitingForExit {
                return Ok(());
            }
            if interval < TIMER_RESOLUTION {
                std::thread::sleep(interval);
            } else if let Ok(error) = tokio::time::timeout(interval, self.closed()).await {
                return if ioctl_fionread(stdout)? == 0 { Ok(()) } else { Err(error) };
            }
            interval = POLL_MAX.min(2 * interval);
        }
    }
}
