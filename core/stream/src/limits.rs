//! All limits, as constants with their reasons, and the limits that a stream may override.
//!
//! Invariant: a resolved [`Limits`] has no zero rate. [`LimitOverrides::check`] validates an override before it gets
//! into replicated state.
//!
//! Not here: counting (`throttle.rs`), and refusing requests.

use std::fmt;

use serde::{Deserialize, Serialize};

pub const KIB: u64 = 1024;
pub const MIB: u64 = 1024 * KIB;
pub const HOUR_MS: u64 = 60 * 60 * 1000;

/// Kinesis' limits per shard. Producers calculate the number of their shards from these.
pub const WRITE_BYTES_PER_S: u64 = MIB;
pub const WRITE_RECORDS_PER_S: u64 = 1_000;
pub const READ_BYTES_PER_S: u64 = 2 * MIB;
pub const READ_CALLS_PER_S: u64 = 5;
/// Each registered consumer's own throughput from a shard, separate from the shared reads.
pub const SUBSCRIBER_BYTES_PER_S: u64 = 2 * MIB;

/// Data plus partition key, unless the stream sets another maximum.
pub const RECORD_BYTES_MAX: u64 = MIB;
/// The highest maximum that a stream may set. One record then still fits into one answer and one batch.
pub const RECORD_BYTES_CEILING: u64 = 10 * MIB;
/// The lowest maximum that a stream may set, so that a key alone cannot fill a record.
pub const RECORD_BYTES_FLOOR: u64 = 4 * KIB;
/// The maximum for any rate that a stream sets. It keeps the token arithmetic far from the limits of 128 bits.
pub const RATE_CEILING: u64 = 1 << 40;
/// The lowest and highest rate in bytes per second that a stream's owner may set. Below the minimum, a full record would
/// block its shard for a quarter of an hour. Above the maximum, one group's log is the limit, whatever the disks.
pub const OWN_BYTES_PER_S_MIN: u64 = KIB;
pub const OWN_BYTES_PER_S_MAX: u64 = 256 * MIB;
/// The highest number of records or calls per second that a stream's owner may set.
pub const OWN_COUNT_PER_S_MAX: u64 = 1_000_000;

/// A request is admitted and retried as a whole. These are Kinesis' numbers.
pub const PUT_RECORDS_MAX: usize = 500;
pub const PUT_BYTES_MAX: u64 = 5 * MIB;
/// For streams whose records may exceed 1 MiB.
pub const PUT_BYTES_MAX_LARGE: u64 = 10 * MIB;
/// The records of one AppendSlices call: a megabyte of small ones. One slice has at most [`PUT_RECORDS_MAX`], so that a node can
/// pass it on as a put.
pub const APPEND_RECORDS_MAX: usize = 10_000;
pub const GET_RECORDS_MAX: usize = 10_000;
pub const GET_BYTES_MAX: u64 = 10 * MIB;
/// The maximum size of a log entry: large enough for the largest request, small enough to send within a heartbeat or
/// two.
pub const BATCH_BYTES_MAX: u64 = 16 * MIB;

/// Kinesis' limits for an account: open shards, and streams in on-demand mode. Only the Kinesis API has accounts, and
/// checks these if `kinesis_call_limits` is set. A cluster has no limit on its shards.
pub const ACCOUNT_SHARDS_MAX: i64 = 20_000;
pub const ACCOUNT_ON_DEMAND_MAX: i64 = 50;

pub const PARTITION_KEY_CHARS_MAX: usize = 256;

/// Headers of one record. Readers search them one by one.
pub const HEADERS_MAX: usize = 64;

/// Bytes of one record's encoded metadata. That leaves room for W3C's trace context and its 8 KiB of baggage.
pub const METADATA_BYTES_MAX: usize = 16 << 10;
pub const STREAM_NAME_CHARS_MAX: usize = 128;
/// The name that a reader gives itself. Leaders keep it for each of the reader's shards.
pub const READER_CHARS_MAX: usize = 128;
/// Enough for an account, a dot and the name of any region.
pub const NAMESPACE_CHARS_MAX: usize = 64;
/// A node's address as `host:port`. A DNS name has at most 253 characters.
pub const ADDRESS_CHARS_MAX: usize = 260;

