"""Manual commits, rebalancing callbacks, and members that have to leave."""

import asyncio
import contextlib
import threading
from datetime import datetime, timedelta, timezone

import braid
import pytest
from braid.v1 import braid_pb2 as v1
from cluster import BOUND_S, wait_for
from counting import assert_once_and_in_order, reshard, take, write


def committed(stream):
    (shard,) = stream.groups()["billing"].shards.values()
    return shard.committed


def members(stream):
    group = stream.groups().get("billing")
    return group.members if group else []


def test_only_commit_commits(new_stream):
    stream = new_stream(1)
    write(stream, range(60))
    with stream.group("billing", auto_commit=False, max_batch_records=10) as member:
        batches = [member.poll(BOUND_S) for _ in range(5)]
        for batch in (batches[1], batches[0]):
            member.commit(batch)
            assert committed(stream) == batches[1].records[-1].sequence_number
    with stream.group("billing", auto_commit=False, max_batch_records=10) as member:
        assert take(member, 30) == list(range(20, 50))
        member.commit()
        assert committed(stream) == batches[4].records[-1].sequence_number
        assert take(member, 10) == list(range(50, 60))
    assert committed(stream) == batches[4].records[-1].sequence_number


def test_children_wait_for_the_commit_of_their_parent(new_stream):
    stream = new_stream(1)
    write(stream, range(10))
    reshard(stream)
    write(stream, range(10, 20))
    with stream.group("billing", auto_commit=False) as member:
        batch = member.poll(BOUND_S)
        assert member.poll(0.3) is None
        member.commit(batch)
        assert sorted(take(member, 10)) == list(range(10, 20))
        member.commit(batch)  # its shard is finished, not lost


def test_a_member_is_told_that_children_wait_for_its_commit(new_stream, caplog):
    stream = new_stream(1)
    write(stream, range(10))
    with stream.group("billing", auto_commit=False, session_timeout=5) as member:
        assert take(member, 10) == list(range(10))
        reshard(stream)
        write(stream, range(10, 20))
        end = member.poll(BOUND_S)
        assert (end.records, end.end_of_shard) == ([], True)
        wait_for("it warns", lambda: member.poll(0) or "wait for a commit" in caplog.text)
        member.commit(end)
        assert sorted(take(member, 10)) == list(range(10, 20))


def test_a_commit_of_a_lost_shard_fails(new_stream):
    stream = new_stream(1)
    write(stream, range(10))
    with stream.group("billing", auto_commit=False) as member:
        batch = member.poll(BOUND_S)
        stream.reset_group("billing", "latest", force=True)
        for arguments in ([batch], [], [batch]):
            with pytest.raises(braid.FencedError, match="no longer holds shardId-000000000000"):
                member.commit(*arguments)
        member.commit()  # the loss is reported once
        with pytest.raises(TypeError, match="takes a Batch"):
            member.commit(batch.records[0])


def test_a_commit_of_a_lost_shards_last_batch_fails(new_stream):
    stream = new_stream(1)
    write(stream, range(10))
    reshard(stream)
    with stream.group("billing", auto_commit=False) as member:
        member.poll(BOUND_S)
        stream.reset_group("billing", "earliest", force=True)
        with pytest.raises(braid.FencedError):
            member.commit()


def test_a_commit_covers_what_auto_commit_could_not_store(new_stream):
    stream = new_stream(1)
    write(stream, range(10))
    with stream.group("billing") as member:
        member.poll(BOUND_S)
        stream.reset_group("billing", "latest", force=True)
        assert member.poll(0) is None
        with pytest.raises(braid.FencedError):
            member.commit()
        member.commit()


def test_a_commit_succeeds_once_a_new_lease_has_stored_the_lost_records(new_stream):
    stream = new_stream(1)
    write(stream, range(10))
    with stream.group("billing") as member:
        member.poll(BOUND_S)
        stream.reset_group("billing", "earliest", force=True)
        assert take(member, 10) == list(range(10))
        member.commit()


def test_on_revoke_can_commit_before_the_shard_moves(stream):
    def note(event):
        def callback(shard_ids):
            events.append((event, shard_ids, threading.current_thread()))
            first.commit()

        return callback

    events, me = [], threading.current_thread()
    write(stream, range(100))
    options = {"auto_commit": False, "session_timeout": 5}
    with stream.group("billing", on_assign=note("assign"), on_revoke=note("revoke"), **options) as first:
        assert sorted(take(first, 100)) == list(range(100))
        both = first.shards()
        with stream.group("billing", **options) as second:
            wait_for("a shard has moved", lambda: first.poll(0.05) or second.shards())
            kept, moved = first.shards(), second.shards()
            write(stream, range(100, 200))
            numbers = take(first, 1) + take(second, 1)
            assert min(numbers) >= 100, "nothing comes twice"
            first.close()
    assert events == [("assign", both, me), ("revoke", moved, me), ("revoke", kept, me)]


