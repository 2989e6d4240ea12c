//! Feature levels: which formats and commands a cluster may use while its nodes run two versions.
//!
//! ```text
//!  some nodes support N + 1 ─▶ all do ─▶ an operator finalizes: SetLevel(N + 1) ─▶ the features of N + 1 may be used
//!        └─────────────────────┴ until then every node can go back to the previous version
//! ```
//! Invariant: a cluster's level never goes down. Nothing above the level in force gets into a log or a checkpoint,
//! because a node that does not know it could not continue. If the rule for applying a command changes, the new rule
//! also depends on the level in force, so that all replicas apply an entry in the same way.
//!
//! | level | features |
//! |---|---|
//! | 1 | everything from before feature levels |
//! | 2 | checkpoints in sections, for the catalog and the data groups |
//! | 2 | `SetLevel`, for the catalog and the [data groups](crate::GroupCommand::SetLevel) |
//! | 2 | one command to create a stream with tags, and one to change a stream's settings and autoscaling bounds |
//! | 2 | a stream that reuses the name of a deleted one starts with higher sequence numbers |
//! | 3 | users and access keys in the catalog |
//! | 3 | sealed records, and streams' keys in the catalog |
//! | 3 | log entries without the records that nobody can read any more |
//! | 4 | tables of leases; accounts' quotas |
//! | 5 | producers that number their records; appends on condition; consumer groups |
//! | 6 | streams that take records from one producer only; calls whose records are appended together |
//! | 6 | consumer groups that expire, or go on after a given record |
//! | 7 | lease tables' tags, capacity and time to live; idempotency tokens of their transactions |
//! | 7 | a change of single limits; quotas over all regions, which count raised limits; policy variables, `Bool`, `IfExists` |
//! | 7 | commits with metadata under a consumer group's lease |
//! | 7 | resources: deliveries, triggers, queries and channels |
//! | 7 | producers' bookmarks, with which an import verifies its input |
//! | 7 | members of consumer groups have incarnations: the newer process of a name fences the older |
//! | 8 | the tables of devices have their own budget of bytes, tables and idempotency tokens, with a reserve for the registry |
//! | 8 | the key of the devices' CA is stored encrypted, and a rule with its author |
//! | 9 | `SetPacking`: a stream's new shards go to as few groups as its limits need |
//! | 10 | shards move between groups; groups are added and removed; several replicas move at once; dead nodes are evacuated |
//! | 11 | consumer groups and tables migrate between groups; the device store; the limit of resources grows with the nodes |
//! | 12 | tiered storage; the retention ceiling can be raised |
//! | 13 | schemas, reference tables and dashboards; the specs that use them, join streams or replay a query |
//! | 14 | sources; the specs of deliveries with Iceberg tables, upserts, created tables or resets |
//! | 15 | a second replica vouches for an object before its records are evicted |
//! | 15 | producers' numbers are kept by hash key, and handed over in pieces; each stream has a share of their limit |
//! | 16 | manifests list old objects; a shard may have 1,024 sealed extents |
//! | 17 | a restore skips the ids of the shards that were opened after the backup |
//! | 17 | streams that are protected from deletion; the time of the last backup |
//! | 17 | a cluster with one copy is replicated; the catalog names the active cluster key, and streams' keys move to it |
//! | 17 | a cluster claims its objects, and can leave its object store; readers skip the objects whose loss is accepted |
//! | 18 | roles; policies that test subjects and partition keys; quotas on stored bytes |
//! | 18 | a consumer group keeps where it began in a shard until its first commit there |
//! | 19 | sources that track their tables, or reload one; deliveries that copy a database; Iceberg's OAuth settings |
//! | 20 | alerts; signed webhooks; calendar windows; upserts by version; dashboards with units, thresholds and sizes |
//! | 21 | compressed slices, by default in new streams; records with metadata; streams that distribute records evenly |
//! | 21 | a request for warm throughput splits shards, and autoscaling keeps them |
//! | 22 | mirrors; slices with their own arrival time; deliveries to another cluster; sources that read Kinesis |

use std::fmt;

use serde::{Deserialize, Serialize};

/// A feature level, 1 or greater.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Level(pub u32);

impl Level {
    /// Every node supports this level.
    pub const FIRST: Level = Level(1);
    /// See the table above.
    pub const SECTIONS: Level = Level(2);
    /// See the table above.
    pub const KEYS: Level = Level(3);
    /// See the table above.
    pub const TABLES: Level = Level(4);
    /// See the table above.
    pub const PRODUCERS: Level = Level(5);
    /// See the table above.
    pub const ONLY_PRODUCERS: Level = Level(6);
    /// See the table above.
    pub const FENCING: Level = Level(7);
    /// See the table above.
    pub const RESOURCES: Level = Level::FENCING;
    /// See the table above.
    pub const BUDGETS: Level = Level(8);
    /// See the table above.
    pub const PACKING: Level = Level(9);
    /// See the table above.
    pub const EXTENTS: Level = Level(10);
    /// See the table above.
    pub const SLOTS: Level = Level(11);
    /// See the table above.
    pub const TIERS: Level = Level(12);
    /// See the table above.
    pub const DOCUMENTS: Level = Level(13);
    /// See the table above.
    pub const SOURCES: Level = Level(14);
    /// See the table above.
    pub const PROOFS: Level = Level(15);
    /// See the table above.
    pub const MANIFESTS: Level = Level(16);
    /// See the table above.
    pub const OPERATIONS: Level = Level(17);
    /// See the table above.
    pub const TENANTS: Level = Level(18);
    /// See the table above.
    pub const COPIES: Level = Level(19);
    /// See the table above.
    pub const ALERTS: Level = Level(20);
    /// See the table above.
    pub const ZONES: Level = Level(21);
    /// See the table above.
    pub const MIRRORS: Level = Level(22);
    /// The highest level that this version supports.
    pub const NEWEST: Level = Level::MIRRORS;
}

impl Default for Level {
    fn default() -> Level {
        Level::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Why a level was not set, or a command was refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LevelError {
    /// The state written at the level in force would become unreadable.
    #[error("the cluster is at feature level {in_force} and can't go back to {asked}")]
    Lower { asked: Level, in_force: Level },
    /// Some nodes may not know the command.
    #[error(
        "this needs feature level {needs}, and the cluster is at {in_force}: once all nodes run the new version, \
         `braid cluster upgrade --finalize` raises it"
    )]
    NotInForce { needs: Level, in_force: Level },
}
