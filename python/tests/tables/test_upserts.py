"""The newest record of a key wins, in PostgreSQL and OpenSearch."""

import json
import urllib.request

import pytest
from copies import capture, copy, deliver, expect, expect_processed, expect_waiting
from counting import reshard
from pipelines import put
from servers import Server
from test_source import LARGE


@pytest.fixture(scope="module")
def opensearch():
    with Server("opensearch") as server:
        yield server.address


def documents(address, index):
    def call(action):
        return json.load(urllib.request.urlopen(f"http://{address}/{index}*/{action}"))

    try:
        call("_refresh")
        hits = call("_search?size=1000&_source_excludes=braid_version")["hits"]["hits"]
    except urllib.request.HTTPError as error:
        # A new index has no started shard yet.
        if error.code != 503:
            raise
        return None
    return {hit["_id"]: hit["_source"] for hit in hits}


def put_versions(stream):
    """Each version of a key has another partition key, so it may be in any shard."""
    for version in range(4):
        put(stream, ({"id": key, "version": version} for key in range(50)), key=str)
        if version == 1:
            reshard(stream)
    put(stream, ({"op": "d", "before": {"id": key}} for key in range(40, 50)), key=str)
    put(stream, [{"version": 9}, "no JSON"])


def test_postgres_keeps_the_newest_across_shards_and_a_reset(cli, stream, warehouse):
    put_versions(stream)
    copy(cli, stream, warehouse, "items", "--upsert=id", "--create-table=id bigint, version int")
    for _ in range(2):
        expect_processed(cli, "items", 212)
        assert warehouse.rows("items") == sorted(f"({key},3)" for key in range(40))
        assert cli("delivery", "describe", "items")[0]["totals"]["failed"] == 2
        warehouse("DROP TABLE items")
        cli("delivery", "reset", "items", "--to=trim-horizon", "--yes")


@pytest.mark.parametrize(
    ("key_type", "old", "new"),
    [
        ("jsonb", {"a": [2]}, {"a": [2.0]}),
        ("numeric[]", ["1.5"], ["1.50"]),
        ("numrange", "[1.0,2)", "[1,2.00)"),
        ("interval", "1 day", "24 hours"),
        ("citext[]", ["A"], ["a"]),
        ("bpchar[]", ["a "], ["a"]),
    ],
)
def test_equal_keys_share_a_version(cli, stream, warehouse, key_type, old, new):
    """The changes arrive in another order than the source's, as they may from two shards."""

    def change(number, op, **images):
        return {"op": op, **images, "source": {"schema": "public", "table": "tags", "number": number}}

    warehouse(f"CREATE EXTENSION citext; CREATE TABLE tags (id {key_type} PRIMARY KEY, n int)")
    copy(cli, stream, warehouse, "tags", "--upsert=id")
    changes = [
        change(2, "c", after={"id": old, "n": 1}),
        change(4, "c", after={"id": new, "n": 2}),
        change(3, "d", before={"id": old}),
        change(1, "t"),
    ]
    for count, record in enumerate(changes, 1):
        put(stream, [record])
        expect_processed(cli, "tags", count)
    assert warehouse("SELECT n FROM tags") == "2"


def test_a_table_is_made_from_the_streams_schema(cli, stream, warehouse):
    cli("schema", "set", stream.name, "--format=csv", "id bigint, price decimal(6,2), sold timestamp")
    put(stream, ["1,2.50,2026-01-01T00:00:00Z\n1,3.50,2026-01-02T00:00:00Z"])
    copy(cli, stream, warehouse, "prices", "--upsert=id", "--create-table")
    expect(lambda: warehouse("SET TimeZone = UTC; TABLE prices"), "1|3.50|2026-01-02 00:00:00+00")


def test_a_missing_unique_key_is_named_and_a_bad_row_fails_alone(cli, stream, warehouse):
    warehouse("CREATE TABLE stock (sku text, n int CHECK (n >= 0), place text DEFAULT 'shelf')")
    copy(cli, stream, warehouse, "stock", "--upsert=sku", "--no-wait")
    put(
        stream,
        [{"sku": "a", "n": 1, "place": "van"}, {"sku": "b", "n": 1}, {"sku": "b", "n": -1}, {"sku": "a", "n": 2}],
    )
    expect_waiting(cli, "delivery", "stock", "ADD UNIQUE")
    warehouse("ALTER TABLE stock ADD UNIQUE (sku)")
    expect(lambda: warehouse.rows("stock"), ["(a,2,shelf)", "(b,1,shelf)"])
    expect(lambda: len(cli("delivery", "errors", "stock")), 1)


def test_a_key_with_a_nondeterministic_collation_is_refused(cli, stream, warehouse):
    warehouse("""CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
        CREATE TABLE users (name text COLLATE caseless PRIMARY KEY)""")
    copy(cli, stream, warehouse, "users", "--upsert=name", "--no-wait")
    expect_waiting(cli, "delivery", "users", "has a nondeterministic collation")


@pytest.mark.slow
def test_opensearch_keeps_the_newest_across_shards_and_a_reset(cli, stream, opensearch):
    put_versions(stream)
    deliver(cli, "items", stream, f"opensearch+http://{opensearch}/items", "--document-id=id")
    for _ in range(2):
        expect_processed(cli, "items", 212)
        assert documents(opensearch, "items") == {str(key): {"id": key, "version": 3} for key in range(40)}
        assert cli("delivery", "describe", "items")[0]["totals"]["failed"] == 2
        cli("delivery", "reset", "items", "--to=trim-horizon", "--yes")


@pytest.mark.slow
def test_a_replay_to_opensearch_undoes_no_update_and_no_delete(cli, stream, opensearch):
    put(stream, [*({"id": key, "old": True} for key in "abc"), {"id": "a"}, {"op": "d", "before": {"id": "b"}}])
    failing = '--jq=if .old then error("not yet") else . end'
    deliver(cli, "late", stream, f"opensearch+http://{opensearch}/late", "--document-id=id", failing)
    expect_processed(cli, "late", 5)
    cli("delivery", "update", "late", "--jq=.")
    cli("delivery", "replay", "late")
    expect(lambda: cli("delivery", "describe", "late")[0]["replayed"]["delivered"], 3)
    assert documents(opensearch, "late") == {"a": {"id": "a"}, "c": {"id": "c", "old": True}}


@pytest.mark.slow
def test_an_index_follows_a_table(cli, stream, shop, opensearch):
    shop("CREATE TABLE pages (id int PRIMARY KEY, views int, body text)")
    capture(cli, shop, stream, "--table=pages")
    deliver(cli, "pages", stream, f"opensearch+http://{opensearch}/pages", "--document-id=id")
    fill = f"INSERT INTO pages SELECT id, 0, {LARGE} FROM generate_series(1, 8) id"
    for statements in (fill, "UPDATE pages SET views = NULL", "UPDATE pages SET id = -id", f"TRUNCATE pages; {fill}"):
        rows = shop(f"{statements}; SELECT json_object_agg(id, pages) FROM pages")
        expect(lambda: documents(opensearch, "pages"), json.loads(rows))
    assert cli("delivery", "errors", "pages") == []
