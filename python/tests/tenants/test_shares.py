"""No account can use up a limit that all accounts share."""

import pytest
import shared_limits as limits
from accounts import delivered
from braid.v1 import braid_pb2 as v1
from cluster import wait_for

LIMITS = [
    limits.Streams,
    limits.Deliveries,
    limits.Users,
    limits.Roles,
    limits.AccountSettings,
    limits.Schemas,
    limits.SchemaBytes,
    limits.References,
    limits.ReferenceBytes,
    limits.Dashboards,
    limits.DashboardBytes,
    limits.ConsumerGroups,
    limits.CommitMetadata,
    limits.Subscriptions,
    limits.LeaseTables,
]

# A test tries to add this many more than fit, all at once.
EXCESS = limits.CALLS_AT_ONCE


def assert_above_share(holder, errors):
    assert errors
    for error in errors:
        assert holder.refusal_text() in str(error)


def wait_for_room(holder):
    """Room comes back once a deleted stream is gone, or once the node has noticed that a subscription has ended."""
    wait_for("there is room", lambda: not holder.add())


def reported_share(holder):
    share = holder.account.json("access", "quota")["shares"][holder.label]
    return share["used"], share["most"]


@pytest.mark.parametrize("limit", LIMITS)
def test_one_account_fills_its_share_and_another_still_works(node, limit):
    """One story for each limit, because filling it takes the time."""
    greedy, other = limit(node.first), limit(node.second)
    whole = limit.most // limit.size
    share = whole // 2
    alone = share + EXCESS if limit.is_large else whole
    other.prepare(1)
    node.admit_only(node.first)
    greedy.prepare(alone + EXCESS)
    node.admit_only(node.operator, node.first, node.second)

    # Many calls at once get exactly the share.
    assert_above_share(greedy, greedy.add(share + EXCESS))
    assert len(greedy.held) == share
    if limit.label:
        assert reported_share(greedy) == (limit.most // 2, limit.most // 2)
    wait_for("the doctor names the share", lambda: greedy.doctor_text() in node.doctor())

    assert other.add() == []
    other.remove()

    greedy.remove()
    wait_for_room(greedy)

    if limit is limits.LeaseTables:
        # Their share holds for a single account, too.
        greedy.use(greedy.held[0])
        return

    # Alone in the cluster, it has the whole limit.
    node.admit_only(node.first)
    assert greedy.add(alone - share) == []
    if limit.is_large:
        assert reported_share(greedy) == (alone, limit.most)
    else:
        assert greedy.add()

    # When the others return, it gets nothing more, and what it gives back is theirs.
    node.admit_only(node.operator, node.first, node.second)
    greedy.remove()
    greedy.remove()
    wait_for_room(other)
    if not limit.can_retake:
        assert_above_share(greedy, greedy.add())
    assert greedy.add(3)

    # It keeps the rest.
    greedy.use(greedy.held[0])


@pytest.mark.parametrize("limit", [limits.LeaseTables, limits.LeaseBytes])
def test_two_accounts_leave_a_third_room_for_its_leases(node, limit):
    half = limit.most // limit.size // 2
    first, second, third = (limit(account) for account in (node.first, node.second, node.operator))
    for greedy in (first, second):
        greedy.prepare(half)
        assert greedy.add(half + EXCESS)
    assert len(second.held) == pytest.approx(half / 2, abs=EXCESS)
    third.prepare(1)
    assert third.add() == []


def test_a_delivery_needs_no_room_in_the_share_of_commit_metadata(node, start_worker):
    metadata = limits.CommitMetadata(node.first)
    count = metadata.most // metadata.size // 2 + EXCESS
    metadata.prepare(count)
    assert_above_share(metadata, metadata.add(count))

    account = node.first
    account.create_stream("clicks")
    account.call(v1.PutRecordRequest(stream_name=account.name("clicks"), partition_key="k", data=b"{}"))
    lake = account.deliver("clicks")
    start_worker()
    wait_for("the record is delivered", lambda: delivered(lake) == [b"{}"], bound_s=40)


def test_deliveries_need_no_room_in_the_share_of_consumer_groups(node):
    groups = limits.ConsumerGroups(node.first)
    groups.prepare(500)
    deliveries = limits.Deliveries(node.first)
    assert deliveries.add() == []
    assert_above_share(groups, groups.add(500 + EXCESS))

    # A reset needs a new consumer group, as a new delivery does.
    with node.first.client() as client:
        events = client.stream(node.first.name("events"))
        before = events.groups().keys()
        node.first.cli("delivery", "reset", node.first.name("d0"), "--to=latest", "--yes", "--no-wait")
        wait_for("the delivery has its new consumer group", lambda: events.groups().keys() - before, bound_s=30)
    assert deliveries.add() == []


def test_doctor_names_a_limit_that_many_small_accounts_have_nearly_used_up(node):
    for number in range(450):
        role = {"account": f"{300_000_000_000 + number // 5}", "name": f"r{number}", "policy": limits.POLICY}
        node.operator.call(v1.ChangeAccessRequest(put_role=role))
    wait_for("the doctor names the limit", lambda: "450 of 500 roles" in node.doctor(), bound_s=30)
