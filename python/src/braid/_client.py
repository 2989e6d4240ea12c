"""The asyncio client of one cluster."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from google.protobuf.message import Message

from braid._consumer import Consumer
from braid._descriptions import StreamDescription
from braid._settings import File, Settings
from braid._stream import AsyncStream
from braid._transport import Effect, Response, Transport
from braid.v1 import braid_pb2 as v1

if TYPE_CHECKING:
    from typing_extensions import Self

_METHODS = {method.input_type.full_name: method for method in v1.DESCRIPTOR.services_by_name["Braid"].methods}


class AsyncClient:
    """A client of one cluster, for one event loop. It connects on first use.

    Args:
        endpoints: "host:port" or "https://host:port"; several as a list or separated by commas, so that a node may be
            down. By default BRAID_ENDPOINT, or the nodes of `braid dev`.
        ca: A PEM file with the CA of the nodes' certificates. By default BRAID_CA.
        key: An access key, "ID:SECRET". By default BRAID_KEY.
        key_file: A file with the access key. By default BRAID_KEY_FILE.
        timeout: Seconds for a call with all its retries.
        request_timeout: Seconds for one attempt. Keep it longer than an election.
        zone: The zone that this client runs in. It then prefers the endpoints in that zone. By default BRAID_CLIENT_ZONE.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        ca: File | None = None,
        key: str | None = None,
        key_file: File | None = None,
        timeout: float = 30,
        request_timeout: float = 10,
        zone: str | None = None,
    ) -> None:
        self._transport = Transport(Settings.load(endpoints, ca, key, key_file, timeout, request_timeout, zone))

    def stream(self, name: str) -> AsyncStream:
        """Returns the stream of this name, without a call."""
        return AsyncStream(self._transport, name)

    async def streams(self) -> list[StreamDescription]:
        """Returns all streams, in the order of their names."""
        streams: list[StreamDescription] = []
        request = v1.ListStreamsRequest(limit=1_000)
        while True:
            page = await self._transport.call(request, v1.ListStreamsResponse)
            streams.extend(map(StreamDescription.from_message, page.streams))
            if not page.next_token:
                return streams
            request.next_token = page.next_token

    async def call(self, request: Message, response: type[Response], *, idempotent: bool = False) -> Response:
        """Makes any unary call of braid.proto, with the client's credentials and failover.

        A call whose response is lost raises `OutcomeUnknownError`. With `idempotent`, it is repeated first.
        """
        method = _METHODS.get(request.DESCRIPTOR.full_name)
        if method is None or method.server_streaming or method.output_type is not response.DESCRIPTOR:
            raise TypeError(f"no unary call takes {type(request).__name__} and returns {response.__name__}")
        return await self._transport.call(request, response, Effect.IDEMPOTENT if idempotent else Effect.ONCE)

    async def close(self) -> None:
        """Closes the client's producers and consumers, then its connections."""
        for handle in self._transport.handles:
            if isinstance(handle, Consumer):
                handle._note_exception()  # the handles close in other tasks
        await self._transport.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()
