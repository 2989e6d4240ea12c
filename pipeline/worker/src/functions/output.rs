//! Turns what a function prints into log lines that can't forge other lines, control a terminal or flood the log.

use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::time::Instant;

use crate::stall::one_line;

const LINE_BYTES_MAX: usize = 8 * 1024;
/// For each process. The log drops the rest, because waiting for it would make handlers time out.
const BYTES_PER_S: usize = 1024 * 1024;
/// About what the log adds to a line.
const PREFIX_BYTES: usize = 100;

/// Logs each line until the output closes, and returns the start of the last one.
pub async fn forward(output: impl AsyncRead + Unpin, mut log: impl FnMut(&str)) -> Option<String> {
    let mut output = BufReader::new(output);
    let (mut bytes, mut last) = (Vec::new(), None);
    let (mut second, mut logged_bytes) = (Instant::now(), 0);
    let mut at_line_start = true;
    loop {
        bytes.clear();
        let Ok(1..) = (&mut output).take(2 * LINE_BYTES_MAX as u64).read_until(b'\n', &mut bytes).await else {
            return last.map(|line: String| one_line(&line, super::ERROR_MESSAGE_BYTES_MAX));
        };
        if second.elapsed() >= Duration::from_secs(1) {
            (second, logged_bytes) = (Instant::now(), 0);
        }
        let starts_line = std::mem::replace(&mut at_line_start, bytes.ends_with(b"\n"));
        if !starts_line || logged_bytes >= BYTES_PER_S || bytes.trim_ascii().is_empty() {
            continue;
        }
        let line = last.insert(one_line(&String::from_utf8_lossy(bytes.trim_ascii_end()), LINE_BYTES_MAX));
        log(line);
        logged_bytes += PREFIX_BYTES + line.len();
        if logged_bytes >= BYTES_PER_S {
            log("too much output: dropping it for the rest of this second");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn logged(output: &[u8]) -> Vec<String> {
        let mut lines = Vec::new();
        forward(output, |line| lines.push(line.to_owned())).await;
        lines
    }

    #[tokio::test]
    async fn lines_are_escaped_and_cut() {
        let output = [b"\x1b[2J\"a\"\rb\xff\r\n\n", "é".repeat(100_000).as_bytes(), b"\nend"].concat();
        let cut = "é".repeat(LINE_BYTES_MAX / 2) + "…";
        assert_eq!(logged(&output).await, ["\\u{1b}[2J\"a\"\\rb\u{fffd}", &cut, "end"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_is_dropped_with_a_notice() {
        let lines = logged(&b"x\n".repeat(30_000)).await;
        assert_eq!(lines.len(), BYTES_PER_S.div_ceil(PREFIX_BYTES + 1) + 1);
        assert!(lines.last().unwrap().starts_with("too much output"));
    }
}
