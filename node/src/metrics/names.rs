//! All series that use the facade: name, kind, unit and description.
//!
//! Invariant: a name is never reused with another meaning; units are part of the name.

use metrics::Unit;

use super::NO_UNIT;

pub enum Kind {
    Counter,
    Gauge,
    Histogram,
}

pub const BUILD_INFO: &str = "braid_build_info";
pub const REQUEST_SECONDS: &str = "braid_request_duration_seconds";
pub const REQUESTS: &str = "braid_requests_total";
pub const WRITE_REQUESTS: &str = "braid_write_requests_total";
pub const REQUESTS_SHED: &str = "braid_requests_shed_total";
pub const REQUESTS_FORWARDED: &str = "braid_requests_forwarded_total";
pub const REQUESTS_IN_FLIGHT: &str = "braid_requests_in_flight";
pub const GROUP_LEADER: &str = "braid_group_leader";
pub const GROUP_TERM: &str = "braid_group_term";
pub const GROUP_COMMITTED: &str = "braid_group_committed_index";
pub const GROUP_APPLIED: &str = "braid_group_applied_index";
pub const GROUP_LAST: &str = "braid_group_last_log_index";
pub const GROUP_PURGED: &str = "braid_group_purged_index";
pub const GROUP_SHARDS: &str = "braid_group_shards";
pub const GROUP_CONSUMER_GROUPS: &str = "braid_group_consumer_groups";
pub const GROUP_STORE_BYTES: &str = "braid_group_store_bytes";
pub const LOG_FSYNCS: &str = "braid_log_fsyncs_total";
pub const LOG_BYTES: &str = "braid_log_written_bytes_total";
pub const LOG_ENTRIES: &str = "braid_log_entries_total";
pub const LOG_KEPT: &str = "braid_log_kept_bytes";
pub const LOG_QUEUED: &str = "braid_log_queued_bytes";
pub const GROUP_LAG: &str = "braid_group_lag_entries";
pub const GROUP_DAMAGED: &str = "braid_group_damaged";
pub const GROUP_REPAIRED: &str = "braid_group_repaired_segments_total";
pub const DISK_WRITES: &str = "braid_disk_writes_total";
pub const DISK_BYTES_WRITTEN: &str = "braid_disk_written_bytes_total";
pub const DISK_FSYNCS: &str = "braid_disk_fsyncs_total";
pub const CERTIFICATE_EXPIRES: &str = "braid_peer_certificate_expiry_timestamp_seconds";
pub const BACKUP_AGE: &str = "braid_backup_age_seconds";
pub const BACKUP_MAX_AGE: &str = "braid_backup_max_age_seconds";
pub const OPEN_PORTS: &str = "braid_open_ports";
pub const LINK_FAULT: &str = "braid_peer_link_fault";
pub const PEER_BYTES: &str = "braid_peer_bytes_total";
pub const CLOCK_OFFSET: &str = "braid_clock_offset_seconds";
pub const DELETION_DELAY: &str = "braid_deletion_delay_seconds";
pub const DISK_FREE: &str = "braid_disk_free_bytes";
pub const DISK_SIZE: &str = "braid_disk_size_bytes";
pub const REPLICAS_DOWN: &str = "braid_replicas_down";
pub const CHECK_FAILING: &str = "braid_health_check_failing";
pub const SINGLE_COPY: &str = "braid_single_copy";
pub const CLUSTER_KEY_MISSING: &str = "braid_cluster_key_missing";
pub const LIMIT_USED: &str = "braid_shared_limit_used_ratio";
pub const MEMORY_HELD: &str = "braid_memory_held_bytes";
pub const MEMORY_LIMIT: &str = "braid_memory_limit_bytes";
pub const READ_AHEAD: &str = "braid_read_ahead_bytes";
pub const OBJECT_REQUESTS: &str = "braid_object_store_requests_total";
pub const OBJECT_ERRORS: &str = "braid_object_store_errors_total";
pub const OBJECT_TRANSFERRED: &str = "braid_object_store_transferred_bytes_total";
pub const OBJECT_LOST: &str = "braid_object_store_lost_total";
pub const OBJECT_STORE_UP: &str = "braid_object_store_up";
pub const OBJECT_UPLOAD_LAG: &str = "braid_object_store_upload_lag_seconds";
pub const OBJECT_STORED: &str = "braid_object_store_stored_bytes";
pub const OBJECT_CACHED: &str = "braid_object_store_cached_bytes";

