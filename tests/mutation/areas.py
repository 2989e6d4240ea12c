"""The code whose mutants the simulator judges: by area, a glob and a regular expression for the functions' names."""

from workspace import Sources

ALL = ".*"

Areas = dict[str, Sources]

NODE: Areas = {
    "compaction": {
        "core/log/src/hollow.rs": ALL,
        "core/log/src/pack.rs": ALL,
        "core/log/src/rewrite.rs": ALL,
        "core/stream/src/group/horizon.rs": ALL,
        "core/raft/src/replication/reclaim.rs": ALL,
        "node/src/service/tables/device_store.rs": "tend_device_store|compact",
    },
    "trimming": {
        "core/log/src/core.rs": "purge",
        "core/log/src/ledger.rs": "purge",
        "core/log/src/log.rs": "purge",
        "core/stream/src/catalog/forgetting.rs": ALL,
        "core/stream/src/device_store.rs": "limit_purge",
        "core/stream/src/group.rs": "trim|forget|drop_stream",
        "core/stream/src/group/gone.rs": ALL,
        "core/stream/src/group/shards.rs": "may_trim|trim|remove_stream|remove_closed",
        "node/src/control/forget.rs": ALL,
        "node/src/maintenance/trim.rs": ALL,
        "core/raft/src/replication/group.rs": "purge_before|trigger_purge",
        "core/raft/src/replication/log_store.rs": "purge",
    },
    "tiering": {
        "core/stream/src/**/tier*.rs": ALL,
        "node/src/read/cold.rs": ALL,
        "node/src/service/controllers/tiering.rs": ALL,
        "node/src/service/controllers/tiering/*.rs": ALL,
        "node/src/tier/**/*.rs": ALL,
    },
    "shard moves": {
        "core/stream/src/**/extent*.rs": ALL,
        "core/stream/src/catalog/shard_moves.rs": ALL,
        "core/stream/src/group/inheritance.rs": ALL,
        "core/stream/src/group/opening.rs": ALL,
        "node/src/control/producer_copy.rs": ALL,
        "node/src/read/former.rs": ALL,
        "node/src/service/cluster/extents.rs": ALL,
        "node/src/service/controllers/retention.rs": "(?!raise_retention_ceiling).*",
        "node/src/service/controllers/shard_moves.rs": ALL,
        "node/src/service/group_readers.rs": "ask_former|serve_former",
        "node/src/service/peers.rs": "on_extents|serve_extents",
    },
    "replica moves": {
        "core/stream/src/catalog/move_steps.rs": ALL,
        "core/stream/src/catalog/moving.rs": ALL,
        "core/stream/src/healing.rs": ALL,
        "core/stream/src/moves.rs": ALL,
        "node/src/control/moved_away.rs": ALL,
        "node/src/control/replicas.rs": ALL,
        "node/src/service/controllers/healing.rs": ALL,
        "node/src/service/status/mod.rs": "measure_rooms",
    },
    "migrations": {
        "core/stream/src/*/slots.rs": ALL,
        "core/stream/src/catalog/homes.rs": ALL,
        "core/stream/src/migration.rs": ALL,
        "node/src/service/homes.rs": ALL,
        "node/src/service/controllers/migrations.rs": ALL,
        "node/src/service/peers.rs": "on_slots|serve_slots",
    },
    "fencing": {
        "core/stream/src/consumer_group/incarnations.rs": ALL,
        "core/stream/src/group/producers.rs": ALL,
        "node/src/service/groups/fencing.rs": ALL,
        "node/src/service/write/producers.rs": ALL,
    },
}

RUNNER: Areas = {
    "protocol": {
        "pipeline/runner/src/runner/commit/*.rs": ALL,
        "pipeline/runner/src/runner/error_stream.rs": ALL,
        "pipeline/runner/src/runner/ledger.rs": ALL,
        "pipeline/runner/src/runner/shard.rs": ALL,
    },
    "files": {"pipeline/runner/src/sinks/files/staging.rs": ALL},
    "Iceberg": {
        "pipeline/runner/src/sinks/iceberg/positions.rs": ALL,
        "pipeline/runner/src/sinks/iceberg/publish.rs": ALL,
    },
}

# By the value of `--code`: its areas, and the simulator's profile that runs them.
CODE: dict[str, Areas] = {"node": NODE, "runner": RUNNER}
PROFILES = {"node": "mixed", "runner": "deliveries"}
