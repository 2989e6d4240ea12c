"""From provisioning to consuming, as the docs describe it: end_to_end.py BRAID OPENTOFU_PREFIX

OpenTofu creates a stream, `braid put` imports a spreadsheet's CSV file exactly once, and KCL 3 reads it with the
permissions that AWS lists, while each node is killed in turn. scripts/test-end-to-end installs the tools and runs this.
"""

import contextlib
import csv
import json
import os
import shutil
import sys
import tempfile
from pathlib import Path

from cluster import REGION, Kinesis, equal, refused, wait
from deployment import ROOT, Deployment, recipe, run
from kcl import Worker

NOTES = ["plain", "a; b, c", 'a 27" screen', "two\nlines", "Größe 日本", ""]
ROWS = [
    {"order": f"{number:05}", "customer": f"customer-{number % 17}", "note": NOTES[number % len(NOTES)]}
    for number in range(300)
]


def isolate(program, opentofu):
    """Drops the user's settings, so that no tool finds an AWS account, a proxy or a registry."""
    Path("bin").mkdir()
    Path("bin/braid").symlink_to(program)
    Path("bin/tofu").symlink_to(f"{opentofu}/bin/tofu")
    Path(".tofurc").write_text(f'provider_installation {{\n  filesystem_mirror {{ path = "{opentofu}/plugins" }}\n}}\n')
    path = f"{os.getcwd()}/bin:{os.environ['PATH']}"
    os.environ.clear()
    os.environ.update(PATH=path, HOME=os.getcwd(), LANG="C.UTF-8", TF_CLI_CONFIG_FILE=os.path.abspath(".tofurc"))
    os.environ.update(AWS_EC2_METADATA_DISABLED="true", AWS_REGION=REGION, CHECKPOINT_DISABLE="1")


def log_in(deployment):
    key, secret = Path("cluster/admin.key").read_text().strip().split(":")
    Path("bundle.pem").write_text(Path(deployment.ca).read_text() + Path("proxy.pem").read_text())
    os.environ.update(BRAID_ENDPOINT=deployment.haproxy, BRAID_CA=deployment.ca, BRAID_KEY_FILE="cluster/admin.key")
    os.environ.update(AWS_ACCESS_KEY_ID=key, AWS_SECRET_ACCESS_KEY=secret, AWS_CA_BUNDLE=os.path.abspath("bundle.pem"))
    # For every service that the provider's block does not name.
    os.environ.update(AWS_ENDPOINT_URL=deployment.haproxy)
    return Kinesis([deployment.nginx], key=key, secret=secret)


def provision(deployment, admin):
    shutil.copy(Path(__file__).with_suffix(".tf"), "main.tf")
    os.environ.update(TF_VAR_url=deployment.nginx)
    run("tofu init -no-color")
    for size, endpoint in ((1, deployment.haproxy), (2, deployment.nginx)):
        Path("provider.tf").write_text(recipe("use/kinesis.md", "hcl", {"https://braid.internal:7070": endpoint}))
        run(f"tofu apply -no-color -auto-approve -var size={size}")
        # Exits with 2 unless the plan is empty.
        run(f"tofu plan -no-color -detailed-exitcode -var size={size}")
        equal(admin.summary("orders")["RetentionPeriodHours"], 24 * size)
    print("OpenTofu created and changed all resources; each following plan was empty", flush=True)


def assert_rows(records, rows):
    """Each row is there once, under its key, and in order within that key. `records`: pairs of key and data."""
    found = [(key, json.loads(data)) for key, data in records]
    expected = [(row["customer"], row) for row in rows]
    equal(sorted(found, key=lambda pair: pair[0]), sorted(expected, key=lambda pair: pair[0]))


def put(rows, producer):
    """Saves the rows as Excel's "CSV UTF-8" does in much of Europe: with a BOM, semicolons and CRLF."""
    with open("orders.csv", "w", encoding="utf-8-sig", newline="") as file:
        writer = csv.DictWriter(file, list(rows[0]), delimiter=";")
        writer.writeheader()
        writer.writerows(rows)
    run(f"braid put orders --file orders.csv --format csv --key-field customer --producer {producer}")


def import_twice(admin):
    shards = [shard["ShardId"] for shard in admin.list_shards(StreamName="orders")["Shards"]]
    for _ in range(2):
        put(ROWS, "import")
        records = [record for shard in shards for record in admin.read("orders", shard)[0]]
        assert_rows([(record["PartitionKey"], record["Data"]) for record in records], ROWS)
    print(f"{len(ROWS)} rows were put twice and stored once", flush=True)


