"""The client's exceptions, and the only code that interprets gRPC statuses.

Invariant: a write that may have been carried out fails with `OutcomeUnknownError`, and never with another class.
"""

from __future__ import annotations

import grpc
from grpc_status import rpc_status

from braid.v1 import braid_pb2 as v1


class BraidError(Exception):
    """A call or a record failed.

    Attributes:
        reason: The node's reason, such as "THROTTLED" (docs/reference/errors.md), or None if no node gave one.
        retryable: Whether the same request can succeed later.
        retry_after: The minimum wait before a retry, in seconds.
    """

    def __init__(
        self, message: str, *, reason: str | None = None, retryable: bool = False, retry_after: float = 0
    ) -> None:
        super().__init__(message)
        self.reason = reason
        self.retryable = retryable
        self.retry_after = retry_after


class NotFoundError(BraidError):
    """The stream, shard or consumer group does not exist."""


class AlreadyExistsError(BraidError):
    """The name is taken."""


class AccessDeniedError(BraidError):
    """The access key is missing or wrong, or its user may not do this."""


class FencedError(BraidError):
    """A newer process has taken this producer's or member's name, or another member has taken the shard."""


class UnavailableError(BraidError):
    """No node could serve the request in time. Nothing was changed."""


class OutcomeUnknownError(BraidError):
    """The write may or may not have been carried out."""


class DataLossError(BraidError):
    """Records are gone before they were read: retention removed them, or they were lost with an object or a restore."""


class DeliveryError(BraidError):
    """Some of a producer's records were not acknowledged. `__cause__` is the first one's error.

    Attributes:
        refused: The number of records that are not stored.
        unknown: The number of records that may be stored.
    """

    def __init__(self, message: str, *, reason: str | None = None, refused: int = 0, unknown: int = 0) -> None:
        super().__init__(message, reason=reason)
        self.refused = refused
        self.unknown = unknown


_CLASSES: dict[str | None, type[BraidError]] = {
    reason: kind
    for kind, reasons in {
        NotFoundError: "STREAM_NOT_FOUND SHARD_NOT_FOUND SHARD_FORGOTTEN CONSUMER_NOT_FOUND POLICY_NOT_FOUND "
        "GROUP_NOT_FOUND NODE_NOT_FOUND USER_NOT_FOUND RESOURCE_NOT_FOUND",
        AlreadyExistsError: "STREAM_EXISTS CONSUMER_EXISTS RESOURCE_EXISTS",
        AccessDeniedError: "UNAUTHENTICATED PERMISSION_DENIED NOT_THE_PRODUCER",
        FencedError: "PRODUCER_FENCED MEMBER_FENCED LEASE_LOST",
        UnavailableError: "NO_LEADER NOT_LEADER NODE_STOPPING OVERLOADED DISK_FULL",
    }.items()
    for reason in reasons.split()
}

# For nodes before version 0.3.0, whose results lack `retryable`: the refusals that may pass.
_TRANSIENT = {
    "THROTTLED",
    "OVERLOADED",
    "DISK_FULL",
    "SHARD_CLOSED",
    "WRONG_RANGE",
    "NOT_LEADER",
    "NO_LEADER",
    "NODE_STOPPING",
    "PREDECESSOR_REFUSED",
    "INTERNAL",
}

# Only a server sends these codes, and only before it has acted. Their reasons, if the status has no detail:
_REFUSALS = {
    grpc.StatusCode.UNIMPLEMENTED: "UNSUPPORTED",
    grpc.StatusCode.UNAUTHENTICATED: "UNAUTHENTICATED",
    grpc.StatusCode.PERMISSION_DENIED: "PERMISSION_DENIED",
    grpc.StatusCode.INVALID_ARGUMENT: "INVALID_ARGUMENT",
}


def error_detail(error: grpc.RpcError) -> v1.ErrorDetail:
    """Returns what a node says about a failed call: the reason, whether to retry, and the outcome of a write.

    If no node answered, all fields are unset. A write may or may not have been done then.
    """
    detail = v1.ErrorDetail()
    status = rpc_status.from_call(error)
    if status is not None:
        for packed in status.details:
            packed.Unpack(detail)
    return detail


def call_error(error: grpc.aio.AioRpcError, address: str, *, is_write: bool) -> BraidError:
    """Interprets a call that was sent to `address` and failed."""
    detail, message = error_detail(error), error.details() or error.code().name
    reason = _reason_name(detail.reason) or _REFUSALS.get(error.code())
    if not detail.ByteSize() and reason is None:
        lost = OutcomeUnknownError if is_write else UnavailableError
        return lost(f"no response from {address}: {message}", retryable=True)
    if detail.outcome == v1.OUTCOME_UNSPECIFIED:
        in_doubt = reason in (None, "OUTCOME_UNKNOWN", "INTERNAL", "DAMAGED")
    else:
        in_doubt = detail.outcome != v1.OUTCOME_REFUSED
    kind = _CLASSES.get(reason, UnavailableError if reason == "OUTCOME_UNKNOWN" else BraidError)
    if detail.stream_status == v1.STREAM_STATUS_DELETING:
        kind = NotFoundError
    if is_write and in_doubt:
        kind = OutcomeUnknownError
    return kind(message, reason=reason, retryable=detail.retryable, retry_after=detail.retry_after_ms / 1000)


def record_error(result: v1.PutRecordsResultEntry) -> BraidError | None:
    """Interprets one record's result. None means that the record is stored."""
    if result.outcome == v1.OUTCOME_APPENDED:
        return None
    reason = _reason_name(result.error_code)
    is_refused = result.outcome == v1.OUTCOME_REFUSED
    retryable = result.retryable
    if not result.HasField("retryable"):
        retryable = reason in _TRANSIENT if is_refused else reason != "NUMBER_PASSED"
    kind = _CLASSES.get(reason, BraidError) if is_refused else OutcomeUnknownError
    return kind(result.error_message, reason=reason, retryable=retryable, retry_after=result.retry_after_ms / 1000)


def after_unknown_outcome(error: BraidError) -> OutcomeUnknownError:
    """The final error of a write whose last attempt failed with `error`, after an earlier one may have succeeded."""
    if isinstance(error, OutcomeUnknownError):
        return error
    return OutcomeUnknownError(
        f"an earlier attempt may have succeeded; the last one failed: {error}", reason=error.reason
    )


def _reason_name(reason: v1.ErrorReason) -> str | None:
    if reason == v1.ERROR_REASON_UNSPECIFIED or reason not in v1.ErrorReason.values():
        return None
    return v1.ErrorReason.Name(reason).removeprefix("ERROR_REASON_")
