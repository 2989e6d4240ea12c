"""What admin calls return."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta

from braid._metadata import EPOCH
from braid.v1 import braid_pb2 as v1


@dataclass(frozen=True)
class Limits:
    """The limits of each shard of a stream. None leaves a limit at its default, or unchanged in an update."""

    write_bytes_per_s: int | None = None
    write_records_per_s: int | None = None
    read_bytes_per_s: int | None = None
    read_calls_per_s: int | None = None
    max_record_bytes: int | None = None


@dataclass(frozen=True)
class StreamDescription:
    """A stream and its settings. `status` is "CREATING", "ACTIVE", "UPDATING" or "DELETING".

    Attributes:
        compressed: Whether its new records are compressed.
        takes_metadata: Whether its records may have headers and a producer's time. That needs feature level 21.
    """

    name: str
    status: str
    created: datetime
    retention: timedelta
    open_shards: int
    limits: Limits
    tags: dict[str, str]
    encrypted: bool
    arn: str
    local_retention: timedelta | None = None
    deletion_protection: bool = False
    compressed: bool = False
    takes_metadata: bool = False

    @classmethod
    def from_message(cls, stream: v1.StreamDescription) -> StreamDescription:
        status = stream.status if stream.status in v1.StreamStatus.values() else v1.STREAM_STATUS_UNSPECIFIED
        is_tiered = stream.HasField("local_retention_ms")
        return cls(
            name=stream.stream_name,
            status=v1.StreamStatus.Name(status).removeprefix("STREAM_STATUS_"),
            created=EPOCH + timedelta(milliseconds=stream.created_ms),
            retention=timedelta(milliseconds=stream.retention_ms),
            open_shards=stream.open_shard_count,
            limits=Limits(**{name: getattr(stream.limits, name) for name in vars(Limits())}),
            tags={tag.key: tag.value for tag in stream.tags},
            encrypted=stream.encrypted,
            arn=stream.arn,
            local_retention=timedelta(milliseconds=stream.local_retention_ms) if is_tiered else None,
            deletion_protection=stream.deletion_protection,
            compressed=stream.compressed,
            takes_metadata=stream.takes_metadata,
        )


@dataclass(frozen=True)
class Shard:
    """A shard. Both ends of its hash range are inclusive. A closed shard takes no records."""

    id: str
    starting_hash_key: int
    ending_hash_key: int
    starting_sequence_number: str
    parents: tuple[str, ...]
    is_open: bool

    @classmethod
    def from_message(cls, shard: v1.Shard) -> Shard:
        return cls(
            id=shard.shard_id,
            starting_hash_key=int(shard.hash_key_range.starting_hash_key),
            ending_hash_key=int(shard.hash_key_range.ending_hash_key),
            starting_sequence_number=shard.sequence_number_range.starting_sequence_number,
            parents=tuple(filter(None, (shard.parent_shard_id, shard.adjacent_parent_shard_id))),
            is_open=not shard.sequence_number_range.ending_sequence_number,
        )


@dataclass(frozen=True)
class GroupShard:
    """A consumer group's state in one shard: its holder, and the sequence number of the last committed record."""

    member: str | None
    committed: str | None
    finished: bool


@dataclass(frozen=True)
class GroupDescription:
    """A consumer group, its live members, and the shards that it has begun."""

    name: str
    members: list[str]
    shards: dict[str, GroupShard]

    @classmethod
    def from_message(cls, group: v1.ConsumerGroupDescription) -> GroupDescription:
        shards = {
            shard.shard_id: GroupShard(shard.member or None, shard.sequence_number or None, shard.finished)
            for shard in group.shards
        }
        return cls(group.group_name, list(group.members), shards)
