"""How a call is made: at which node, with which timeout, and whether it is retried.

Any node serves any call, so the client stays with one endpoint until it fails. With a zone, it looks for an endpoint in
that zone, and returns to it. A write goes to its shards' leader if that is another endpoint, and reachable. The client
never dials other addresses.
Invariant: a request that may have been carried out is repeated only if it is idempotent.
"""

from __future__ import annotations

import asyncio
import base64
import enum
import functools
import itertools
import math
import random
import time
from collections.abc import AsyncGenerator
from typing import TYPE_CHECKING, TypeVar

import grpc
from google.protobuf.message import Message

from braid import _fork, _threads
from braid._errors import BraidError, OutcomeUnknownError, UnavailableError, after_unknown_outcome, call_error
from braid._log import log
from braid._settings import Settings
from braid._tasks import wait_for
from braid.v1 import braid_pb2 as v1

if TYPE_CHECKING:
    from braid._handle import Handle

Response = TypeVar("Response", bound=Message)

# How long to do without a call that a node lacks or a policy forbids, before it is tried again.
FALLBACK_TIME = 60.0

_CONNECT_TIMEOUT = 3.0
# In a request: the client's zone. In the response to it: the node's.
_ZONE_HEADER = "braid-zone"
# How long to stay outside the client's zone after an endpoint there has failed.
_AVOID_TIME = 10.0
# How long to avoid an endpoint that names no zone. It runs a release before 0.3.0, and may be upgraded.
_UNKNOWN_ZONE_TIME = 60.0
# A watch has an event at least every 5 s.
_SILENCE_MAX = 12.0
# A node serves 1,024 calls of a connection at a time. Reads must leave room for the others.
_READS_MAX = 256
_CHANNEL_OPTIONS = (
    # A response has up to 10 MiB of records.
    ("grpc.max_receive_message_length", 32 << 20),
    # By default, gRPC waits up to two minutes before it dials a restarted node again.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    # TCP takes minutes to notice a half-open connection.
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.http2.ping_timeout_ms", 10_000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.use_local_subchannel_pool", 1),
)


class Effect(enum.Enum):
    """What a call changes, and so whether it may be repeated while its outcome is unknown."""

    NONE = enum.auto()
    IDEMPOTENT = enum.auto()
    ONCE = enum.auto()


def backoff(attempt: int, retry_after: float) -> float:
    """Seconds to wait before retry number `attempt`: the node's request, plus 5 ms to 1 s with jitter."""
    grown = min(0.01 * 2.0 ** min(attempt - 1, 10), 1.0)
    return retry_after + (grown + random.uniform(0, max(grown, retry_after / 4))) / 2


