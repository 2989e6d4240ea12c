//! The floor of a catch-up: threads read the leader's files, and send them over TCP to others, which count the bytes.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::thread;
use std::time::Instant;

/// The size of a subscription's event.
const CHUNK_BYTES: usize = 256 << 10;

/// Enough to keep the disk busy with the kernel's default read-ahead.
const READERS: usize = 4;

/// Returns the number of bytes that have arrived when the files end, or at `until`.
pub fn transfer(files: &[PathBuf], until: Instant) -> io::Result<usize> {
    thread::scope(|scope| {
        let start = |nth| scope.spawn(move || send(files.iter().skip(nth).step_by(READERS), until));
        let readers = Vec::from_iter((0..READERS).map(start));
        readers.into_iter().map(|reader| reader.join().expect("a reader does not panic")).sum()
    })
}

fn send<'a>(files: impl Iterator<Item = &'a PathBuf>, until: Instant) -> io::Result<usize> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (mut sender, receiver) = (TcpStream::connect(listener.local_addr()?)?, listener.accept()?.0);
    let received = thread::spawn(move || copy(receiver, io::sink(), |_| true));
    // The records are random, so zeroes are the preallocated rest of a file.
    let is_wanted = |chunk: &[u8]| Instant::now() < until && chunk.iter().any(|byte| *byte != 0);
    for path in files {
        copy(File::open(path)?, &mut sender, is_wanted)?;
    }
    drop(sender);
    received.join().expect("the receiver does not panic")
}

/// `io::copy` would use sendfile, which a server that verifies checksums can't.
fn copy(mut from: impl Read, mut to: impl Write, is_wanted: impl Fn(&[u8]) -> bool) -> io::Result<usize> {
    let (mut chunk, mut total) = (vec![0; CHUNK_BYTES], 0);
    while let length @ 1.. = from.read(&mut chunk)?
        && is_wanted(&chunk[..length])
    {
        to.write_all(&chunk[..length])?;
        total += length;
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use braid_jepsen::cluster::BOUND;

    use super::*;

    #[test]
    fn all_written_bytes_arrive_unless_the_time_is_over() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["1", "2", "3", "4", "5"].map(|name| dir.path().join(name));
        files.iter().for_each(|path| std::fs::write(path, [vec![1; 2 * CHUNK_BYTES], vec![0; 9]].concat()).unwrap());
        assert_eq!(transfer(&files, Instant::now() + BOUND).unwrap(), 10 * CHUNK_BYTES);
        assert_eq!(transfer(&files, Instant::now()).unwrap(), 0);
    }
}
