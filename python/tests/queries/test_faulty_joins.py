"""Joins and replays stay exactly once while workers are killed and shards change."""

import random

from cluster import wait_for
from counting import reshard
from pipelines import create, put, results

ROUNDS, ORDERS = 12, 400
START_MS = 1_772_025_600_000


def test_a_join_of_two_streams_equals_a_batch_computation(client, cli, new_stream, replace_worker):
    orders, payments, draw, expected = new_stream(), new_stream(3), random.Random(61), []
    cli("schema", "set", payments.name, "--format=csv", "id bigint, t timestamp")
    sql = f"""SELECT o.id FROM "{orders.name}" o JOIN "{payments.name}" p
        ON p.id = o.id AND p._time BETWEEN o._time AND o._time + INTERVAL 8 SECONDS"""
    create(cli, "paid", orders.name, sql, "--lookback=30s", "--time-field=t", "--late=25s", "--idle=1h")
    for nth in range(ROUNDS):
        if nth % 3 == 0:
            replace_worker()
        delays = {number: draw.randrange(-1_000, 10_000) for number in range(nth * ORDERS, (nth + 1) * ORDERS)}
        expected += [number for number, delay in delays.items() if 0 <= delay <= 8_000]
        lines = [f"{number},{START_MS + 25 * number + delay}" for number, delay in delays.items()]
        put(orders, ({"id": number, "t": START_MS + 25 * number} for number in delays), key=str)
        put(payments, ("\n".join(lines[start : start + 4]) for start in range(0, ORDERS, 4)), key=str)
        if nth % 3 == 1:
            reshard(payments if nth % 2 else orders)
        if nth % 3 == 2:
            least = START_MS + 10_000 * nth - 30_000
            wait_for(
                "the watermark",
                lambda least=least: (cli("query", "describe", "paid")[0].get("watermark_ms") or 0) > least,
            )
        if nth == 5:
            put(payments, [f"{ORDERS},{START_MS + 25 * ORDERS}"])
    put(orders, ({"id": -key, "t": START_MS + 10**7} for key in range(500)), key=str)
    put(payments, (f"{key + 1},{START_MS + 10**7}" for key in range(500)), key=str)
    assert sorted(row["id"] for row in results(client, "paid", len(expected))) == expected
    assert [failure["errorCode"] for failure in cli("query", "errors", "paid")] == ["Late"]
    cli("query", "delete", "paid", "--yes")


def test_a_table_that_is_replaced_in_mid_step_and_a_replay(client, cli, stream, replace_worker, tmp_path):
    def store(copies):
        (tmp_path / "copies.csv").write_text("copies\n" + f"{copies}\n" * copies)
        cli("reference", "set", "copies", tmp_path / "copies.csv")

    # The output's limit of 1,000 records/s makes a step last for seconds.
    def kill_in_mid_step(written, copies):
        results(client, "copied", written + 100)
        replace_worker()
        store(copies)

    put(stream, ({"n": n / 2 if n % 2 else n // 2} for n in range(6_000)))
    store(2)
    create(cli, "copied", stream.name, f'FROM "{stream.name}", copies', "--schema=n int")
    replace_worker()
    kill_in_mid_step(0, 3)
    wait_for("the step", lambda: cli("query", "describe", "copied")[0]["totals"]["failed"] == 3_000)
    cli("query", "update", "copied", "--schema=n double")
    cli("query", "replay", "copied", "--no-wait")
    kill_in_mid_step(6_000, 1)
    wait_for("the replay", lambda: cli("query", "describe", "copied")[0]["replayed"]["delivered"] == 3_000)
    rows = [(row["n"], row["copies"]) for row in results(client, "copied", 0)]
    assert len(dict(rows)) == 6_000
    assert rows == [pair for pair in dict(rows).items() for _ in range(pair[1])]
    cli("query", "delete", "copied", "--yes")
