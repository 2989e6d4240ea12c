//! The jq process. It can open no file, and it aborts when a record exceeds its time or memory.

use std::io::{self, BufWriter, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use braid_stream::limits::MIB;
use rustix::process::{Resource, Rlimit, setrlimit};

use super::evaluator::Evaluator;
use super::library::Library;
use super::{DONE, FAILED, OUTPUT, prelude};
use crate::stall::printable;

pub const SECONDS_MAX: u64 = 5;
pub const MEMORY_BYTES_MAX: u64 = 512 * MIB;

unsafe extern "C" {
    safe fn tzset();
}

pub fn serve(library: &Path, raw_strings: bool) -> io::Result<()> {
    let (mut stdin, mut stdout) = (io::stdin().lock(), BufWriter::new(io::stdout().lock()));
    let library = match Library::load(library) {
        Ok(library) => library,
        Err(message) => return reply(&mut stdout, Err(message)),
    };
    // Reads the time zone for `localtime`, while that is still possible.
    tzset();
    for (resource, limit) in [(Resource::Core, 0), (Resource::Data, MEMORY_BYTES_MAX), (Resource::Nofile, 0)] {
        setrlimit(resource, Rlimit { current: Some(limit), maximum: Some(limit) })?;
    }
    std::panic::set_hook(Box::new(|_| std::process::abort()));
    let busy_ticks = watchdog();
    reply(&mut stdout, Ok(Vec::new()))?;

    let program = String::from_utf8_lossy_owned(receive(&mut stdin)?);
    let reads_metadata = prelude::reads_metadata(&program);
    let compile = || Evaluator::compile(&library, &program, raw_strings);
    let mut evaluator = match watched(&busy_ticks, compile) {
        Ok(evaluator) => evaluator,
        Err(message) => return reply(&mut stdout, Err(message)),
    };
    reply(&mut stdout, Ok(Vec::new()))?;
    loop {
        let record = receive(&mut stdin)?;
        let variables = reads_metadata.then(|| receive(&mut stdin)).transpose()?;
        reply(&mut stdout, watched(&busy_ticks, || evaluator.evaluate(&record, variables.as_deref())))?;
    }
}

fn watched<T>(busy_ticks: &AtomicU64, work: impl FnOnce() -> T) -> T {
    busy_ticks.store(1, Ordering::Relaxed);
    let result = work();
    busy_ticks.store(0, Ordering::Relaxed);
    result
}

/// Counts up while the counter is not 0. It counts its own sleeps, so a frozen machine fails no record.
fn watchdog() -> Arc<AtomicU64> {
    let ticks = Arc::new(AtomicU64::new(0));
    let counter = ticks.clone();
    std::thread::spawn(move || {
        loop {
            std::thread::sleep(Duration::from_secs(1));
            let busy =
                counter.try_update(Ordering::Relaxed, Ordering::Relaxed, |ticks| (ticks > 0).then_some(ticks + 1));
            if busy.is_ok_and(|ticks| ticks > SECONDS_MAX) {
                std::process::abort();
            }
        }
    });
    ticks
}

fn receive(stdin: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stdin.read_exact(&mut length)?;
    let mut bytes = vec![0; u32::from_be_bytes(length) as usize];
    stdin.read_exact(&mut bytes).map(|()| bytes)
}

/// Flushes, so that the worker knows which record an abort belongs to.
fn reply(stdout: &mut impl Write, outputs: Result<Vec<Vec<u8>>, String>) -> io::Result<()> {
    let mut frame = |tag: u8, bytes: &[u8]| {
        [&[tag][..], &(bytes.len() as u32).to_be_bytes(), bytes].iter().try_for_each(|part| stdout.write_all(part))
    };
    match outputs {
        Ok(outputs) => {
            outputs.iter().try_for_each(|output| frame(OUTPUT, output))?;
            frame(DONE, &[])?;
        }
        Err(message) => frame(FAILED, printable(&message).as_bytes())?,
    }
    stdout.flush()
}
