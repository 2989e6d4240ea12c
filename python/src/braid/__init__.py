"""Python client for Braid. Start with `Client`, or with `AsyncClient` for asyncio.

`braid.kinesis` makes boto3's puts idempotent, `braid.spark` is a Spark data source, and `braid.v1` has the gRPC API's
messages and stub.
"""

from braid._blocking import Client, GroupConsumer, Producer, Reader, Stream
from braid._client import AsyncClient
from braid._delivery import Ack, Delivery
from braid._descriptions import GroupDescription, GroupShard, Limits, Shard, StreamDescription
from braid._errors import (
    AccessDeniedError,
    AlreadyExistsError,
    BraidError,
    DataLossError,
    DeliveryError,
    FencedError,
    NotFoundError,
    OutcomeUnknownError,
    UnavailableError,
    error_detail,
)
from braid._group import AsyncGroupConsumer
from braid._import import ImportSummary
from braid._producer import AsyncProducer
from braid._reader import AsyncReader
from braid._records import Batch, Record
from braid._stream import AsyncStream

__all__ = [
    "AccessDeniedError",
    "Ack",
    "AlreadyExistsError",
    "AsyncClient",
    "AsyncGroupConsumer",
    "AsyncProducer",
    "AsyncReader",
    "AsyncStream",
    "Batch",
    "BraidError",
    "Client",
    "DataLossError",
    "Delivery",
    "DeliveryError",
    "FencedError",
    "GroupConsumer",
    "GroupDescription",
    "GroupShard",
    "ImportSummary",
    "Limits",
    "NotFoundError",
    "OutcomeUnknownError",
    "Producer",
    "Reader",
    "Record",
    "Shard",
    "Stream",
    "StreamDescription",
    "UnavailableError",
    "error_detail",
]
