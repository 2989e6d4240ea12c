//! Divides the node's memory: who may hold how much.
//!
//! Invariant: the parts together are never larger than `memory_bytes`. Explicit settings come first; the other parts
//! share what is left.
//!
//! Not here: who counts what is held (`crate::memory`, the logs and the proposers).

use std::collections::BTreeMap;

use braid_stream::limits::GROUPS_MAX;

use super::machine::Machine;
use super::settings::in_units;
use super::{DirectIo, NodeConfig};

const MIB: u64 = 1 << 20;

/// The smallest `memory_bytes`.
pub const MEMORY_MIN: u64 = 256 * MIB;

/// `memory_bytes` if nothing is known about the machine.
const MEMORY_UNKNOWN: u64 = 1024 * MIB;

/// The readers of a hundred shards that catch up together are some 100 MiB of log apart.
const READ_AHEAD_MAX: u64 = 256 * MIB;

/// The most objects that a node has in memory at once.
pub const OBJECT_UPLOADS_MAX: u64 = 64;

/// An upload mostly waits for the object store, so one core feeds several.
const OBJECT_UPLOADS_PER_CORE: u64 = 5;

/// A node follows two Raft groups for each one that it leads. Each has a few tasks that can't share their work.
const CORES_PER_LED_GROUP: u64 = 4;

/// With this much, the parts that are sized for each Raft group stay far below their shares of `memory_bytes`.
const MEMORY_PER_LED_GROUP: u64 = 4096 * MIB;

const LED_GROUPS_MAX: u64 = 16;

/// A part of `memory_bytes`.
pub struct Share {
    /// Its name in metrics.
    pub name: &'static str,
    /// The field of [`NodeConfig`] with its size. If there is a setting with this name, it can be set.
    pub field: &'static str,
    /// How many of that size there are.
    per: Per,
    /// Its share of what explicit settings leave, in percent.
    percent: u64,
    /// The node does not start if there is less.
    least: u64,
    /// By default, there is not more.
    most: u64,
    /// What is counted.
    pub holds: &'static str,
    /// What happens when the part is used up.
    pub when_full: &'static str,
    size: fn(&NodeConfig) -> u64,
}

/// What a size applies to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Per {
    Node,
    /// A data group.
    Group,
    /// A log: the catalog has one, too.
    Log,
}

impl Per {
    fn count(self, data_groups: u64) -> u64 {
        match self {
            Per::Node => 1,
            Per::Group => data_groups,
            Per::Log => data_groups + 1,
        }
    }
}

/// All parts, in the order of docs/reference/configuration.md.
pub const SHARES: &[Share] = &[
    Share {
        name: "requests",
        field: "max_request_bytes",
        per: Per::Node,
        percent: 25,
        least: 32 * MIB,
        most: u64::MAX,
        holds: "requests of clients, from their first byte until they are answered",
        when_full: "the node refuses further requests: OVERLOADED",
        size: |config| config.max_request_bytes,
    },
    Share {
        name: "answers",
        field: "max_answer_bytes",
        per: Per::Node,
        percent: 25,
        least: 16 * MIB,
        most: u64::MAX,
        holds: "records in answers and subscriptions that clients have not read yet",
        when_full: "answers get shorter, then the node refuses to read: OVERLOADED; subscriptions wait",
        size: |config| config.max_answer_bytes,
    },
    Share {
        name: "proposals",
        field: "max_inflight_bytes",
        per: Per::Group,
        percent: 15,
        least: MIB,
        most: 16 * MIB,
        holds: "records that are proposed and not yet acknowledged; each counts as at least 1 KiB",
        when_full: "the Raft group refuses writes: OVERLOADED; earlier for a stream that has half of it, or a backlog of 100 ms",
        size: |config| config.max_inflight_bytes,
    },
    Share {
        name: "queues",
        field: "max_queue_bytes",
        per: Per::Log,
        percent: 10,
        least: MIB,
        most: 32 * MIB,
        holds: "log entries that wait for this node's disk",
        when_full: "the Raft groups that the node leads refuse writes: OVERLOADED",
        size: |config| config.max_queue_bytes,
    },
    Share {
        name: "cache",
        field: "cache_bytes",
        per: Per::Node,
        percent: 15,
        least: MIB,
        // Enough for followers and for consumers at the tip.
        most: 256 * MIB,
        holds: "log entries for followers and readers",
        when_full: "the oldest make room; readers get them from the disk",
        size: |config| config.cache_bytes,
    },
    Share {
        name: "snapshots",
        field: "max_snapshot_bytes",
        per: Per::Node,
        percent: 10,
        least: 8 * MIB,
        most: 1024 * MIB,
        holds: "states of Raft groups that arrive from other nodes",
        when_full: "the other node tries again later",
        size: |config| config.max_snapshot_bytes,
    },
    Share {
        name: "operators",
        field: "operator_bytes",
        per: Per::Node,
        percent: 0,
        least: 4 * MIB,
        most: 4 * MIB,
        holds: "requests of operators: `braid cluster`, `braid node`, `braid safe-to-stop`",
        when_full: "the node refuses further ones: OVERLOADED",
        size: |config| config.operator_bytes,
    },
];

