//! Everything at once for a while: steady writers, a reader, splits and merges every few seconds, and a `kill -9` from
//! time to time. At the end, the run reads all records back, and reports the longest waits of the writers.

use std::path::Path;
use std::time::{Duration, Instant};

use braid_client::{HashKey, StreamSettings};
use braid_env::random;

use crate::cluster::{Cluster, NODES};
use crate::history::{Read, Seen, Write};
use crate::load::{Load, Reading, read_all, violations};
use crate::reshard::{Changes, Resharding};

const STREAM: &str = "sensors";

/// Number of writers, each with its own key.
const WRITERS: usize = 48;

/// Time between two records of a writer: 20 records per second.
const PACE: Duration = Duration::from_millis(50);

/// Number of shards at the beginning.
const SHARDS: u32 = 8;

/// The longest time that a killed node stays down, in ms.
const DOWN_MS: u64 = 10_000;

/// How long a kill has effects: a node is down for up to 10 s, and then needs time to come back.
const AFTERMATH: Duration = Duration::from_secs(20);

/// The length of a run, and how often it kills a node.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The length of the run.
    pub duration: Duration,
    /// From one `kill -9` to the next.
    pub kill_every: Duration,
}

/// The results.
#[derive(Debug)]
pub struct Report {
    /// Every violation; empty if there is none.
    pub violations: Vec<String>,
    /// Every write, with its outcome.
    pub writes: Vec<Write>,
    /// Splits and merges.
    pub changes: Changes,
    /// When nodes were killed.
    pub kills: Vec<Instant>,
    /// How many records the reader got that ran during the writes, and how many a later reader got.
    pub read: (usize, usize),
}

/// Starts three nodes of `binary`, and runs `plan`.
pub async fn run(binary: &Path, plan: Plan) -> Report {
    let mut cluster = Cluster::start(binary, "").await;
    let client = cluster.client().await;
    client.create_and_wait_active(STREAM, SHARDS, StreamSettings::default()).await.expect("a stream");
    let began = Instant::now();
    let beside = Reading::start(&client, STREAM).await;
    let load = Load::start(&client, STREAM, "w", WRITERS, PACE).await;
    let resharding = Resharding::start(&client, STREAM);
    let mut kills = Vec::new();
    for nth in 0.. {
        let next = plan.kill_every * nth + plan.kill_every / 2;
        if next >= plan.duration {
            break;
        }
        tokio::time::sleep_until((began + next).into()).await;
        let node = random::below(NODES as u64) as usize;
        kills.push(Instant::now());
        cluster.restart(&[node], Duration::from_millis(random::below(DOWN_MS))).await;
    }
    tokio::time::sleep_until((began + plan.duration).into()).await;
    let changes = resharding.stop().await;
    let writes = load.stop().await;
    // The reader that ran during the writes ends at end marks. The later reader ends at its own marks.
    let beside = beside.finish(&client, STREAM).await;
    let afterwards = read_all(&client, STREAM).await;
    let mut violations = violations(&writes, &beside);
    violations.extend(same(&beside, &afterwards));
    Report { violations, writes, changes, kills, read: (beside.len(), afterwards.len()) }
}

/// Compares the reader that ran during the writes (`beside`) with the later one. The later one must have read the same
/// records, and at most its own end marks in addition.
pub(crate) fn same(beside: &[Read], afterwards: &[Read]) -> Vec<String> {
    let sorted = |reads: &[Read]| {
        let mut sorted: Vec<_> = reads.iter().map(|it| (it.shard.clone(), it.offset, it.key.clone(), it.n)).collect();
        sorted.sort();
        sorted
    };
    let (beside, afterwards) = (sorted(beside), sorted(afterwards));
    let missing = beside.iter().filter(|it| afterwards.binary_search(it).is_err());
    let mut wrong: Vec<String> = missing.map(|it| format!("read beside the writers, not afterwards: {it:?}")).collect();
    let shards: std::collections::BTreeSet<&str> = beside.iter().map(|it| it.0.as_str()).collect();
    let more = afterwards.len() - (beside.len() - wrong.len());
    if more > shards.len() {
        wrong.push(format!("{more} records were read afterwards that the reader beside the writers did not get"));
    }
    wrong
}

impl Report {
    /// How many records were acknowledged.
    pub fn acked(&self) -> usize {
        self.writes.iter().filter(|it| matches!(it.seen, Seen::Acked { .. })).count()
    }

    /// How long writers had to wait: one row for each kind of event, see [`Waits`].
    pub fn waits(&self) -> Vec<Waits> {
        let near_a_kill = |from: Instant, to: Instant| self.kills.iter().any(|it| from < *it + AFTERMATH && *it < to);
        let all = || self.changes.splits.iter().chain(&self.changes.merges);
        let undisturbed = |changes: &[crate::reshard::Change]| {
            let alone = changes.iter().filter(|it| !near_a_kill(it.from, it.to));
            alone.map(|it| longest(&self.writes, |key| it.keys.contains(key), it.from, it.to)).collect()
        };
        // For comparison: the same length of time and the same keys, just before the change.
        let quiet = all().filter(|it| !near_a_kill(it.from, it.to)).filter_map(|it| {
            let to = it.from.checked_sub(Duration::from_millis(50))?;
            let from = to.checked_sub(it.to - it.from)?;
            let calm = !all().any(|other| other.from < to && from < other.to) && !near_a_kill(from, to);
            calm.then(|| longest(&self.writes, |key| it.keys.contains(key), from, to))
        });
        let quiet = quiet.collect();
        let disturbed = all().filter(|it| near_a_kill(it.from, it.to));
        let disturbed =
            disturbed.map(|it| longest(&self.writes, |key| it.keys.contains(key), it.from, it.to)).collect();
        let kills = self.kills.iter().map(|at| longest(&self.writes, |_| true, *at, *at + AFTERMATH)).collect();
        vec![
            Waits::new("no change, all nodes up", quiet),
            Waits::new("split, all nodes up", undisturbed(&self.changes.splits)),
            Waits::new("merge, all nodes up", undisturbed(&self.changes.merges)),
            Waits::new("split or merge within 20 s of a kill", disturbed),
            Waits::new("kill -9", kills),
        ]
    }
}

/// The longest wait for an acknowledgement, of the records that match `keys` and waited between `from` and `to`.
pub(crate) fn longest(writes: &[Write], keys: impl Fn(HashKey) -> bool, from: Instant, to: Instant) -> Duration {
    let met = writes.iter().filter(|it| it.put < to && from < it.known);
    let met = met.filter(|it| keys(HashKey::of_partition_key(&it.key)));
    met.map(|it| it.known - it.put).max().unwrap_or_default()
}

/// How long writers waited for acknowledgements: a wait for each event of one kind.
#[derive(Debug)]
pub struct Waits {
    /// The kind of event.
    pub at: &'static str,
    sorted: Vec<Duration>,
}

impl Waits {
    pub(crate) fn new(at: &'static str, mut waits: Vec<Duration>) -> Waits {
        waits.sort_unstable();
        Waits { at, sorted: waits }
    }

    /// The number of events.
    pub fn events(&self) -> usize {
        self.sorted.len()
    }

    /// The wait that is not exceeded in a share `quantile` (0 to 1) of the events.
    pub fn quantile(&self, quantile: f64) -> Duration {
        let at = (quantile * self.sorted.len() as f64).ceil() as usize;
        self.sorted.get(at.saturating_sub(1)).copied().unwrap_or_default()
    }
}