/// Kinesis' bounds: a day by default, a week unless the cluster's settings allow more, and a year at most. The minimum
/// in Kinesis, and in our Kinesis API, is a day. Braid's own API allows an hour, for data that is only passed through.
pub const RETENTION_MS_DEFAULT: u64 = 24 * HOUR_MS;
pub const RETENTION_MS_MIN: u64 = HOUR_MS;
pub const RETENTION_MS_MAX: u64 = 168 * HOUR_MS;
pub const RETENTION_MS_CEILING: u64 = 8_760 * HOUR_MS;

/// Objects of one Raft group below feature level 16, where each of its checkpoints has about 35 bytes for each.
pub const OBJECTS_PER_GROUP_MAX: usize = 400_000;

/// Long enough for any polling loop, and short enough that a leaked token is of little use.
pub const ITERATOR_MS_MAX: u64 = 5 * 60 * 1000;

/// The limit of UpdateShardCount. It keeps a stream's shard map below a megabyte.
pub const SHARDS_PER_STREAM_MAX: u32 = 10_000;
/// Maximum number of UpdateShardCount calls per stream and day, as in Kinesis. Each call may create and close thousands
/// of shards, and these are listed until their records are past retention.
pub const SHARD_COUNT_CALLS: usize = 10;
pub const SHARD_COUNT_CALLS_MS: u64 = 24 * HOUR_MS;
/// Maximum number of concurrent splits and merges in one stream. Writers to those shards wait for some milliseconds, so
/// this should be a small part of a large stream.
pub const STEPS_AT_ONCE: usize = 32;
/// Kinesis' numbers. These attributes are in the catalog, and so in every node's memory.
pub const TAGS_MAX: usize = 50;
pub const TAG_KEY_CHARS_MAX: usize = 128;
pub const TAG_VALUE_CHARS_MAX: usize = 256;
pub const POLICY_BYTES_MAX: usize = 20 * KIB as usize;
pub const KEY_ID_CHARS_MAX: usize = 2048;
/// Maximum number of registered consumers per stream, and how many of them may be in status CREATING.
pub const CONSUMERS_MAX: usize = 20;
pub const CONSUMERS_CREATING_MAX: usize = 5;
/// Maximum number of namespaces with account settings; the same as the number of streams.
pub const ACCOUNTS_MAX: usize = 10_000;
/// Length of a user's name. IAM allows 64 characters, but names of Kubernetes' service accounts are longer.
pub const USER_NAME_CHARS_MAX: usize = 256;
/// IAM's numbers for users and a managed policy.
pub const USERS_MAX: usize = 5_000;
pub const USER_POLICY_BYTES_MAX: usize = 6_144;
/// Roles are in every node's memory, and one response lists them with their policies and their issuers' keys.
pub const ROLES_MAX: usize = 500;
/// An issuer's public keys, without their certificates: about twenty RSA keys.
pub const ISSUER_KEYS_BYTES_MAX: usize = 8 << 10;
/// A role's issuer, and its audience.
pub const ISSUER_BYTES_MAX: usize = 512;
/// A subject, as in OpenID Connect.
pub const SUBJECT_BYTES_MAX: usize = 255;
/// What each subject of a role may write, unless the role says otherwise: a tenth of a shard.
pub const SUBJECT_RECORDS_PER_S: u64 = 100;
pub const SUBJECT_BYTES_PER_S: u64 = 100 * KIB;
/// Access keys of one user. Two are enough to replace a key; a user may also have several programs.
pub const ACCESS_KEYS_MAX: usize = 10;
/// Length of an access key's id, as in IAM.
pub const ACCESS_KEY_CHARS_MAX: usize = 128;
/// Keys of one stream, former ones included: enough for a new one every four days, since records are kept for a year at
/// most.
pub const STREAM_KEYS_MAX: usize = 100;
/// The initial and smallest number of shards of a stream in on-demand mode, as in Kinesis.
pub const SHARDS_ON_DEMAND: u32 = 4;
/// The largest number of shards that on-demand mode creates by itself. Kinesis' default is the same, 200 MiB/s. It
/// limits the effect of a runaway load to hundreds of shards.
pub const SHARDS_ON_DEMAND_MAX: u32 = 200;
/// The catalog is in every node's memory and in every checkpoint, so its size must be limited.
pub const STREAMS_MAX: usize = 10_000;
pub const NODES_MAX: usize = 1_000;
pub const GROUPS_MAX: usize = 10_000;

