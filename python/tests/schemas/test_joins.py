"""Queries that read a second stream or a reference table, and their balance between workers."""

from cluster import wait_for
from pipelines import create, put, results


def test_a_record_sees_the_table_that_was_stored_before_it(client, cli, refused, stream, replace_worker, tmp_path):
    def store(header, suffix):
        (tmp_path / "sites.csv").write_text(
            "\n".join([header, *(f"{device:04},{suffix}" for device in range(1, 5000))])
        )
        cli("reference", "set", "sites", tmp_path / "sites.csv")

    store("device,site", "old")
    sql = f"SELECT * EXCLUDE (device) FROM \"{stream.name}\" LEFT JOIN sites USING (device) WHERE site IS DISTINCT FROM 'x'"
    assert "needs a window" in refused(
        "query", "create", "q", "--stream", stream.name, "--into=q", sql.replace("LEFT", "RIGHT")
    )
    create(cli, "placed", stream.name, sql)
    replace_worker()
    expected = []
    for columns in ({"site": "old"}, {"site": "new"}, {"site": "newer", "floor": 2}):
        store(",".join(["device", *columns]), ",".join(map(str, columns.values())))
        put(stream, ({"n": n, "device": f"{n % 5:04}"} for n in range(30)))
        expected += [{"n": n, **(columns if n % 5 else dict.fromkeys(columns))} for n in range(30)]
        assert results(client, "placed", len(expected)) == expected
    assert cli("query", "describe", "placed")[0]["warnings"] == []
    (tmp_path / "renamed.csv").write_text("device,place\n0001,x")
    assert "which query placed names" in refused("reference", "set", "sites", tmp_path / "renamed.csv")
    assert "query placed reads sites" in refused("reference", "delete", "sites")


def test_each_joined_stream_has_its_own_types_and_time(client, cli, new_stream, replace_worker):
    orders, payments = new_stream(), new_stream()
    cli("schema", "set", payments.name, "--format=csv", "id string, for_order int, paid timestamp")
    put(orders, [{"id": 1, "t": 100}, {"id": 2, "t": 105}])
    put(payments, ["id,for_order,paid\na,1,130\nb,2,170\nc,x,110"])
    sql = f"""SELECT o.id, p.id AS payment, p._shard < 2 AS plain FROM "{orders.name}" o JOIN "{payments.name}" p
        ON for_order = o.id AND p._time BETWEEN o._time AND o._time + INTERVAL 1 MINUTE"""
    create(cli, "paid", orders.name, sql, "--lookback=1m", "--time-field=t", "--join-time-field=paid", "--backfill")
    replace_worker()
    wait_for("the end", lambda: cli("query", "describe", "paid")[0].get("complete"))
    assert results(client, "paid", 1) == [{"id": 1, "payment": "a", "plain": True}]
    [failure] = cli("query", "errors", "paid")
    assert (failure["stream"], failure["sequenceNumber"]) == (
        payments.name,
        payments.to_arrow()["sequence_number"][0].as_py(),
    )


def test_queries_move_to_new_workers(client, cli, stream, replace_worker):
    names = [f"copy{nth}" for nth in range(3)]
    for name in names:
        create(cli, name, stream.name, f'FROM "{stream.name}"')
    sent = []

    def holders():
        sent.append({"n": len(sent)})
        put(stream, sent[-1:])
        return [worker["name"] for query in cli("query", "list")[0] for worker in query["workers"] if worker["shards"]]

    replace_worker()
    wait_for("one worker has all", lambda: len(holders()) == 3)
    for _ in range(2):
        replace_worker(keep=True)
    wait_for("each has one", lambda: len(set(holders())) == 3)
    for name in names:
        assert results(client, name, len(sent)) == sent