def start_worker(endpoint, retrieval, ca, *options):
    """Follows docs/use/kcl.md. `retrieval` also names the user and the application."""
    policy = (ROOT / "packaging/kcl-policy.json").read_text()
    Path("policy.json").write_text(policy.replace("STREAM", "orders").replace("APPLICATION", f"app-{retrieval}"))
    run(f"braid access user set {retrieval} --policy policy.json")
    key, secret = run(f"braid access key create {retrieval}").strip().split(":")
    user = Kinesis([endpoint], key=key, secret=secret)
    refused("AccessDeniedException", user.put_record, StreamName="orders", PartitionKey="k", Data=b"x")
    run(f"keytool -importcert -noprompt -file {ca} -keystore {retrieval}.p12 -storepass changeit")
    trust = f"-Djavax.net.ssl.trustStore={retrieval}.p12 -Djavax.net.ssl.trustStorePassword=changeit"
    return Worker(endpoint, "orders", retrieval, key=(key, secret), options=[*trust.split(), *options])


def expect_delivery(worker, rows):
    def delivered():
        # KCL delivers at least once. A row that was stored twice would have two sequence numbers.
        return dict.fromkeys(record for shard in worker.given().values() for record in shard)

    worker.until(f"KCL has {len(rows)} rows", lambda: len(delivered()) >= len(rows))
    assert_rows([(record.key, record.text) for record in delivered()], rows)
    equal([line for line in worker.rest if "not authorized" in line], [])


def consume(deployment):
    with (
        start_worker(deployment.haproxy, "fan-out", "cluster/ca.pem") as fan_out,
        start_worker(deployment.haproxy, "polling", "cluster/ca.pem") as polling,
        start_worker(deployment.nginx, "fan-out-nginx", "proxy.pem", "-Dalpn=true") as behind_nginx,
    ):
        rows, workers = list(ROWS), (fan_out, polling, behind_nginx)
        for worker in workers:
            expect_delivery(worker, rows)
        print("KCL 3 read them by fan-out and polling through HAProxy, and by fan-out through nginx", flush=True)
        for number in (1, 2, 3):
            deployment.nodes[number].kill()
            deployment.nodes[number].wait()
            more = [{**row, "note": f"without node {number}"} for row in ROWS[:20]]
            put(more, f"outage-{number}")
            rows += more
            for worker in workers:
                expect_delivery(worker, rows)
            deployment.start_nodes(number)
        print("All workers read on while each node was killed in turn", flush=True)


def subscribe_through_nginx(admin):
    """A buffering proxy would hold this small event back beyond the client's read timeout."""
    arn = admin.create("events", 1)["StreamARN"]
    consumer = admin.register_stream_consumer(StreamARN=arn, ConsumerName="live")["Consumer"]["ConsumerARN"]
    start = {"ShardId": "shardId-000000000000", "StartingPosition": {"Type": "TRIM_HORIZON"}}
    with contextlib.closing(admin.subscribe_to_shard(ConsumerARN=consumer, **start)["EventStream"]) as events:
        admin.put_record(StreamName="events", PartitionKey="k", Data=b"now")
        equal(next(record["Data"] for event in events for record in event["SubscribeToShardEvent"]["Records"]), b"now")
    # In base64, this exceeds nginx's default limit for a request.
    admin.put_record(StreamName="events", PartitionKey="k", Data=bytes(900_000))
    print("nginx passed an event and a large record", flush=True)


def main(program, opentofu):
    directory = tempfile.mkdtemp(prefix="braid-end-to-end-")
    print(f"After a failure, the logs stay in {directory}", flush=True)
    os.chdir(directory)
    isolate(program, opentofu)
    with contextlib.ExitStack() as stack:
        deployment = Deployment(stack)
        admin = log_in(deployment)
        provision(deployment, admin)
        subscribe_through_nginx(admin)
        import_twice(admin)
        consume(deployment)
        run("tofu destroy -no-color -auto-approve -var size=2")
        wait("the stream is deleted", lambda: admin.list_streams()["StreamNames"] == ["events"])
    shutil.rmtree(directory)
    print("end to end: ok")


if __name__ == "__main__":
    main(*sys.argv[1:])