/// Tables in a data group, for each [budget](crate::tables::Budget). They are for the leases of consumer applications: two or three for each.
pub const TABLES_MAX: usize = 1_000;

/// An item of a table, in bytes. A lease has some hundred.
pub const ITEM_BYTES_MAX: usize = 64 << 10;

/// All items of one budget's tables in a data group, in bytes. They are in the memory of three nodes, and in each checkpoint.
pub const TABLES_BYTES_MAX: usize = 64 << 20;

/// An account may use at most one part in this many of the tables and of their bytes, so that it can't block the consumers of
/// other accounts.
pub const TABLES_SHARE: usize = 2;

/// Things, rules and policies may exceed the devices' budget by this, so that devices can't lock their operators out.
pub const REGISTRY_RESERVE_BYTES: usize = 8 << 20;

/// How long a transaction's idempotency token is valid, as in DynamoDB.
pub const TABLE_TOKEN_VALID_MS: u64 = 600_000;

/// Idempotency tokens that a data group remembers, for each budget. Each takes 54 bytes in every checkpoint.
pub const TABLE_TOKENS_MAX: usize = 100_000;

/// An item of the device store: an MQTT payload of 128 KiB with its properties. A hundred of them fit into one response.
pub const STORE_ITEM_BYTES_MAX: usize = 160 << 10;
/// Its partition key, and its sort key.
pub const STORE_KEY_BYTES_MAX: usize = 1_024;
/// The items of one transaction, as in DynamoDB. They are one log entry.
pub const STORE_WRITE_BYTES_MAX: usize = 4 << 20;
/// An account's rows in one partition. A migration makes their callers wait while it copies them.
pub const STORE_PARTITION_BYTES_MAX: u64 = 64 << 20;

/// How long a group remembers a producer that numbers its records, at least. A record's number is also remembered for as
/// long as the record is kept. No client repeats a call for nearly as long.
pub const PRODUCER_MS: u64 = 24 * HOUR_MS;

/// The producers that a group remembers, plus the hash ranges to which each has written. An entry has some
/// hundred bytes, in the memory of three nodes and in each checkpoint. A full group still admits a stream's producers up to an
/// equal share of this.
pub const PRODUCERS_MAX: usize = 100_000;

/// The ranges of hash keys in which a producer counts, in one shard. One call can add some hundred beyond that.
pub const PRODUCER_AREAS_MAX: usize = 1_000;

/// Consumer groups in a data group. Its leader looks at each of them every second.
pub const CONSUMER_GROUPS_MAX: usize = 1_000;

/// Shards that a consumer group reads at the same time: as many as a stream can have.
pub const GROUP_LEASES_MAX: usize = SHARDS_PER_STREAM_MAX as usize;

/// Metadata of one commit.
pub const COMMIT_METADATA_BYTES_MAX: usize = 8 << 10;
/// Metadata of all shards of a consumer group: its description must fit into one message.
pub const GROUP_METADATA_BYTES_MAX: usize = 10 << 20;
/// Metadata of all consumer groups in a data group: each of its checkpoints contains it.
pub const CLUSTER_METADATA_BYTES_MAX: usize = 32 << 20;

/// Member names that a consumer group remembers: one for each shard of the largest stream, and a standby for each.
pub const GROUP_MEMBERS_MAX: usize = 2 * GROUP_LEASES_MAX;

/// Former members whose names a consumer group remembers, so that an older process stays fenced after the newer one has left.
pub const GROUP_FORMER_MEMBERS_KEPT: usize = 64;

/// Resources of all kinds for every three nodes. Each has up to two consumer groups.
pub const RESOURCES_MAX: usize = 250;
/// Resources in a cluster of any size. Every worker runs all of them, and reports on them in one call.
pub const RESOURCES_CEILING: usize = 2_000;
/// One version of a schema, a reference table or a dashboard. It fits into a call between nodes.
pub const DOCUMENT_BYTES_MAX: usize = 480 << 10;

/// All documents of one kind, with their older versions. They are in every node's memory.
pub const DOCUMENTS_BYTES_MAX: usize = 16 << 20;

/// The documents of one kind. One response lists them.
pub const DOCUMENTS_MAX: usize = 10_000;

