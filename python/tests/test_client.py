"""Connections, credentials, failover and admin calls."""

import asyncio
import pickle
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from types import SimpleNamespace

import braid
import pytest
from braid.v1 import braid_pb2 as v1
from cluster import BOUND_S, Cluster, free_port, wait_for
from counting import open_shards, stored, take, write


def test_a_stream_is_created_changed_and_deleted(client):
    stream = client.stream("lifecycle")
    stream.create(2, retention=timedelta(hours=2), tags={"a": "1", "b": "2"}, limits=braid.Limits(read_calls_per_s=9))
    with pytest.raises(braid.AlreadyExistsError):
        stream.create()
    stream.create(7, exist_ok=True)
    stream.update(retention=timedelta(hours=3), limits=braid.Limits(write_records_per_s=5))
    with pytest.raises(braid.BraidError, match="object_store"):
        stream.update(local_retention=timedelta())
    assert stream.describe().local_retention is None
    stream.tag({"c": "3"}, remove=["a"])
    stream.split(open_shards(stream)[0], at=1000)
    assert [shard.starting_hash_key for shard in stream.shards() if shard.parents] == [0, 1000]
    stream.scale(4)
    found = stream.describe()
    assert (found.status, found.open_shards, found.retention) == ("ACTIVE", 4, timedelta(hours=3))
    assert (found.tags, found.limits.read_calls_per_s, found.limits.write_records_per_s) == ({"b": "2", "c": "3"}, 9, 5)
    assert "lifecycle" in [listed.name for listed in client.streams()]
    stream.delete()
    stream.delete(missing_ok=True)
    with pytest.raises(braid.NotFoundError, match="lifecycle") as raised:
        stream.describe()
    assert pickle.loads(pickle.dumps(raised.value)).reason == "STREAM_NOT_FOUND"


def test_a_protected_stream_is_not_deleted(client: braid.Client) -> None:
    stream = client.stream("protected")
    stream.create(deletion_protection=True)
    stream.update(retention=timedelta(hours=3))
    assert stream.describe().deletion_protection
    with pytest.raises(braid.BraidError, match="protected from deletion") as raised:
        stream.delete(missing_ok=True)
    assert raised.value.reason == "DELETION_PROTECTED"
    stream.update(deletion_protection=False)
    stream.delete()


def test_any_unary_call_can_be_made(client):
    assert len(client.call(v1.ClusterStatusRequest(), v1.ClusterStatusResponse, idempotent=True).nodes) == 3
    with pytest.raises(TypeError, match="no unary call"):
        client.call(v1.ClusterStatusRequest(), v1.NodeStatusResponse)


def test_a_change_whose_response_is_lost_is_unknown(client, proxy):
    with braid.Client(proxy.endpoint) as unlucky, ThreadPoolExecutor() as pool:
        unlucky.streams()
        with proxy.losing("responses"):
            creating = pool.submit(unlucky.stream("unconfirmed").create)
            wait_for("it exists", lambda: "unconfirmed" in [stream.name for stream in client.streams()])
        assert isinstance(creating.exception(BOUND_S), braid.OutcomeUnknownError)


def test_a_change_that_reaches_no_node_is_not_unknown():
    endpoint = f"127.0.0.1:{free_port()}"
    with braid.Client(endpoint, timeout=0.5) as client, pytest.raises(braid.UnavailableError, match=endpoint):
        client.stream("nowhere").create()


def test_a_client_finds_the_endpoint_in_its_zone(cluster, stream):
    with pytest.raises(ValueError, match="zone"):
        braid.Client(cluster.endpoints, zone="two words")
    write(stream, range(10))
    for index, zone in enumerate(["z0", "z1", "z2"]):
        with braid.Client(cluster.endpoints, zone=zone) as client:

            def is_in_zone(client=client, index=index):
                client.streams()
                transport = client._inner._transport
                return transport._current == index and not transport._is_avoided(cluster.endpoints[index])

            wait_for(f"the endpoint in zone {zone}", is_in_zone)
            assert sorted(stored(client.stream(stream.name))) == list(range(10))


def test_a_client_finds_its_zone_after_the_nodes_are_upgraded(cluster, monkeypatch):
    with cluster.client(zone="z0") as client:
        transport = client._inner._transport
        transport._current = 0

        def calls_its_zone():
            client.streams()
            return transport._current == 0

        with monkeypatch.context() as old_nodes:
            old_nodes.setattr(braid._transport, "_ZONE_HEADER", "absent")
            wait_for("the client has left the node that names no zone", lambda: not calls_its_zone())
        monkeypatch.setattr(braid._transport, "time", SimpleNamespace(monotonic=lambda: time.monotonic() + 60))
        wait_for("the client is back a minute later", calls_its_zone)


