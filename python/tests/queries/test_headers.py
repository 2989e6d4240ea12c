"""Headers and the producer's time reach queries and alerts."""

import json
from datetime import datetime, timedelta, timezone

from cluster import wait_for

SENT = datetime(2026, 2, 25, 13, 20, tzinfo=timezone.utc)


def rows(stream):
    return [json.loads(data) for data in stream.to_arrow()["data"].to_pylist()]


def test_a_trace_reaches_a_window_and_an_alert(client, cli, replace_worker):
    replace_worker()
    traced = client.stream("traced")
    traced.create(1)
    cli("alert", "create", "sampled", "--stream=traced", "--into=sampled", "--when=_headers['trace'] = 'b'")
    with traced.producer() as producer:
        for minutes, trace in enumerate("ab"):
            producer.put("key", "{}", headers={"trace": trace}, producer_time=SENT + timedelta(minutes=minutes))

    sql = "SELECT window_start, min(_headers['trace']) AS trace FROM traced GROUP BY ALL"
    flags = ["--tumble=1m", "--time-field=_producer_time", "--backfill"]
    cli("query", "create", "minutes", "--stream=traced", "--into=minutes", *flags, sql)
    wait_for("both windows", lambda: len(rows(client.stream("minutes"))) == 2)
    assert rows(client.stream("minutes")) == [
        {"window_start": "2026-02-25 13:20:00+00", "trace": "a"},
        {"window_start": "2026-02-25 13:21:00+00", "trace": "b"},
    ]
    wait_for("the alert fires", lambda: "firing" in json.dumps(rows(client.stream("sampled"))))