/// A resource's encoded spec. It is in every node's memory, and in every checkpoint of the catalog.
pub const RESOURCE_SPEC_BYTES_MAX: usize = 96 << 10;
/// The state that a resource's workers share, such as an inferred schema.
pub const RESOURCE_STATE_BYTES_MAX: usize = 64 << 10;
/// One secret of a resource, as for the access key of Firehose's HTTP endpoints.
pub const SECRET_BYTES_MAX: usize = 4_096;
/// Secrets of one resource.
pub const SECRETS_MAX: usize = 8;
/// The token by which the cluster recognizes a retried create or update of a resource.
pub const REQUEST_TOKEN_BYTES_MAX: usize = 64;
/// Workers of a cluster. One node keeps their reports in memory.
pub const WORKERS_MAX: usize = 100;
/// A worker's name.
pub const WORKER_NAME_BYTES_MAX: usize = 128;
/// A worker's reason for waiting.
pub const WAITING_BYTES_MAX: usize = 1_000;
/// How long a worker's reports last without a heartbeat: as long as its leases.
pub const WORKER_REPORT_MS: u64 = 10_000;

/// How long a group remembers a dropped stream, in group time, so that a delayed `OpenShards` cannot bring it back. No
/// proposal is delayed for nearly as long.
pub const DROPPED_MS: u64 = 24 * HOUR_MS;

/// The last time that fits into the nine hex digits of seconds in a sequence number (the year 4147). Replicated times
/// are clamped to it, so that a wrong clock cannot produce a number that cannot be encoded.
pub const TIME_MS_MAX: u64 = ((1 << 36) - 1) * 1000 + 999;

/// The limits of one shard, with defaults filled in. Rates are per second.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Limits {
    pub write_bytes_per_s: u64,
    pub write_records_per_s: u64,
    pub read_bytes_per_s: u64,
    pub read_calls_per_s: u64,
    /// Data and partition key together.
    pub record_bytes_max: u64,
}

impl Limits {
    pub const DEFAULT: Limits = Limits {
        write_bytes_per_s: WRITE_BYTES_PER_S,
        write_records_per_s: WRITE_RECORDS_PER_S,
        read_bytes_per_s: READ_BYTES_PER_S,
        read_calls_per_s: READ_CALLS_PER_S,
        record_bytes_max: RECORD_BYTES_MAX,
    };

    /// The maximum size of one PutRecords call, data plus partition keys, in bytes.
    pub fn put_bytes_max(&self) -> u64 {
        match self.record_bytes_max > RECORD_BYTES_MAX {
            true => PUT_BYTES_MAX_LARGE,
            false => PUT_BYTES_MAX,
        }
    }

    /// The number of shards that take `mibps` of writes together, but no more than a stream may have.
    pub fn shards_for(&self, mibps: u32) -> u32 {
        let shards = (u64::from(mibps) * MIB).div_ceil(self.write_bytes_per_s);
        shards.min(SHARDS_PER_STREAM_MAX.into()) as u32
    }

    /// The writes that `shards` take together, in whole MiB/s.
    pub fn write_mibps(&self, shards: u32) -> u32 {
        u32::try_from(self.write_bytes_per_s.saturating_mul(shards.into()) / MIB).unwrap_or(u32::MAX)
    }
}

impl Default for Limits {
    fn default() -> Limits {
        Limits::DEFAULT
    }
}

/// The limits that a stream sets itself. `None` means the default.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LimitOverrides {
    pub write_bytes_per_s: Option<u64>,
    pub write_records_per_s: Option<u64>,
    pub read_bytes_per_s: Option<u64>,
    pub read_calls_per_s: Option<u64>,
    pub record_bytes_max: Option<u64>,
}

impl LimitOverrides {
    pub fn resolve(&self) -> Limits {
        let base = Limits::DEFAULT;
        Limits {
            write_bytes_per_s: self.write_bytes_per_s.unwrap_or(base.write_bytes_per_s),
            write_records_per_s: self.write_records_per_s.unwrap_or(base.write_records_per_s),
            read_bytes_per_s: self.read_bytes_per_s.unwrap_or(base.read_bytes_per_s),
            read_calls_per_s: self.read_calls_per_s.unwrap_or(base.read_calls_per_s),
            record_bytes_max: self.record_bytes_max.unwrap_or(base.record_bytes_max),
        }
    }

