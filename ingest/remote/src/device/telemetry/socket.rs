//! The Unix socket on which local programs hand over messages. Each line gets one line in reply, in order.
//!
//! The lines that have arrived together share an fsync.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::wall_ms;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tracing::warn;

use super::Telemetry;
use super::request::{self, LINE_BYTES_MAX};

pub const ACCEPTED: &str = "200";
pub const STATUS_REQUEST: &str = "status";
/// Each may hold a line in memory.
const CONNECTIONS_MAX: usize = 32;
const READ_BYTES: usize = 64 << 10;
/// Of one fsync. It bounds the replies to a read of very short lines.
const LINES_MAX: usize = 1_000;

/// Replaces the socket that a killed process has left.
pub fn bind(path: &Path, mode: u32) -> io::Result<UnixListener> {
    if fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket()) {
        match std::os::unix::net::UnixStream::connect(path) {
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path)?,
            _ => return Err(io::Error::other("another program listens there")),
        }
    }
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(mode))?;
    Ok(listener)
}

pub async fn serve(listener: UnixListener, telemetry: Arc<Telemetry>) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok((stream, _)) = listener.accept().await.inspect_err(|error| warn!("can't accept: {error}")) else {
            tokio::time::sleep(Duration::from_secs(1)).await; // out of file descriptors
            continue;
        };
        let Ok(permit) = permits.clone().try_acquire_owned() else {
            let reply = format!("429 {CONNECTIONS_MAX} programs are connected, which is the limit\n");
            let _ = stream.into_std().and_then(|mut stream| io::Write::write_all(&mut stream, reply.as_bytes()));
            continue;
        };
        let telemetry = telemetry.clone();
        tokio::spawn(async move {
            let _ = converse(stream, &telemetry).await; // the program has gone
            drop(permit);
        });
    }
}

async fn converse(mut stream: UnixStream, telemetry: &Arc<Telemetry>) -> io::Result<()> {
    let mut input = Vec::new();
    loop {
        let count = (&mut stream).take(READ_BYTES as u64).read_buf(reserved(&mut input)).await?;
        let whole = input.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        let lines = Vec::from_iter(input[..whole].split_inclusive(|byte| *byte == b'\n'));
        for lines in lines.chunks(LINES_MAX) {
            stream.write_all(reply(telemetry, lines).await.as_bytes()).await?;
        }
        input.drain(..whole);
        if input.len() > LINE_BYTES_MAX {
            return stream.write_all(format!("400 a line has at most {LINE_BYTES_MAX} bytes\n").as_bytes()).await;
        }
        if count == 0 {
            // It may have been cut off.
            let last: &[u8] = if input.is_empty() { b"" } else { b"400 the line has no line feed\n" };
            return stream.write_all(last).await;
        }
    }
}

fn reserved(input: &mut Vec<u8>) -> &mut Vec<u8> {
    input.reserve_exact(READ_BYTES);
    input
}

async fn reply(telemetry: &Arc<Telemetry>, lines: &[&[u8]]) -> String {
    let now_ms = wall_ms();
    let mut messages = Vec::new();
    // `None` for a message, until its outcome is known.
    let mut replies = Vec::new();
    for line in lines {
        if line.trim_ascii() == STATUS_REQUEST.as_bytes() {
            replies.push(Some(format!("{ACCEPTED} {}", telemetry.status().await)));
            continue;
        }
        match request::parse(line, &telemetry.settings.time_field, now_ms) {
            Ok(message) => {
                messages.push(message);
                replies.push(None);
            }
            Err(why) => replies.push(Some(format!("400 {:.250}", why.replace(char::is_control, " ")))),
        }
    }
    let appended = telemetry.on_disk(move |buffer| buffer.append(&messages)).await;
    telemetry.appended.notify_one();
    let mut outcomes = (0..).map(|index| match &appended {
        Err(full) if index >= full.accepted => format!("507 {}", full.why),
        _ => ACCEPTED.to_owned(),
    });
    replies.into_iter().filter_map(|reply| reply.or_else(|| outcomes.next())).map(|reply| reply + "\n").collect()
}