pub const FACADE: &[(&str, Kind, Unit, &str)] = &[
    (BUILD_INFO, Kind::Gauge, NO_UNIT, "Always 1; the label says which version runs."),
    (
        REQUEST_SECONDS,
        Kind::Histogram,
        Unit::Seconds,
        "From a request's arrival to its answer's first byte, by method.",
    ),
    (REQUESTS, Kind::Counter, NO_UNIT, "Requests answered, by method and gRPC code."),
    (
        WRITE_REQUESTS,
        Kind::Counter,
        NO_UNIT,
        "Requests that write records, of all APIs and methods, by gRPC code. OK includes those with some refused records.",
    ),
    (
        REQUESTS_SHED,
        Kind::Counter,
        NO_UNIT,
        "Requests refused because too many were being served, in all or for one stream.",
    ),
    (REQUESTS_FORWARDED, Kind::Counter, NO_UNIT, "Requests sent on to the leader's node."),
    (REQUESTS_IN_FLIGHT, Kind::Gauge, NO_UNIT, "Requests being served."),
    (GROUP_LEADER, Kind::Gauge, NO_UNIT, "1 where this node leads the Raft group, else 0."),
    (GROUP_TERM, Kind::Gauge, NO_UNIT, "The Raft group's Raft term; it grows with every election."),
    (GROUP_COMMITTED, Kind::Gauge, NO_UNIT, "Last log index known to be on a quorum."),
    (GROUP_APPLIED, Kind::Gauge, NO_UNIT, "Last log index applied."),
    (GROUP_LAST, Kind::Gauge, NO_UNIT, "Last log index this replica has."),
    (GROUP_PURGED, Kind::Gauge, NO_UNIT, "Log indexes up to this one are no longer kept."),
    (GROUP_SHARDS, Kind::Gauge, NO_UNIT, "Shards that live in the Raft group, closed ones included."),
    (GROUP_CONSUMER_GROUPS, Kind::Gauge, NO_UNIT, "Consumer groups whose home is the Raft group."),
    (GROUP_STORE_BYTES, Kind::Gauge, Unit::Bytes, "Size of the device store's rows in the Raft group."),
    (LOG_FSYNCS, Kind::Counter, NO_UNIT, "Times the Raft group's log was fsynced."),
    (LOG_BYTES, Kind::Counter, Unit::Bytes, "Bytes written to the Raft group's log, framing included."),
    (LOG_ENTRIES, Kind::Counter, NO_UNIT, "Entries appended to the Raft group's log."),
    (LOG_KEPT, Kind::Gauge, Unit::Bytes, "Bytes of the Raft group's log kept on disk."),
    (LOG_QUEUED, Kind::Gauge, Unit::Bytes, "Bytes that wait for the disk, of the Raft group's log."),
    (GROUP_LAG, Kind::Gauge, NO_UNIT, "On the leader's node: log entries that the slowest voter lacks. Else 0."),
    (GROUP_DAMAGED, Kind::Gauge, NO_UNIT, "1 if stored data of this replica can't be read, else 0."),
    (GROUP_REPAIRED, Kind::Counter, NO_UNIT, "Corrupt segments that this replica replaced with data of the others."),
    (DISK_WRITES, Kind::Counter, NO_UNIT, "Writes of the whole process, the record index excepted."),
    (DISK_BYTES_WRITTEN, Kind::Counter, Unit::Bytes, "Bytes written by the whole process, the record index excepted."),
    (DISK_FSYNCS, Kind::Counter, NO_UNIT, "Fsyncs of the whole process, the record index excepted."),
    (
        CERTIFICATE_EXPIRES,
        Kind::Gauge,
        Unit::Seconds,
        "When the certificate that this node shows to others expires; 0: it has none.",
    ),
    (
        BACKUP_AGE,
        Kind::Gauge,
        Unit::Seconds,
        "Time since the last good backup began, or since the restore; 0: neither is recorded.",
    ),
    (BACKUP_MAX_AGE, Kind::Gauge, Unit::Seconds, "The setting `backup_max_age_hours`."),
    (
        OPEN_PORTS,
        Kind::Gauge,
        NO_UNIT,
        "Ports that other machines can reach, and that lack certificates, access keys or encryption.",
    ),
    (
        LINK_FAULT,
        Kind::Gauge,
        NO_UNIT,
        "1 if the link to node `peer` has this `fault`, else 0: lossy, small_only (a wrong MTU) or down.",
    ),
    (
        PEER_BYTES,
        Kind::Counter,
        Unit::Bytes,
        "Bytes sent and received on the connections that this node has opened to nodes in `peer_zone`, without TLS and TCP. The sum over all nodes counts each byte once.",
    ),
    (
        CLOCK_OFFSET,
        Kind::Gauge,
        Unit::Seconds,
        "How far the wall clock is ahead of the time that the zones agree on; negative if it is behind.",
    ),
    (
        DELETION_DELAY,
        Kind::Gauge,
        Unit::Seconds,
        "How much too late records are deleted, because the zones' time has jumped forward.",
    ),
    (DISK_FREE, Kind::Gauge, Unit::Bytes, "Free space of the data directory's file system."),
    (DISK_SIZE, Kind::Gauge, Unit::Bytes, "Size of the data directory's file system."),
    (REPLICAS_DOWN, Kind::Gauge, NO_UNIT, "Replicas that should run on this node and do not."),
    (CHECK_FAILING, Kind::Gauge, NO_UNIT, "1 if this health `check` fails on the node, else 0."),
    (SINGLE_COPY, Kind::Gauge, NO_UNIT, "1 if the cluster has several nodes, but one copy."),
    (CLUSTER_KEY_MISSING, Kind::Gauge, NO_UNIT, "1 if the node lacks a cluster key that is in use."),
    (LIMIT_USED, Kind::Gauge, NO_UNIT, "The used part of a `limit`, in the fullest Raft group that the node leads."),
    (MEMORY_HELD, Kind::Gauge, Unit::Bytes, "Bytes held in memory, by part of memory_bytes."),
    (MEMORY_LIMIT, Kind::Gauge, Unit::Bytes, "The most that this part may hold."),
    (
        READ_AHEAD,
        Kind::Gauge,
        Unit::Bytes,
        "Bytes of logs held for consumers that catch up, outside of the page cache.",
    ),
    (
        OBJECT_REQUESTS,
        Kind::Counter,
        NO_UNIT,
        "Requests to the object store, by method, without the S3 client's retries.",
    ),
    (OBJECT_ERRORS, Kind::Counter, NO_UNIT, "Those that failed."),
    (OBJECT_TRANSFERRED, Kind::Counter, Unit::Bytes, "Bytes of the others."),
    (OBJECT_LOST, Kind::Counter, NO_UNIT, "Downloads that found an object missing or corrupt."),
    (OBJECT_STORE_UP, Kind::Gauge, NO_UNIT, "1 if tiering is on and this node reaches the cluster's bucket, else 0."),
    (OBJECT_UPLOAD_LAG, Kind::Gauge, Unit::Seconds, "For how long this node's uploads have been behind."),
    (OBJECT_STORED, Kind::Gauge, Unit::Bytes, "Size of the objects of the Raft groups that this node leads."),
    (OBJECT_CACHED, Kind::Gauge, Unit::Bytes, "Memory of downloaded blocks and indexes."),
];