    /// These limits, and those of `others` where these have none.
    pub fn over(self, others: LimitOverrides) -> LimitOverrides {
        LimitOverrides {
            write_bytes_per_s: self.write_bytes_per_s.or(others.write_bytes_per_s),
            write_records_per_s: self.write_records_per_s.or(others.write_records_per_s),
            read_bytes_per_s: self.read_bytes_per_s.or(others.read_bytes_per_s),
            read_calls_per_s: self.read_calls_per_s.or(others.read_calls_per_s),
            record_bytes_max: self.record_bytes_max.or(others.record_bytes_max),
        }
    }

    /// Whether any limit per second is set.
    pub fn has_rates(self) -> bool {
        LimitOverrides { record_bytes_max: None, ..self } != LimitOverrides::default()
    }

    /// Checks what an owner asks for. Stricter than [`check`](LimitOverrides::check), which decides the same on all
    /// nodes and for all streams that there ever were.
    pub fn check_asked(&self) -> Result<(), LimitError> {
        let (min, max) = (OWN_BYTES_PER_S_MIN, OWN_BYTES_PER_S_MAX);
        within("write_bytes_per_s", self.write_bytes_per_s, min, max)?;
        within("read_bytes_per_s", self.read_bytes_per_s, min, max)?;
        within("write_records_per_s", self.write_records_per_s, 1, OWN_COUNT_PER_S_MAX)?;
        within("read_calls_per_s", self.read_calls_per_s, 1, OWN_COUNT_PER_S_MAX)?;
        self.check()
    }

    pub fn check(&self) -> Result<(), LimitError> {
        let rates = [
            ("write_bytes_per_s", self.write_bytes_per_s),
            ("write_records_per_s", self.write_records_per_s),
            ("read_bytes_per_s", self.read_bytes_per_s),
            ("read_calls_per_s", self.read_calls_per_s),
        ];
        for (limit, value) in rates {
            within(limit, value, 1, RATE_CEILING)?;
        }
        within("record_bytes_max", self.record_bytes_max, RECORD_BYTES_FLOOR, RECORD_BYTES_CEILING)
    }
}

fn within(limit: &'static str, value: Option<u64>, min: u64, max: u64) -> Result<(), LimitError> {
    match value {
        Some(value) if !(min..=max).contains(&value) => Err(LimitError { limit, value, min, max }),
        _ => Ok(()),
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LimitError {
    pub limit: &'static str,
    pub value: u64,
    pub min: u64,
    pub max: u64,
}

impl fmt::Display for LimitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LimitError { limit, value, min, max } = self;
        let (size, min_size, max_size) = (Size(*value), Size(*min), Size(*max));
        match *limit {
            "record_bytes_max" => write!(f, "a record size of {size} is not allowed: {min_size} to {max_size}"),
            "write_bytes_per_s" => {
                write!(f, "a write rate of {size} per second is not allowed: {min_size} to {max_size}")
            }
            "read_bytes_per_s" => {
                write!(f, "a read rate of {size} per second is not allowed: {min_size} to {max_size}")
            }
            "write_records_per_s" => write!(f, "{value} records written per second are not allowed: {min} to {max}"),
            "read_calls_per_s" => write!(f, "{value} read calls per second are not allowed: {min} to {max}"),
            _ => write!(f, "{limit} of {value} is not allowed: {min} to {max}"),
        }
    }
}

impl std::error::Error for LimitError {}

/// A number of bytes as people write it, such as `64KiB`. Exact.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Size(pub u64);

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [("GiB", 1024 * MIB), ("MiB", MIB), ("KiB", KIB)];
        match units.into_iter().find(|(_, unit)| self.0 >= *unit && self.0.is_multiple_of(*unit)) {
            Some((name, unit)) => write!(f, "{}{name}", self.0 / unit),
            None => write!(f, "{}B", self.0),
        }
    }
}

/// A time span in milliseconds as people write it, such as `7d` or `1h30m`. Exact.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Span(pub u64);

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 == 0 {
            return f.write_str("0s");
        }
        let mut rest = self.0;
        for (name, unit) in [("d", 24 * HOUR_MS), ("h", HOUR_MS), ("m", 60_000), ("s", 1_000), ("ms", 1)] {
            if rest >= unit {
                write!(f, "{}{name}", rest / unit)?;
                rest %= unit;
            }
        }
        Ok(())
    }
}
