//! Reads from random positions after the background jobs have finished, when records are compacted, or only in objects.
//!
//! The other readers mostly follow a shard's tip, where records are still in the log. The checkers judge the pages.

use std::sync::Arc;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_stream::IteratorKind;

use super::liveness::{Answering, settled};
use super::node_client::NodeClient;
use super::{Dice, OWN, RETRY};
use crate::history::{ClientId, Failed, Note, Page, Reason, Recorder, Seen};

const SEEKER: ClientId = ClientId(OWN + 5);

const DEADLINE: Duration = Duration::from_secs(5);

/// Calls cost most of a small world's time.
const SHARDS_MAX: usize = 6;
const SEEKS: usize = 12;

/// A record that a reader has seen.
pub struct Sample {
    shard: ShardName,
    record: Seen,
}

/// Reads some shards from their beginning. Ends after `bound`.
pub async fn sample(recorder: &Recorder, answering: &Answering, seed: u64, bound: Duration) -> Vec<Sample> {
    let until = Instant::now() + bound;
    let calls = NodeClient::new(recorder, SEEKER, &answering(), DEADLINE);
    let Some((calls, streams)) = settled(&calls, answering, until).await else { return Vec::new() };
    let mut seeker = Seeker { calls, dice: Dice::of(seed), until };
    let mut shards = Vec::new();
    for (stream, listed) in streams {
        shards.extend(listed.into_iter().map(|shard| (stream.name.clone(), shard.name)));
    }
    while shards.len() > SHARDS_MAX {
        shards.swap_remove(seeker.dice.below(shards.len()));
    }
    let mut samples = Vec::new();
    for shard in &shards {
        let Some(page) = seeker.read(shard, IteratorKind::TrimHorizon, 0).await else { continue };
        samples.extend(page.records.iter().map(|record| Sample { shard: shard.clone(), record: record.clone() }));
    }
    samples
}

/// Reads from the numbers and times of some samples. Ends after `bound`.
pub async fn seek(recorder: &Recorder, answering: &Answering, seed: u64, bound: Duration, samples: &[Sample]) {
    let calls = NodeClient::new(recorder, SEEKER, &answering(), DEADLINE);
    let mut seeker = Seeker { calls, dice: Dice::of(seed), until: Instant::now() + bound };
    for _ in 0..SEEKS.min(samples.len()) {
        let Sample { shard, record } = seeker.dice.one_of(samples);
        let kind = seeker.position_near(record);
        let limit = seeker.dice.between(1, 3) as u32;
        seeker.read(shard, kind, limit).await;
    }
}

/// The names of a stream and its shard.
type ShardName = (Arc<str>, Arc<str>);

struct Seeker {
    calls: NodeClient,
    dice: Dice,
    until: Instant,
}

impl Seeker {
    fn position_near(&mut self, record: &Seen) -> IteratorKind {
        match self.dice.below(5) {
            0 => IteratorKind::AtSequence(record.number),
            1 => IteratorKind::AfterSequence(record.number),
            2 => IteratorKind::AtTimestamp(record.arrival_ms + 1),
            _ => IteratorKind::AtTimestamp(record.arrival_ms),
        }
    }

    /// Reads one page. `None` if the shard is forgotten meanwhile, or the time is over, which it records.
    async fn read(&mut self, (stream, shard): &ShardName, kind: IteratorKind, limit: u32) -> Option<Arc<Page>> {
        let since_ns = self.calls.recorder.now_ns();
        loop {
            let node = self.dice.below(self.calls.nodes());
            let read = async {
                let (iterator, token) = self.calls.iterator(node, stream, shard, kind).await?;
                self.calls.records(node, iterator, &token, limit).await
            };
            match read.await {
                Ok((page, _)) => return Some(page),
                Err(Failed { reason: Reason::ShardForgotten | Reason::StreamNotFound, .. }) => return None,
                Err(failed) if Instant::now() >= self.until => {
                    let what = format!("a read of {stream}/{shard} from {kind:?}");
                    self.calls.recorder.note(Note::Probe { what, since_ns, done: false, last: failed.to_string() });
                    return None;
                }
                Err(_) => time::sleep(RETRY).await,
            }
        }
    }
}