impl Share {
    /// The size of the whole part in a configuration.
    pub fn total(&self, config: &NodeConfig) -> u64 {
        (self.size)(config).saturating_mul(self.per.count(u64::from(config.data_groups)))
    }

    /// Its default, for people.
    pub fn default_size(&self) -> String {
        let each = match self.per {
            Per::Node => "",
            Per::Group => " for each Raft group",
            Per::Log => " for each log",
        };
        match (self.percent, self.most) {
            (0, most) => in_units(most),
            (percent, u64::MAX) => format!("{percent}% of memory_bytes"),
            (percent, most) if self.per == Per::Node => {
                format!("{percent}% of memory_bytes, at most {}", in_units(most))
            }
            (percent, most) => {
                format!("{percent}% of memory_bytes for all Raft groups, at most {}{each}", in_units(most))
            }
        }
    }

    /// With its name, such as `max_inflight_bytes 6 × 64MiB`.
    fn term(&self, size: u64, data_groups: u64) -> String {
        match self.per.count(data_groups) {
            1 => format!("{} {}", self.field, in_units(size)),
            count => format!("{} {count} × {}", self.field, in_units(size)),
        }
    }
}

/// Reading ahead gets what the parts leave, because the page cache can stand in for it. Without direct I/O, the log is there already.
pub fn read_ahead_bytes(config: &NodeConfig) -> u64 {
    let left = config.memory_bytes.saturating_sub(SHARES.iter().map(|part| part.total(config)).sum());
    if config.direct_io == DirectIo::Off { 0 } else { left.min(READ_AHEAD_MAX) }
}

/// The memory and its parts, for an operator: `1024 MiB: requests 255, answers 255, …`.
pub fn summary(config: &NodeConfig) -> String {
    let parts: Vec<_> = SHARES.iter().map(|part| format!("{} {}", part.name, part.total(config) / MIB)).collect();
    format!("{} MiB: {}", config.memory_bytes / MIB, parts.join(", "))
}

/// `memory_bytes` where it is not set: half of what the process may use. The other half is for the program itself, its
/// connections, the record index and the operating system's cache.
pub fn default_memory(machine: &Machine) -> u64 {
    machine.usable().map_or(MEMORY_UNKNOWN, |usable| (usable / 2).max(MEMORY_MIN))
}

/// The data groups that a new cluster of `founders` such machines can keep busy. A node on its own leads all groups, and needs no more.
pub fn default_founding_groups(machine: &Machine, memory: u64, founders: usize) -> u64 {
    if founders < 3 {
        return 0;
    }
    let led = (machine.cores.unwrap_or(1) / CORES_PER_LED_GROUP).min(memory / MEMORY_PER_LED_GROUP);
    (led.min(LED_GROUPS_MAX) * founders as u64).min(GROUPS_MAX as u64)
}

/// `max_object_uploads` where it is not set. Each upload holds up to twice `segment_bytes`, and together they may take a third as
/// much as `memory`. With two, the next object is built while one is on its way.
pub fn default_object_uploads(machine: &Machine, memory: u64, segment_bytes: u64) -> u64 {
    let by_cores = OBJECT_UPLOADS_PER_CORE * machine.cores.unwrap_or(1);
    let by_memory = memory / 3 / (2 * segment_bytes);
    by_cores.min(by_memory).clamp(2, OBJECT_UPLOADS_MAX)
}

/// The size of each part, by its field. `given`: sizes that are set. The error shows the arithmetic.
pub fn divide(
    memory: u64,
    data_groups: u64,
    given: &BTreeMap<&'static str, u64>,
) -> Result<BTreeMap<&'static str, u64>, String> {
    let size = |part: &Share| given.get(part.field).copied().unwrap_or(part.least);
    let needed = |part: &Share| size(part).saturating_mul(part.per.count(data_groups));
    let sum = SHARES.iter().map(needed).fold(0, u64::saturating_add);
    if sum > memory {
        let terms: Vec<String> = SHARES.iter().map(|part| part.term(size(part), data_groups)).collect();
        // With no more than the sum, every part that is not set would get only its minimum.
        let enough = in_units(sum.saturating_add(MEMORY_MIN));
        return Err(format!(
            "the parts need at least {} = {}. Reduce them, or set this at the top of the file: memory_bytes = {enough:?}",
            in_units(sum),
            terms.join(" + ")
        ));
    }
    let mut sizes = given.clone();
    let mut left = memory - SHARES.iter().filter(|part| given.contains_key(part.field)).map(needed).sum::<u64>();
    let mut open: Vec<&Share> = SHARES.iter().filter(|part| !given.contains_key(part.field)).collect();
    // A part whose share is too small gets its least, and the others share what is left then.
    loop {
        let percent: u64 = open.iter().map(|part| part.percent).sum();
        let share = |part: &Share| left * part.percent / percent.max(1) / part.per.count(data_groups);
        let Some(short) = open.iter().position(|part| share(part) < part.least) else {
            sizes.extend(open.iter().map(|part| (part.field, share(part).min(part.most))));
            return Ok(sizes);
        };
        let part = open.remove(short);
        left -= needed(part);
        sizes.insert(part.field, part.least);
    }
}
