"""A reader of a whole stream. Invariant: a shard starts only when its parents are read to their ends."""

from __future__ import annotations

import asyncio
import itertools
import secrets
from collections.abc import Mapping, Sequence

from braid._consumer import Consumer, Offer
from braid._descriptions import Shard
from braid._errors import BraidError
from braid._positions import list_shard_messages, with_new_shards
from braid._shard_reader import ShardReader, after
from braid._transport import Transport, backoff
from braid.v1 import braid_pb2 as v1


class AsyncReader(Consumer):
    """Reads all shards of a stream, through splits and merges. Each partition key's records come once and in order."""

    def __init__(
        self,
        transport: Transport,
        stream: str,
        shards: Sequence[v1.Shard],
        positions: Mapping[str, str],
        *,
        name: str | None,
        max_batch_records: int,
    ) -> None:
        super().__init__(transport, stream, max_batch_records)
        self._name = name or f"reader-{secrets.token_hex(8)}"
        self._tracks_lag = name is not None
        self._positions = dict(positions)
        self._parents: dict[str, tuple[str, ...]] = {}
        self._groups: dict[str, int] = {}
        self._listing = asyncio.Lock()
        self._add_shards(shards)
        self._start_ready_shards()

    def checkpoint(self) -> dict[str, str]:
        """The position after the last returned batch. Store it as JSON, and pass it as `start` to continue."""
        # In this order, because the loop's thread may finish the batch in between.
        offer = self._current
        positions = dict(self._positions)
        if offer is not None and offer.is_claimed:
            _advance(positions, offer)
        return positions

    def _on_processed(self, offer: Offer) -> None:
        _advance(self._positions, offer)
        if offer.batch.end_of_shard:
            self._stop(offer.batch.shard_id)
            self._start_ready_shards()

    async def _on_end(self, children: Sequence[str]) -> None:
        """Lists the shards until the children are among them: a node's listing may be slightly out of date."""
        async with self._listing:
            if children and self._positions.keys() >= set(children):
                return
            for attempt in itertools.count(1):
                try:
                    self._add_shards(await list_shard_messages(self._transport, self._stream))
                    if not children or self._positions.keys() >= set(children):
                        return
                except BraidError as error:
                    if not error.retryable:
                        raise
                await asyncio.sleep(backoff(attempt, 0))

    def _add_shards(self, messages: Sequence[v1.Shard]) -> None:
        listed = [Shard.from_message(message) for message in messages]
        self._groups = {message.shard_id: message.group for message in messages}
        self._positions = with_new_shards(self._positions, listed)
        known = self._parents | {shard.id: shard.parents for shard in listed}
        self._parents = {shard_id: known.get(shard_id, ()) for shard_id in self._positions}

    def _start_ready_shards(self) -> None:
        for shard_id, position in self._positions.items():
            if shard_id not in self._tasks and not any(parent in self._positions for parent in self._parents[shard_id]):
                self._start(
                    ShardReader(
                        self._transport,
                        self._stream,
                        shard_id,
                        after(position),
                        name=self._name,
                        tracks_lag=self._tracks_lag,
                        tip=self._tips.watch(shard_id, self._groups.get(shard_id, 0)),
                    )
                )


def _advance(positions: dict[str, str], offer: Offer) -> None:
    """Moves a shard's position past the batch. A finished shard stays finished."""
    shard_id = offer.batch.shard_id
    if offer.batch.end_of_shard:
        positions.pop(shard_id, None)
    elif shard_id in positions:
        positions[shard_id] = offer.position
