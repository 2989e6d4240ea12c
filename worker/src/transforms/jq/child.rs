//! The jq process. It aborts when a record exceeds its time or memory.

use std::io::{self, BufWriter, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use braid_stream::limits::{MIB, RECORD_BYTES_CEILING};
use jaq_core::data::JustLut;
use jaq_core::load::{self, Arena, File, Loader};
use jaq_core::{Compiler, Ctx, Vars};
use jaq_json::Val;
use rustix::process::{Resource, Rlimit, setrlimit};

use super::{DONE, FAILED, OUTPUT};
use crate::stall::printable;

pub const SECONDS_MAX: u64 = 5;
pub const MEMORY_BYTES_MAX: u64 = 512 * MIB;
const OUTPUTS_MAX: usize = 10_000;

type Filter = jaq_core::Filter<JustLut<Val>>;

pub fn check() -> io::Result<()> {
    compile(&io::read_to_string(io::stdin())?).map(drop).map_err(io::Error::other)
}

pub fn serve(raw_strings: bool) -> io::Result<()> {
    for (resource, limit) in [(Resource::Core, 0), (Resource::Data, MEMORY_BYTES_MAX)] {
        setrlimit(resource, Rlimit { current: Some(limit), maximum: Some(limit) })?;
    }
    std::panic::set_hook(Box::new(|_| std::process::abort()));
    let busy_ticks = watchdog();
    let (mut stdin, mut stdout) = (io::stdin().lock(), BufWriter::new(io::stdout().lock()));
    let filter = match compile(&String::from_utf8_lossy(&receive(&mut stdin)?)) {
        Ok(filter) => filter,
        Err(message) => return reply(&mut stdout, Err(message)),
    };
    reply(&mut stdout, Ok(Vec::new()))?;
    loop {
        let record = receive(&mut stdin)?;
        busy_ticks.store(1, Ordering::Relaxed);
        let outputs = evaluate(&filter, &record, raw_strings);
        busy_ticks.store(0, Ordering::Relaxed);
        reply(&mut stdout, outputs)?;
    }
}

/// Counts up while the counter is not 0. It counts its own sleeps, so a frozen machine fails no record.
fn watchdog() -> Arc<AtomicU64> {
    let ticks = Arc::new(AtomicU64::new(0));
    let counter = ticks.clone();
    std::thread::spawn(move || {
        loop {
            std::thread::sleep(Duration::from_secs(1));
            let busy =
                counter.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |ticks| (ticks > 0).then_some(ticks + 1));
            if busy.is_ok_and(|ticks| ticks > SECONDS_MAX) {
                std::process::abort();
            }
        }
    });
    ticks
}

fn compile(program: &str) -> Result<Filter, String> {
    let expected = |what: &str, found: &str| format!("expected {what} at byte {}", load::span(program, found).start);
    let arena = Arena::default();
    let loader = Loader::new(jaq_core::defs().chain(jaq_std::defs()).chain(jaq_json::defs()));
    let modules = loader.load(&arena, File { code: program, path: () }).map_err(|errors| match &errors[0].1 {
        load::Error::Io(_) => "modules can't be imported".to_owned(),
        load::Error::Lex(errors) => expected(errors[0].0.as_str(), errors[0].1),
        load::Error::Parse(errors) => expected(errors[0].0.as_str(), errors[0].1),
    })?;
    load::import(&modules, |_| Err(String::new())).map_err(|_| "data can't be imported")?;
    let compiler = Compiler::default().with_funs(jaq_core::funs().chain(jaq_std::funs()).chain(jaq_json::funs()));
    compiler.compile(modules).map_err(|errors| {
        let (name, kind) = &errors[0].1[0];
        format!("undefined {} `{name}`", kind.as_str())
    })
}

fn evaluate(filter: &Filter, record: &[u8], raw_strings: bool) -> Result<Vec<Vec<u8>>, String> {
    let input = jaq_json::read::parse_single(record).map_err(|error| format!("the record is not JSON: {error}"))?;
    let (mut outputs, mut bytes) = (Vec::new(), 0);
    for value in filter.id.run((Ctx::<JustLut<Val>>::new(&filter.lut, Vars::new([])), input)) {
        let mut output = Vec::new();
        match value
            .map_err(|exception| exception.get_err().map_or("the program halted".into(), |error| error.to_string()))?
        {
            Val::TStr(text) if raw_strings => output.extend_from_slice(&text),
            value => {
                jaq_json::write::write(&mut output, &Default::default(), 0, &value).expect("a vector takes any bytes")
            }
        }
        bytes += output.len() as u64;
        if outputs.len() == OUTPUTS_MAX || bytes > RECORD_BYTES_CEILING {
            return Err(format!("a record may have {OUTPUTS_MAX} outputs, with {RECORD_BYTES_CEILING} bytes in all"));
        }
        outputs.push(output);
    }
    Ok(outputs)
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
