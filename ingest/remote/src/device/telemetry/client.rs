//! `--publish` and `--status`: a local program for shells.

use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, mpsc};

use data_encoding::BASE64;
use serde_json::json;
use serde_json::value::RawValue;

use super::request::{LINE_BYTES_MAX, check_topic};
use super::socket::{ACCEPTED, STATUS_REQUEST};

const READ_BYTES: usize = 64 << 10;

/// How far the thread that reads the input has got.
#[derive(Default)]
struct Progress {
    sent: AtomicU64,
    is_complete: AtomicBool,
}

pub fn print_status(socket: &Path) -> Result<(), String> {
    let mut stream = connect(socket)?;
    let mut reply = String::new();
    let asked = writeln!(stream, "{STATUS_REQUEST}");
    let read = BufReader::new(stream).read_line(&mut reply);
    let Some(status) = reply.strip_prefix(ACCEPTED) else {
        return Err(asked.and(read).map_or_else(|error| error.to_string(), |_| format!("no status: {}", reply.trim())));
    };
    println!("{}", status.trim());
    Ok(())
}

/// Succeeds when all lines are on disk. It goes on after a line that is not accepted, because a sensor may feed it for ever.
pub fn publish(socket: &Path, topic: Option<String>) -> Result<(), String> {
    topic.as_deref().map(check_topic).transpose()?;
    let stream = connect(socket)?;
    let output = stream.try_clone().map_err(|error| error.to_string())?;
    let progress = Arc::new(Progress::default());
    let (numbers, line_numbers) = mpsc::channel();
    let shared = progress.clone();
    std::thread::spawn(move || {
        let sent = send_lines(&output, topic.as_deref(), &numbers, &shared);
        if let Err(error) = sent {
            eprintln!("{error}");
        }
        let _ = output.shutdown(Shutdown::Write);
    });
    let mut answered = 0;
    let mut accepted = 0;
    let mut last_line = 0;
    let mut last_reply = String::new();
    for reply in BufReader::new(stream).lines().map_while(Result::ok) {
        answered += 1;
        last_line = line_numbers.try_recv().unwrap_or(last_line);
        if reply == ACCEPTED {
            accepted += 1;
        } else if reply != last_reply {
            eprintln!("line {last_line}: {}", reply.split_once(' ').map_or(&*reply, |(_, why)| why));
        }
        last_reply = reply;
    }
    if !progress.is_complete.load(SeqCst) || answered != progress.sent.load(SeqCst) {
        Err(format!(
            "stopped after line {last_line}, with {accepted} messages accepted; later lines may be stored or not"
        ))
    } else if accepted < answered {
        Err(format!("{} of {answered} messages were not accepted", answered - accepted))
    } else {
        Ok(())
    }
}

/// Skips empty lines. `numbers` gets the line's number for each request.
fn send_lines(
    stream: &UnixStream,
    topic: Option<&str>,
    numbers: &mpsc::Sender<u64>,
    progress: &Progress,
) -> io::Result<()> {
    let mut input = BufReader::with_capacity(READ_BYTES, io::stdin());
    let mut output = BufWriter::with_capacity(READ_BYTES, stream);
    for number in 1.. {
        if !input.buffer().contains(&b'\n') {
            output.flush()?;
        }
        let mut line = Vec::new();
        if (&mut input).take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line)? == 0 {
            break;
        }
        if line.len() == LINE_BYTES_MAX {
            return Err(io::Error::other(format!("line {number} has more than {LINE_BYTES_MAX} bytes")));
        }
        line.pop_if(|last| *last == b'\n');
        line.pop_if(|last| *last == b'\r');
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line);
        if !line.is_empty() {
            let _ = numbers.send(number);
            progress.sent.fetch_add(1, SeqCst);
            output.write_all(&topic.map_or_else(|| line.to_vec(), |topic| to_request(topic, line).into()))?;
            output.write_all(b"\n")?;
        }
    }
    output.flush()?;
    progress.is_complete.store(true, SeqCst);
    Ok(())
}

fn to_request(topic: &str, line: &[u8]) -> String {
    match serde_json::from_slice::<&RawValue>(line) {
        Ok(object) if object.get().starts_with('{') => format!(r#"{{"topic":{},"payload":{object}}}"#, json!(topic)),
        _ => json!({ "topic": topic, "base64": BASE64.encode(line) }).to_string(),
    }
}

fn connect(socket: &Path) -> Result<UnixStream, String> {
    UnixStream::connect(socket).map_err(|error| format!("can't reach `braid device` at {}: {error}", socket.display()))
}