def test_a_client_without_an_endpoint_in_its_zone_stays_where_it_is(cluster, monkeypatch):
    with cluster.client(zone="elsewhere") as client:
        transport = client._inner._transport

        def knows_all_zones():
            client.streams()
            return all(map(transport._is_avoided, cluster.endpoints))

        wait_for("a response from each endpoint", knows_all_zones)
        transport._failed(cluster.endpoints[transport._current], braid.UnavailableError("cut off", retryable=True))
        current = transport._current
        monkeypatch.setattr(braid._transport, "time", SimpleNamespace(monotonic=lambda: time.monotonic() + 3600))
        for _ in cluster.endpoints:
            client.streams()
            assert transport._current == current


def test_the_command_that_reads_fields_gets_the_clients_zone(cluster, stream, monkeypatch, tmp_path):
    (tmp_path / "braid").write_text('#!/bin/sh\necho "in zone $BRAID_CLIENT_ZONE" >&2\nexit 1\n')
    (tmp_path / "braid").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with cluster.client(zone="z1") as client, pytest.raises(braid.BraidError, match="in zone z1"):
        client.stream(stream.name).to_arrow(fields=True)


def test_calls_pass_over_dead_and_frozen_nodes(cluster, stream):
    endpoints = [f"127.0.0.1:{free_port()}", *cluster.endpoints]
    with braid.Client(endpoints, timeout=BOUND_S, request_timeout=2) as client:
        write(client.stream(stream.name), range(100))
        frozen = cluster.processes[client._inner._transport._current - 1]
        frozen.send_signal(signal.SIGSTOP)
        try:
            write(client.stream(stream.name), range(100, 200))
        finally:
            frozen.send_signal(signal.SIGCONT)
    assert sorted(stored(stream)) == list(range(200))


def test_tls_and_keys(tmp_path, monkeypatch):
    (tmp_path / "other").mkdir()
    other_ca = Cluster(tmp_path / "other", 1, secured=True).credentials["ca"]
    with Cluster(tmp_path, 1, secured=True) as cluster:
        with cluster.client(key_file=None) as client, pytest.raises(braid.AccessDeniedError):
            client.streams()
        with cluster.client(key_file=None, key="AKID:wrong") as client, pytest.raises(braid.AccessDeniedError):
            client.streams()
        with (
            cluster.client(ca=other_ca, timeout=2) as client,
            pytest.raises(braid.UnavailableError, match="(?i)certif"),
        ):
            client.streams()
        monkeypatch.setenv("BRAID_ENDPOINT", cluster.endpoints[0])
        monkeypatch.setenv("BRAID_CA", str(cluster.credentials["ca"]))
        monkeypatch.setenv("BRAID_KEY_FILE", str(cluster.credentials["key_file"]))
        with braid.Client() as client:
            stream = client.stream("secret")
            stream.create()
            with stream.group("readers") as member:
                write(stream, range(3))
                assert take(member, 3) == [0, 1, 2]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"endpoints": []}, "is empty"),
        ({"endpoints": "127.0.0.1"}, "not host:port"),
        ({"endpoints": "127.0.0.1:70000"}, "not host:port"),
        ({"endpoints": "https://127.0.0.1:1, 127.0.0.1:2"}, "either all"),
        ({"endpoints": "https://127.0.0.1:1"}, "no CA"),
        ({"endpoints": "https://127.0.0.1:1", "ca": __file__.replace("test_client", "cluster")}, "no PEM"),
        ({"endpoints": "127.0.0.1:1", "ca": "ca.pem"}, "ca needs"),
        ({"endpoints": "node.invalid:1", "key": "a:b"}, "clear text"),
        ({"key": "no-secret"}, "ID:SECRET"),
        ({"key": "a:b", "key_file": "key"}, "not both"),
        ({"timeout": 0}, "timeout must be"),
    ],
)
def test_bad_settings_are_refused_before_any_call(arguments, message):
    with pytest.raises(ValueError, match=message):
        braid.Client(**arguments)


def test_blocking_and_asyncio_clients_run_side_by_side(cluster, stream, caplog):
    async def main():
        async with braid.AsyncClient(cluster.endpoints) as client, client.stream(stream.name).reader() as reader:
            writing = asyncio.create_task(asyncio.to_thread(lambda: [write(stream, [n]) for n in range(20)]))
            numbers = []
            async for batch in reader:
                await client.streams()
                numbers += [int(record.data) for record in batch]
                if len(numbers) == 20:
                    break
            await writing
        return numbers

    assert sorted(asyncio.run(main())) == list(range(20))
    assert [record.getMessage() for record in caplog.records] == []
