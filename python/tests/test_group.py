import asyncio
import subprocess

import braid
import pytest
from braid.v1 import braid_pb2 as v1
from cluster import BOUND_S, wait_for
from counting import assert_once_and_in_order, open_shards, reshard, take, write


def holders(stream):
    group = stream.groups().get("billing")
    return sorted(shard.member or "" for shard in group.shards.values() if not shard.finished) if group else []


def test_only_processed_batches_are_committed(new_stream):
    stream = new_stream(1)
    write(stream, range(30))
    with stream.group("billing", max_batch_records=10) as member:
        assert take(member, 20) == list(range(20))
    with stream.group("billing", max_batch_records=10) as member:
        assert take(member, 10) == list(range(10, 20)), "the last batch was not processed"
        member.commit()
        committed = stream.groups()["billing"].shards[member.shards()[0]].committed
        assert committed == stream.to_arrow()["sequence_number"][19].as_py()
    with stream.group("billing", start="latest") as member:
        assert take(member, 10) == list(range(20, 30))
    stream.reset_group("billing", "earliest")
    with stream.group("billing") as member:
        assert take(member, 30) == list(range(30))
    stream.delete_group("billing")
    assert stream.groups() == {}


def test_a_heartbeat_in_flight_does_not_bring_back_a_member_that_has_left(cluster, stream):
    async def leave_during_a_heartbeat():
        async with braid.AsyncClient(cluster.endpoints) as client:
            member = await client.stream(stream.name).group("billing").__aenter__()
            call, in_flight, sent = client._transport.call, [], asyncio.Event()

            async def arrive_late(*arguments):
                await asyncio.sleep(0.3)
                return await call(*arguments)

            async def delay_heartbeats(request, *arguments):
                if not isinstance(request, v1.ConsumerGroupHeartbeatRequest) or request.leaves:
                    return await call(request, *arguments)
                in_flight.append(asyncio.create_task(arrive_late(request, *arguments)))
                sent.set()
                return await asyncio.shield(in_flight[-1])

            client._transport.call = delay_heartbeats
            await sent.wait()
            await member.close()
            await asyncio.gather(*in_flight)

    asyncio.run(asyncio.wait_for(leave_during_a_heartbeat(), BOUND_S))
    assert not stream.groups()["billing"].members


def test_a_group_follows_splits_and_merges_while_a_node_dies(cluster, stream):
    async def consume():
        numbers = []
        async with braid.AsyncClient(cluster.endpoints) as client, client.stream(stream.name).group("g") as member:
            async for batch in member:
                if not numbers:
                    await asyncio.to_thread(cluster.kill, client._transport._current)
                numbers += [int(record.data) for record in batch]
                await member.commit()
                if len(numbers) >= 900:
                    break
        return numbers

    for first in range(0, 900, 300):
        reshard(stream)
        write(stream, range(first, first + 300))
    assert_once_and_in_order(asyncio.run(asyncio.wait_for(consume(), BOUND_S)), range(900))


def test_python_and_rust_members_share_a_group(cluster, new_stream, tmp_path):
    stream, output, mine = new_stream(4), tmp_path / "rust", []
    tail = cluster.command("tail", stream.name, "--group=billing", "--lines")

    def received():
        while batch := member.poll(0.05):
            mine.extend(int(record.data) for record in batch)
        return mine + [int(line) for line in output.read_text().splitlines(keepends=True) if line.endswith("\n")]

    with stream.group("billing", member="python") as member, output.open("w") as file:
        write(stream, range(500))
        with subprocess.Popen(tail, stdout=file) as rust:
            try:
                wait_for("both hold shards", lambda: received() and holders(stream).count("python") == 2)
                wait_for("the others have moved", lambda: "" not in holders(stream))
                write(stream, range(500, 1000))
                wait_for("both have read", lambda: len(received()) >= 1000)
                assert len(mine) < 1000 and max(mine) >= 500, "each member has a part"
                reshard(stream)
                write(stream, range(1000, 1500))
                wait_for("the children are read", lambda: len(received()) >= 1500)
            finally:
                rust.terminate()
        write(stream, range(1500, 2000))
        wait_for("Python has taken over", lambda: len(received()) >= 2000)
        assert member.shards() == sorted(open_shards(stream))
        assert sorted(received()) == list(range(2000))


def test_a_shard_moves_only_after_its_batch_is_processed(stream):
    write(stream, range(200))
    with stream.group("billing", member="first", max_batch_records=10) as first:
        numbers = take(first, 1)
        with stream.group("billing", member="second", max_batch_records=10) as second:

            def is_complete():
                for member in (first, second):
                    numbers.extend(int(record.data) for record in member.poll(0.2) or ())
                return len(numbers) >= 200 and holders(stream) == ["first", "second"]

            wait_for("all is read", is_complete)
    assert_once_and_in_order(numbers, range(200))


def test_a_member_that_is_cut_off_returns_nothing_and_cannot_commit(new_stream, proxy):
    stream = new_stream(1)
    write(stream, range(30))
    with braid.Client(proxy.endpoint) as client:
        cut_off = client.stream(stream.name).group("billing", session_timeout=5, max_batch_records=10)
        assert take(cut_off, 10) == list(range(10))
        with proxy.losing("requests", "responses"), stream.group("billing") as successor:
            assert take(successor, 30) == list(range(30))
            assert cut_off.poll(0.2) is None
            successor.commit()
        write(stream, [30])
        assert take(cut_off, 1) == [30]
        stream.reset_group("billing", "earliest", force=True)
        with pytest.raises(braid.FencedError, match="no longer holds"):
            cut_off.commit()


def test_a_newer_member_of_the_same_name_fences_the_older(stream):
    with stream.group("billing", member="one") as old, stream.group("billing", member="one") as new:
        with pytest.raises(braid.FencedError):
            old.poll(BOUND_S)
        old.close()
        write(stream, range(10))
        assert sorted(take(new, 10)) == list(range(10))