class Transport:
    """The connections to one cluster. They belong to the event loop of the first call.

    `zone_address` is an endpoint that is known to be in the client's zone. Calls begin there.
    """

    def __init__(self, settings: Settings, zone_address: str | None = None) -> None:
        self.settings = settings
        self.handles: set[Handle] = set()
        self._channels: dict[str, grpc.aio.Channel] = {}
        self._current = random.randrange(len(settings.addresses))
        self._metadata: tuple[tuple[str, str], ...] = ()
        if settings.key:
            self._metadata = (("authorization", f"Basic {base64.b64encode(settings.key.encode()).decode()}"),)
        if settings.zone:
            self._metadata += ((_ZONE_HEADER, settings.zone),)
        # It is 0 for an endpoint in the client's zone that has not failed since its last response.
        self._avoided_until: dict[str, float] = {}
        if zone_address is not None:
            self._current = settings.addresses.index(zone_address)
            self._avoided_until[zone_address] = 0.0
        self._loop: asyncio.AbstractEventLoop | None = None
        self._closed = False

    @functools.cached_property
    def read_permits(self) -> asyncio.Semaphore:
        """Created in the event loop: before Python 3.10, a semaphore belongs to the loop of its creator."""
        return asyncio.Semaphore(_READS_MAX)

    @property
    def zone_address(self) -> str | None:
        """A working endpoint in the client's zone, if one is known."""
        return next((address for address in self.settings.addresses if self._avoided_until.get(address) == 0.0), None)

    async def call(
        self, request: Message, response: type[Response], effect: Effect = Effect.NONE, timeout: float | None = None
    ) -> Response:
        """Tries one node after another until the call succeeds, fails for good, or `timeout` has passed."""
        deadline = time.monotonic() + (self.settings.timeout if timeout is None else timeout)
        # If a node is silent, half of the time must be left for another one.
        share = 2 if effect is not Effect.ONCE and len(self.settings.addresses) > 1 else 1
        attempts, in_doubt = itertools.count(1), False
        while True:
            try:
                return await self.attempt(request, response, effect, (deadline - time.monotonic()) / share)
            except BraidError as error:
                in_doubt |= isinstance(error, OutcomeUnknownError)
                wait = backoff(next(attempts), error.retry_after)
                if not error.retryable or (in_doubt and effect is Effect.ONCE) or time.monotonic() + wait >= deadline:
                    raise (after_unknown_outcome(error) if in_doubt else error) from None
            await asyncio.sleep(wait)

    async def attempt(
        self, request: Message, response: type[Response], effect: Effect, timeout: float = math.inf, *, prefer: str = ""
    ) -> Response:
        """Sends the request at most once, and waits at most `timeout` and `request_timeout`."""
        timeout = min(timeout, self.settings.request_timeout)
        deadline = time.monotonic() + timeout
        address = prefer if self._is_connected(prefer) else self._choose_address()
        channel = await self._connect(address, min(timeout, _CONNECT_TIMEOUT))
        method: grpc.aio.UnaryUnaryMultiCallable[Message, Response]
        method = channel.unary_unary(_path(request), type(request).SerializeToString, response.FromString)
        try:
            call = method(request, timeout=deadline - time.monotonic(), metadata=self._metadata)
            result = await call
            if self.settings.zone:
                zone = (await call.initial_metadata()).get(_ZONE_HEADER)
                if zone is None:
                    self._avoided_until[address] = time.monotonic() + _UNKNOWN_ZONE_TIME
                else:
                    self._avoided_until[address] = 0.0 if zone == self.settings.zone else math.inf
            return result
        except grpc.aio.AioRpcError as error:
            raise self._failed(address, call_error(error, address, is_write=effect is not Effect.NONE)) from None

    async def watch(self, request: v1.WatchShardsRequest) -> AsyncGenerator[v1.WatchShardsEvent, None]:
        """Yields the events of one watch, without retries."""
        address = self._choose_address()
        channel = await self._connect(address, _CONNECT_TIMEOUT)
        method: grpc.aio.UnaryStreamMultiCallable[Message, v1.WatchShardsEvent]
        method = channel.unary_stream(
            _path(request), v1.WatchShardsRequest.SerializeToString, v1.WatchShardsEvent.FromString
        )
        call = method(request, metadata=self._metadata)
        try:
            while isinstance(event := await wait_for(call.read(), _SILENCE_MAX), v1.WatchShardsEvent):
                yield event
        except grpc.aio.AioRpcError as error:
            raise self._failed(address, call_error(error, address, is_write=False)) from None
        except asyncio.TimeoutError:
            silent = UnavailableError(f"no response from {address} within {_SILENCE_MAX:g} s", retryable=True)
            raise self._failed(address, silent) from None
        finally:
            call.cancel()

    async def close(self) -> None:
        """Closes the producers and consumers, then the connections. Raises the first error of any of them.

        If it is cancelled, the connections stay open for the records that are still on their way.
        """
        closed = await asyncio.gather(*(handle.close() for handle in self.handles), return_exceptions=True)
        self._closed = True
        while self._channels:
            channel = self._channels.popitem()[1]
            _fork.note_closed(channel)
            await channel.close(None)
        for error in closed:
            if error is not None:
                raise error

    def _choose_address(self) -> str:
        """The current endpoint. If that is in another zone, a connected one that may be in the client's replaces it."""
        addresses = self.settings.addresses
        if self.settings.zone and self._is_avoided(addresses[self._current]):
            for index, address in enumerate(addresses):
                if not self._is_avoided(address) and self._is_connected(address):
                    self._current = index
                    break
        return addresses[self._current]

    def _is_avoided(self, address: str) -> bool:
        return time.monotonic() < self._avoided_until.get(address, 0.0)

    def _is_connected(self, address: str) -> bool:
        """Whether it is an endpoint with a connection. If there is none yet, one is begun."""
        if address not in self.settings.addresses:
            return False
        return self._channel(address).get_state(try_to_connect=True) is grpc.ChannelConnectivity.READY

    async def _connect(self, address: str, timeout: float) -> grpc.aio.Channel:
        """Returns a connected channel. gRPC's errors do not say whether a request was sent; before this, none is."""
        channel = self._channel(address)
        if channel.get_state() is grpc.ChannelConnectivity.READY:
            return channel
        try:
            cause = await wait_for(_connection_failure(channel), timeout)
        except asyncio.TimeoutError:
            cause = "timed out"
        if cause is not None:
            raise self._failed(address, UnavailableError(f"cannot connect to {address}: {cause}", retryable=True))
        return channel

    def _channel(self, address: str) -> grpc.aio.Channel:
        _fork.check()
        if self._closed:
            raise RuntimeError("the client is closed")
        self._loop = self._loop or asyncio.get_running_loop()
        if self._loop is not asyncio.get_running_loop():
            raise RuntimeError("the client belongs to another event loop: create one for each loop")
        if address not in self._channels:
            with _threads.native_grpc_poller():
                self._channels[address] = self._open_channel(address)
            _fork.note_opened(self._channels[address])
        return self._channels[address]

    def _open_channel(self, address: str) -> grpc.aio.Channel:
        if self.settings.ca_pem is None:
            return grpc.aio.insecure_channel(f"dns:///{address}", _CHANNEL_OPTIONS)
        credentials = grpc.ssl_channel_credentials(self.settings.ca_pem)
        return grpc.aio.secure_channel(f"dns:///{address}", credentials, _CHANNEL_OPTIONS)

    def _failed(self, address: str, error: BraidError) -> BraidError:
        """Moves on to the next endpoint if another node may do better."""
        log.debug("a call to %s failed: %s", address, error)
        if error.retryable and error.reason != "THROTTLED" and self.settings.addresses[self._current] == address:
            self._avoided_until[address] = max(self._avoided_until.get(address, 0.0), time.monotonic() + _AVOID_TIME)
            self._current = (self._current + 1) % len(self.settings.addresses)
        return error


def _path(request: Message) -> str:
    return f"/braid.v1.Braid/{request.DESCRIPTOR.name.removesuffix('Request')}"


async def _connection_failure(channel: grpc.aio.Channel) -> str | None:
    """Waits until the channel is connected, or returns why it cannot connect."""
    while (state := channel.get_state(try_to_connect=True)) is not grpc.ChannelConnectivity.READY:
        if state is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
            # Only a failed call reveals the cause, such as an untrusted certificate. This one changes nothing.
            probe: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(_path(v1.NodeStatusRequest()))
            try:
                await probe(b"")
            except grpc.aio.AioRpcError as error:
                if error.code() is grpc.StatusCode.UNAVAILABLE:
                    return (error.details() or "unavailable").rpartition("last error: ")[2]
            return None
        await channel.wait_for_state_change(state)
    return None