def test_a_shard_is_read_again_after_its_recall_is_withdrawn(stream):
    def has_all():
        numbers.update(int(record.data) for record in first.poll(0.05) or ())
        return numbers == set(range(200))

    write(stream, range(100))
    with stream.group("billing", auto_commit=False, session_timeout=5) as first:
        numbers = set(take(first, 100))
        assert first.poll(0) is None
        with stream.group("billing"):
            wait_for("a shard is recalled", lambda: any(one.release_wanted for one in first._inner._leases.values()))
        write(stream, range(100, 200))
        wait_for("both shards are read without a commit", has_all)
        first.commit()


def test_closing_the_client_revokes_in_the_callers_thread(cluster, new_stream):
    stream = new_stream(1)
    write(stream, range(10))
    with cluster.client() as client:
        member = client.stream(stream.name).group("billing", auto_commit=False, on_revoke=lambda _: member.commit())
        batch = member.poll(BOUND_S)
    assert committed(stream) == batch.records[-1].sequence_number


@pytest.mark.parametrize("auto_commit", [False, True])
@pytest.mark.parametrize("closer", ["member", "client", "finally"])
def test_on_revoke_does_not_commit_the_batch_whose_handler_raised(cluster, new_stream, closer, auto_commit):
    stream = new_stream(1)
    write(stream, range(20))
    options = {"auto_commit": auto_commit, "max_batch_records": 10, "on_revoke": lambda _: member.commit()}
    with pytest.raises(KeyboardInterrupt), cluster.client() as client:
        member = client.stream(stream.name).group("billing", **options)
        with {"member": member, "client": contextlib.nullcontext(), "finally": contextlib.closing(member)}[closer]:
            processed = member.poll(BOUND_S)
            assert member.poll(BOUND_S)
            raise KeyboardInterrupt
    assert committed(stream) == processed.records[-1].sequence_number


@pytest.mark.parametrize("closer", ["member", "client"])
def test_an_async_on_revoke_does_not_commit_the_batch_whose_handler_raised(cluster, new_stream, closer):
    async def main():
        async with contextlib.AsyncExitStack() as stack:
            client = await stack.enter_async_context(braid.AsyncClient(cluster.endpoints))
            opening = client.stream(stream.name).group("billing", on_revoke=lambda _: member.commit())
            member = await (stack.enter_async_context(opening) if closer == "member" else opening)
            assert await member.poll(BOUND_S)
            raise KeyError

    stream = new_stream(1)
    write(stream, range(10))
    with pytest.raises(KeyError):
        asyncio.run(main())
    assert not committed(stream)


def test_on_revoke_can_name_the_last_batch_after_an_exception(new_stream):
    stream = new_stream(1)
    write(stream, range(10))
    with pytest.raises(KeyError), stream.group("billing", on_revoke=lambda _: member.commit(batch)) as member:
        batch = member.poll(BOUND_S)
        raise KeyError
    assert committed(stream) == batch.records[-1].sequence_number


def test_a_callback_may_close_its_member_but_not_poll(stream):
    def on_assign(shard_ids):
        with pytest.raises(RuntimeError, match="poll was called while"):
            member.poll(0)
        member.close()

    revoked = []
    member = stream.group("billing", on_assign=on_assign, on_revoke=revoked.append)
    assert member.poll(BOUND_S) is None
    assert (revoked, members(stream)) == ([[shard.id for shard in stream.shards()]], [])


def test_asyncio_awaits_its_callbacks(cluster, stream):
    async def main():
        async def on_revoke(shard_ids):
            await member.commit()
            held.difference_update(shard_ids)

        held, numbers = set(), []
        async with braid.AsyncClient(cluster.endpoints) as client:
            same = client.stream(stream.name)
            async with same.group("billing", auto_commit=False, on_assign=held.update, on_revoke=on_revoke) as member:
                while len(numbers) < 100:
                    batch = await member.poll(BOUND_S)
                    assert batch.shard_id in held
                    numbers += [record.json() for record in batch]
        return held, numbers

    write(stream, range(100))
    held, numbers = asyncio.run(main())
    assert held == set()
    assert_once_and_in_order(numbers, range(100))
    write(stream, [100])
    with stream.group("billing") as member:
        assert take(member, 1) == [100]


