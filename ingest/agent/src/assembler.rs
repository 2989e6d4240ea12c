//! Turns the text of a flow's files into the records of its next batch: joins container entries, converts, and assigns keys.

use std::ffi::OsString;
use std::path::Path;
use std::time::{Duration, Instant};

use tracing::warn;

use crate::batch::{Buffer, Keys};
use crate::config::Flow;
use crate::container::{Entry, Held, Joiner, Joining, Text};
use crate::convert::{Columns, Context, Outcome};
use crate::metrics::Metrics;
use crate::origin::Origin;
use crate::tail::FileState;

/// A flow logs one warning about its records in this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub struct Assembler {
    joiner: Joiner,
    output: Output,
    /// Held text was released since the last batch. That needs a batch, even if a conversion has dropped the text.
    has_released: bool,
    warned: Option<Instant>,
}

struct Output {
    buffer: Buffer,
    metrics: Metrics,
    /// The last record's log and its target, and what follows from them.
    paths: (OsString, OsString),
    origin: Origin,
    key: Option<String>,
    /// The last record, to reuse its memory.
    data: Vec<u8>,
    /// Not logged yet.
    notable: Option<Outcome>,
}

impl Assembler {
    pub fn new(flow: &Flow, held: Vec<Held>, metrics: Metrics) -> Assembler {
        let (buffer, paths, origin, key, data, notable) = Default::default();
        let output = Output { buffer, metrics, paths, origin, key, data, notable };
        let mut assembler =
            Assembler { joiner: Joiner::new(held, Instant::now()), output, has_released: false, warned: None };
        if flow.joining.is_none() {
            // An earlier configuration may have left text, which nothing will continue.
            assembler.expire(flow, Instant::now(), |_| true);
        }
        assembler
    }

    pub fn push(&mut self, flow: &Flow, file: &FileState, columns: Option<&Columns>, text: &[u8]) {
        let (output, paths) = (&mut self.output, (file.log(), file.target()));
        let Some(joining) = &flow.joining else {
            return output.push(flow, paths, |origin, data| {
                flow.converter.convert(text, &Context { origin, columns, entry: None }, data)
            });
        };
        match Entry::parse(text) {
            Ok(entry) => {
                self.joiner.push(joining, file, entry, Instant::now(), &mut |held, text| {
                    output.push_joined(flow, held, &text)
                });
            }
            Err(_) if text.trim_ascii().is_empty() => {}
            Err(why) => {
                output.push(flow, paths, |origin, data| flow.converter.fail(text, why, &Context::new(origin), data))
            }
        }
    }

    /// See [`Joiner::expire`].
    pub fn expire(&mut self, flow: &Flow, now: Instant, is_read: impl Fn(&Path) -> bool) {
        let mut notable_log = None;
        self.joiner.expire(flow.joining.as_ref().unwrap_or(&Joining::default()), now, is_read, &mut |held, text| {
            self.has_released = true;
            self.output.push_joined(flow, held, &text);
            if self.output.notable.is_some() {
                notable_log.get_or_insert_with(|| held.log.clone());
            }
        });
        self.warn(flow, || format!("{:?}", notable_log.unwrap_or_default()));
    }

    /// Logs the first record since the last call that was cut or not converted.
    pub fn warn(&mut self, flow: &Flow, location: impl FnOnce() -> String) {
        let Some(outcome) = self.output.notable.take() else { return };
        if self.warned.is_some_and(|warned| warned.elapsed() < WARNING_INTERVAL) {
            return;
        }
        self.warned = Some(Instant::now());
        let what = match outcome.unconverted {
            Some(why) if flow.converter.drops_unconverted => format!("is dropped, because {why}"),
            Some(why) => format!("is stored unconverted, because {why}"),
            None => "is too long, and was cut".into(),
        };
        warn!("a record of {} {what}; the metrics count further ones", location());
    }

    pub fn buffer(&self) -> &Buffer {
        &self.output.buffer
    }

    pub fn is_dirty(&self) -> bool {
        self.has_released || self.output.buffer.count > 0
    }

    /// The records for a batch, and the text that is held after them.
    pub fn take(&mut self) -> (Buffer, Vec<Held>) {
        self.has_released = false;
        (std::mem::take(&mut self.output.buffer), self.joiner.held().cloned().collect())
    }
}

impl Output {
    fn push_joined(&mut self, flow: &Flow, held: &Held, text: &Text) {
        self.push(flow, (Path::new(&held.log), Path::new(&held.target)), |origin, data| {
            let context = Context { origin, columns: None, entry: Some((held.stream, &text.time)) };
            flow.converter.convert(&text.bytes, &context, data)
        });
    }

    fn push(
        &mut self,
        flow: &Flow,
        (log, target): (&Path, &Path),
        convert: impl FnOnce(&Origin, &mut Vec<u8>) -> Outcome,
    ) {
        if self.paths.0 != log.as_os_str() || self.paths.1 != target.as_os_str() {
            self.paths = (log.into(), target.into());
            self.origin = Origin::new(flow.host.as_deref(), log, target);
            self.key = (flow.keys == Keys::Origin).then(|| self.origin.partition_key(&flow.key_fields));
        }
        let outcome = convert(&self.origin, &mut self.data);
        if !self.data.is_empty() {
            self.buffer.push(self.key.as_deref(), &self.data, flow.aggregate_bytes);
        }
        if outcome != Outcome::default() {
            self.metrics.cut_records.increment(outcome.is_cut.into());
            self.metrics.unconverted_records.increment(outcome.unconverted.is_some().into());
            self.notable.get_or_insert(outcome);
        }
    }
}