def test_a_member_that_is_not_polled_leaves_and_joins_again(new_stream):
    stream, events = new_stream(1), []
    write(stream, range(20))
    callbacks = {"on_assign": lambda _: events.append("assign"), "on_revoke": lambda _: events.append("revoke")}
    with stream.group("billing", max_poll_interval=0.5, max_batch_records=10, **callbacks) as hung:
        assert take(hung, 20) == list(range(20))
        wait_for("it has left", lambda: not members(stream))
        with pytest.raises(braid.FencedError):
            hung.commit()
        with stream.group("billing") as healthy:
            assert take(healthy, 10) == list(range(10, 20))
            healthy.commit()
        assert (members(stream), hung.shards(), events) == ([], [], ["assign"])
        write(stream, [20])
        assert take(hung, 1) == [20]
        assert events == ["assign", "revoke", "assign"]
        assert hung.poll(1) is None
        assert members(stream) == [hung.member], "a poll that waits keeps it in the group"


def test_a_member_leaves_after_a_fatal_error(new_stream):
    stream = new_stream(1)
    write(stream, range(10))
    with stream.group("billing") as dead:
        take(dead, 10)
        stream.delete()
        stream.create()
        write(stream, range(10, 20))
        with pytest.raises(braid.BraidError, match="stream"):
            dead.poll(BOUND_S)
        wait_for("its heartbeats have ended", lambda: dead._inner._heartbeats[0].done())
        assert (dead.shards(), members(stream)) == ([], [])
        with stream.group("billing") as replacement:
            assert take(replacement, 10) == list(range(10, 20))


def test_heartbeats_tell_the_start_and_the_time_since_the_last_poll(new_stream, monkeypatch):
    call, heartbeats = braid._transport.Transport.call, []

    def note(transport, request, *arguments, **options):
        if isinstance(request, v1.ConsumerGroupHeartbeatRequest):
            heartbeats.append(request)
        return call(transport, request, *arguments, **options)

    monkeypatch.setattr(braid._transport.Transport, "call", note)
    stream = new_stream(1)
    write(stream, range(10))
    with stream.group("billing", start="latest", session_timeout=5) as member:
        wait_for("a heartbeat says that it is not polled", lambda: heartbeats[-1].since_poll_ms > 500)
        assert [shard.start_offset for heartbeat in heartbeats for shard in heartbeat.progress] == [10]
        threading.Thread(target=member.poll).start()
        wait_for("a heartbeat says that it is", lambda: heartbeats[-1].since_poll_ms == 0)


@pytest.mark.parametrize(
    "options",
    [{"auto_commit": "no"}, {"max_poll_interval": 0}, {"on_assign": 7}, {"on_revoke": asyncio.sleep}],
    ids=str,
)
def test_bad_options_are_refused(client, options):
    with pytest.raises((TypeError, ValueError), match=next(iter(options))):
        client.stream("unused").group("billing", **options)


@pytest.mark.parametrize("missing", [[], ["FetchRecords"]], ids=["fetching", "polling"])
def test_records_before_a_future_start_are_not_missed(new_stream, without_calls, missing):
    without_calls(*missing)
    stream = new_stream(1)
    start = datetime.now(timezone.utc) + timedelta(seconds=5)
    with stream.group("billing", start=start) as member:
        assert member.poll(1) is None
    write(stream, range(10))
    wait_for("the start time has passed", lambda: datetime.now(timezone.utc) > start + timedelta(seconds=1))
    write(stream, range(10, 20))
    with stream.group("billing") as member:
        assert member.poll(BOUND_S).missed == 0


def test_a_repeated_commit_reports_that_the_shard_is_lost(new_stream, proxy):
    stream = new_stream(1)
    write(stream, range(10))
    with braid.Client(proxy.endpoint, timeout=3) as client:
        member = client.stream(stream.name).group("billing", session_timeout=5)
        assert member.poll(BOUND_S)
        with stream.group("billing") as successor:
            with proxy.losing("requests"):
                with pytest.raises(braid.OutcomeUnknownError):
                    member.commit()
                assert take(successor, 10) == list(range(10))
            wait_for("the member knows of its loss", lambda: not member.shards())
            with pytest.raises(braid.FencedError):
                member.commit()


def test_a_commit_covers_the_batches_that_were_returned_during_the_previous_one(cluster, new_stream):
    stream = new_stream(1)
    write(stream, range(20))

    async def consume():
        async with braid.AsyncClient(cluster.endpoints) as client:
            member = await client.stream(stream.name).group("billing", auto_commit=False, max_batch_records=10)
            assert await member.poll(BOUND_S)
            in_background = asyncio.create_task(member.commit())
            while member._current is not None:  # until that commit has chosen its batches
                await asyncio.sleep(0)
            last = await member.poll(BOUND_S)
            assert await member.poll(0) is None
            await in_background
            await member.commit()
            return last

    last = asyncio.run(consume())
    assert committed(stream) == last.records[-1].sequence_number
