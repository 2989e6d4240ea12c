"""Records a node's data directory and backup, the output of the commands that need no other program, and its metrics."""

import json
import tempfile
from pathlib import Path
from typing import Any

from cluster import Cluster, wait_for
from recording import (
    recording_time,
    single_node,
    start_node,
    stop_and_archive,
    write_files,
    write_metrics,
    write_outputs,
)

# A number before a command is the lowest feature level of the releases that have it. No worker runs the resources.
WRITES = """
10 cluster balancer off
stream create clicks --shards 2 --retention 8760h --write-records 4000
put clicks --file lines --key-field user
shard split clicks shardId-000000000000
put clicks --file lines --key-field user
shard merge clicks shardId-000000000003 shardId-000000000001
stream create deleted --shards 1
put deleted gone
stream delete deleted
6 stream tag clicks team=web
6 stream create ledger --shards 1 --retention 8760h
6 stream update ledger --encrypt on
6 stream update ledger --only-producer billing
17 stream update ledger --deletion-protection on
6 put ledger --file lines --producer billing
6 tail ledger --group readers --from trim-horizon -n 20
6 access user set ann --allow kinesis:Get* --stream clicks
6 access key create ann
6 access quota 111122223333 --streams 10 --shards 40
18 access quota 111122223333 --stored 500GiB
18 access role set guests --allow kinesis:PutRecord --stream clicks --partition-key '${braid:Subject}' \
    --records-per-second 5
7 stream update ledger --write-records 2000
7 access user set carl --policy own-streams.json
7 stream create events --shards 1 --retention 8760h
7 put events --file lines --producer nightly --input-number 20260131
7 delivery create lake --stream events --paused --tag team=web --to s3://lake/events/ --s3-key-file s3.key \
    --s3-endpoint http://s3.invalid --s3-region north --format parquet --compression zstd --schema 'user string' \
    --prefix 'user=!{partitionKeyFromQuery:user}/' --partition-query '{user}' --time-zone Europe/Oslo --short-names \
    --jq 'del(.page)' --split-json --function clean --function-retries 2 --every 1m --batch-bytes 1MiB --retry-for 1h \
    --backup-to file:///lake/raw --backup-option compression=gzip --errors-to file:///lake/errors
7 delivery create warehouse --stream events --paused --to postgres://braid@db.invalid/shop?sslmode=require \
    --table events --table-schema web --column body --password-file secret
7 delivery create search --stream events --paused --to opensearch+https://search.invalid/events --rotation day \
    --user braid --password-file secret
7 delivery create app --stream events --paused --to https://app.invalid/in --gzip --attribute a=b --token-file secret
7 trigger create notify --stream events --paused --function notify --filter '{"user":["user-1"]}' --batch-size 10 \
    --window 1s --parallelism 2 --retries 3 --max-age 1h --bisect --deaggregate
7 trigger create hook --stream events --paused --webhook https://app.invalid/hook --token-file secret
7 query create visits --stream events --paused --into visits --window 5m --hop 1m --time-field at --late 10s --idle 2m \
    --schema 'user string' --key user 'SELECT "user", count(*) AS visits FROM events GROUP BY ALL'
7 thing policy set readings readings.json
7 thing create pump --attribute site=north --policy readings --silent-after 1h
7 rule create hot "SELECT *, topic(2) AS id FROM 'farm/+/temp' WHERE temp > 30" --stream events --key '${topic(2)}' \
    --republish 'alerts/${topic(2)}' --error-topic errors
8 thing encrypt-ca
9 stream create packed --shards 4 --retention 8760h
10 stream create moved --shards 1 --retention 8760h
10 shard move moved 0 --to-group 1
10 put moved --file lines --producer first
10 shard move moved 0 --to-group 2
10 put moved --file lines --producer second
10 shard move moved 0 --to-group 1
10 shard move ledger 0 --to-group 1
10 shard move events 0 --to-group 1
10 cluster maintenance --for 7d
12 stream create tiered --shards 2 --retention 8760h --local-retention 0s
12 shard move tiered 0 1 --to-group 1
12 put tiered --file lines --key-field user
12 stream create vault --shards 1 --retention 8760h --local-retention 0s
12 stream update vault --encrypt on
12 shard move vault 0 --to-group 2
12 put vault --file lines --key-field user
12 query create past --stream events --paused --into visits --backfill --lookback 1h --schema 'page string' \
    'SELECT lag(page) OVER (ORDER BY _time) AS previous FROM events'
13 schema set packed --format csv --envelope gzip 'seconds int, began timestamp' --time-zone Europe/Berlin \
    --time-format 'began=%d.%m.%Y %H:%M'
13 schema set packed 'seconds bigint, began timestamp, cost decimal(6,2), tags map<string, array<string>>'
13 reference set sites sites.csv
13 dashboard import house dashboard.json
20 dashboard import sized sized.json
21 stream update events --compression off
14 source create shop --from postgres://braid@db.invalid/shop --table public.orders --stream orders --paused \
    --password-file secret --publication braid --no-snapshot --warn-wal 2GiB
14 delivery create iceberg --stream events --paused --to s3://lake/iceberg --format iceberg --keep-snapshots 2h \
    --partition-by 'day(at), bucket(4, user)' --catalog https://catalog.invalid --table web.events --warehouse main \
    --token-file secret
14 delivery create newest --stream orders --paused --to opensearch+https://search.invalid/orders --upsert id \
    --source-table public.orders
19 source create store --from postgres://braid@db.invalid/store --table 'public.*' --stream store --paused \
    --password-file secret --exclude-table 'tmp_*' --exclude-column users.pin \
    --copy-to postgres://braid@db.invalid/copy --copy-drops
19 delivery create store --stream store --paused --copy-of store --to postgres://braid@db.invalid/second
20 alert create hot --stream events --paused --by device --when 'temp > 30' --for 1m --resolve-after 5m \
    --to https://hook.invalid/hot --template '{"text": "{{title}}"}' --label severity=page --token-file secret
20 alert create dead --stream events --paused --by device --silent 15m --forget 7d --to mailto:ops@example.invalid
22 stream create fenced --shards 1 --retention 8760h
22 put fenced --file lines --producer nightly
22 mirror fence fenced
22 stream create promoted --shards 1 --retention 8760h
22 put promoted --file lines
22 mirror fence promoted
22 mirror promote --force --stream promoted
22 mirror create dr --from site-a.invalid --stream 'shop-*' --prefix eu- --kcl billing=shop-1 --no-wait
22 mirror pause dr --no-wait
22 delivery create centre --stream events --paused --to braid+http://centre.invalid/all --origin plant --bandwidth 1MB
22 source create aws --stream orders --paused --from kinesis+https://kinesis.invalid/orders --remote-key-file s3.key
22 stream create traced --shards 1 --retention 8760h
22 put traced --file lines --header site=north --header trace=1 --producer-time 2020-01-01T00:00:00Z
22 put tiered traced --key user-1 --header site=north --producer-time 2020-01-01T00:00:00Z
22 put vault traced --key user-1 --header site=north --producer-time 2020-01-01T00:00:00Z
22 access role set web --allow kinesis:PutRecord --stream clicks --bytes-per-second 5KiB \
    --issuer https://id.invalid --audience shop --issuer-keys issuer-keys.json
22 alert create mean --stream events --paused --by device --window 5m --hop 1m --where 'temp > 0' \
    --when 'avg(temp) > 30' --to https://hook.invalid/mean --signing-secret-file signing-secret
22 trigger create signed --stream events --paused --webhook https://app.invalid/hook --signing-secret-file signing-secret
22 delivery create signed --stream events --paused --to https://app.invalid/in --signing-secret-file signing-secret
22 delivery create latest --stream events --paused --to postgres://braid@db.invalid/shop --table latest \
    --upsert user --version-column at --delete-older
22 delivery create oauth --stream events --paused --to s3://lake/oauth --format iceberg --table web.oauth \
    --catalog https://catalog.invalid --oauth-file s3.key --oauth-url https://id.invalid/token --oauth-scope catalog
22 query create weekly --stream events --paused --into visits --tumble week 'SELECT count(*) AS visits FROM events'
15 stream create scaled --shards 1 --retention 8760h
15 put scaled --file lines --producer before-split
15 shard split scaled 0
15 shard move scaled 1 2 --to-group 2
15 put scaled --file lines --producer after-split
15 shard move scaled 1 --to-group 1
16 stream create wanderer --shards 1 --retention 8760h
"""
# More sealed extents than lower levels allow.
WRITES += "".join(f"16 put wanderer {n}\n16 shard move wanderer 0 --to-group {1 + n % 2}\n" for n in range(20))

# After the calls of the AWS APIs. `bulk` makes Raft group 1 write a checkpoint. Group 2 keeps its state in its log.
LAST_WRITES = """
7 delivery pause direct --no-wait
7 channel pause archive --no-wait
22 backup create earlier-backup
22 backup restore-stream earlier-backup traced --as recovered
stream create bulk --shards 1 --retention 8760h --write-rate 16MiB --read-rate 64MiB
21 stream update bulk --compression off
10 shard move bulk 0 --to-group 1
11 cluster move-state --from-group 1 --to-group 2
11 cluster move-state --from-group 2 --to-group 1
put bulk --file bulk --key bulk
11 cluster move-state --from-group 1 --to-group 2 --percent 50
12 stream update tiered --local-retention 1d
12 put tiered local --key user-1
17 storage off
17 storage on
put clicks --file lines --key-field user
6 backup create backup
"""

# A later version must print the same values for the stored data.
READS = """
6 put ledger --file lines --producer billing
stream describe clicks
shard list clicks
get clicks
6 stream describe ledger
6 get ledger
6 group describe ledger readers
6 access user list
18 access role list
6 access quota 111122223333
6 backup verify backup
7 put events --file lines --producer nightly --input-number 20260131
7 delivery list
7 trigger list
7 query list
7 channel list
7 kcl describe events billing
7 thing describe pump
7 thing policy describe readings
7 rule list
9 shard list packed
10 put moved --file lines --producer first
10 put moved --file lines --producer second
10 get moved
12 get tiered
12 get vault
13 schema list
13 schema show packed
13 schema show packed --version 1
13 reference list
13 sql 'FROM sites'
13 dashboard list
13 dashboard export house
14 source list
15 put scaled --file lines --producer before-split
15 put scaled --file lines --producer after-split
15 get scaled
16 get wanderer
20 alert list
22 get traced
22 get recovered
22 stream describe spread
22 get spread
22 get fenced
22 shard list promoted
22 get promoted
"""

# A later version must print the same JSON keys.
OTHERS = """
stream create other --shards 2
put other hello --key me
generate other --rate 50 --duration 100ms
tail other --from trim-horizon -n 1
shard top other
shard explain other shardId-000000000000
shard split other 0
shard merge other 2 3
scale other --shards 3 --dry-run
scale other --shards 4
stream update other --autoscale 2..8
stream list
6 stream tag other team=web
6 consumer list ledger
6 consumer lag ledger
6 group list ledger
6 tail clicks --group latecomers --from trim-horizon -n 1
6 access user set bob --allow kinesis:Get*
6 access explain bob kinesis:GetRecords other
6 access key create bob
6 access key limit --allow kinesis:Get*
6 access user delete bob
18 access role set passing --allow kinesis:PutRecord
18 access role delete passing
6 audit verify
stream delete other
stream describe missing
bench --duration 500ms --warm-up 0s --shards 2 --records-per-second 100
node list
safe-to-stop 1
cluster status
cluster rebalance --dry-run
cluster transfer-leader --group 1 --to 1
6 cluster accept-time
6 debug bundle --out bundle.tar.gz
6 node ready
6 cluster upgrade
6 cluster health
6 doctor
6 cluster init certificates --node a=localhost
6 cluster certify certificates
6 backup create second-backup
6 backup list backup
7 group lag clicks latecomers
7 group reset clicks latecomers --from latest --force
7 group delete clicks latecomers --force
7 kcl reset events billing --from trim-horizon --force
7 delivery create other --stream events --paused --to file:///lake/other
7 delivery update other --every 1m --no-wait
7 delivery tag other team=web
7 delivery resume other --no-wait
7 delivery pause other --no-wait
7 delivery delete other --yes
7 trigger create other --stream events --paused --function notify
7 trigger update other --batch-size 5 --no-wait
7 trigger describe notify
7 query create copy --stream events --paused --into visits 'FROM events'
7 query update copy --key user --no-wait
7 channel describe archive
7 trigger tag other team=web
7 trigger errors other
7 trigger resume other --no-wait
7 trigger replay other --no-wait
7 trigger pause other --no-wait
7 trigger delete other --yes
7 query tag copy team=web
7 query resume copy --no-wait
7 query replay copy --no-wait
7 query pause copy --no-wait
7 query delete copy --yes
20 alert list
20 alert describe hot
20 alert test --stream events --by user --when 'length(page) > 0'
20 alert create other --stream events --paused --by device --silent 15m
20 alert update dead --silent 20m
20 alert tag dead team=web
20 alert errors dead
20 alert resume dead --no-wait
20 alert pause dead --no-wait
20 alert delete dead --yes
7 channel tag archive team=web
7 channel errors archive
7 channel resume archive --no-wait
7 channel replay archive --no-wait
7 channel pause archive --no-wait
7 channel delete archive --yes
7 rule create other "SELECT * FROM 'other'" --stream events
7 rule describe hot
7 rule test hot farm/pump/temp '{"temp": 31}'
7 rule delete hot
7 thing list
7 thing policy list
7 thing policy set other readings.json
7 thing policy delete other
7 thing create valve
7 thing update valve --attribute site=south
7 thing certify valve --dir renewed
7 thing revoke valve
7 thing delete valve --yes
8 thing encrypt-ca
10 shard move moved 0 --to-group 2
10 cluster balancer
10 cluster maintenance --end
11 cluster move-state --from-group 2 --to-group 1
11 cluster state
11 thing migrate --yes
11 thing import things.csv --dir imported
12 stream describe tiered
12 cluster storage
12 cluster check-bucket --deep
17 storage accept-loss tiered
17 storage off
17 storage on
13 schema infer moved
13 schema set moved 'user string'
13 schema delete moved
13 reference set other sites.csv
13 reference delete other
13 dashboard import other dashboard.json
13 dashboard delete other
14 source create other --from postgres://braid@db.invalid/shop --table public.other --stream orders --paused
15 cluster verify
22 mirror create other --from site-a.invalid --stream other --no-wait
22 mirror pause other --no-wait
22 mirror list
22 mirror status dr
22 mirror update dr --stream more --no-wait
22 mirror resume dr --no-wait
22 mirror delete dr --yes
22 backup restore-stream backup clicks --as restored
22 mirror fence restored
22 mirror promote --force --stream restored
"""


def record(program: Path, out: Path) -> None:
    with tempfile.TemporaryDirectory() as directory:
        bucket = Path(directory, "bucket")
        bucket.mkdir()
        with single_node(Path(directory), program, data_groups=2, object_store=bucket.as_uri()) as (cluster, settings):
            level = cluster.braid(program, "cluster upgrade")[0]["feature_level"]
            write_data(cluster, program, level)
            # The tests unpack it in another directory.
            del settings["object_store"]
            stop_and_archive(cluster, out, settings=settings, bucket=bucket.name)

            start_node(cluster, program)
            write_outputs(cluster, program, commands(READS, level), out / "values.jsonl", may_fail=False)
            write_outputs(cluster, program, commands(OTHERS, level), out / "keys.jsonl", may_fail=True)
            write_metrics(cluster.metrics[1], out / "metrics.txt")


def write_data(cluster: Cluster, program: Path, level: int) -> None:
    def is_evicted(stream: str) -> bool:
        storage = cluster.braid(program, f"stream describe {stream}")[0]["storage"]
        return bool(storage and storage["objects"] > 0 and storage["local_bytes"] == 0)

    write_inputs(cluster)
    for line in commands(WRITES, level):
        cluster.braid(program, line)
    with recording_time():
        create_lease_table(cluster.aws(1, "dynamodb"))
        create_aws_deliveries(cluster)
        create_on_demand_stream(cluster)
    wait_for("the eviction of tiered records", lambda: is_evicted("tiered") and is_evicted("vault"))
    for line in commands(LAST_WRITES, level):
        cluster.braid(program, line)


def commands(script: str, level: int) -> list[str]:
    lines = [line.split() if line[0].isdigit() else ["1", *line.split()] for line in script.strip().splitlines()]
    return [" ".join(words) for first_level, *words in lines if int(first_level) <= level]


def write_inputs(cluster: Cluster) -> None:
    def policy(**statement: object) -> str:
        return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **statement}]})

    chart = {"title": "Clicks", "kind": "number", "sql": "SELECT count(*) FROM clicks"}
    # The public key of RFC 7515, A.3.
    point = {"x": "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU", "y": "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0"}
    files = {
        "lines": "".join(f'{{"user": "user-{n % 7}", "page": "café {n}"}}\n' for n in range(20)),
        # More than a segment.
        "bulk": "".join(f"{n:01000000}\n" for n in range(35)),
        "sites.csv": "site,height\nnorth,12\nsüd,3.5\n",
        "things.csv": "name,site\nsensor,north\n",
        "dashboard.json": json.dumps({"braid_dashboard": 1, "range_s": 900, "charts": [chart]}),
        "sized.json": json.dumps({"braid_dashboard": 2, "range_s": 900, "charts": [{**chart, "width": "full"}]}),
        "secret": "test-secret\n",
        "signing-secret": "whsec_" + "A" * 32 + "\n",
        "issuer-keys.json": json.dumps({"keys": [{"kty": "EC", "crv": "P-256", "alg": "ES256", "kid": "1", **point}]}),
        "s3.key": "TESTKEY:test-secret\n",
        "own-streams.json": policy(
            Action="kinesis:*",
            Resource="arn:aws:kinesis:*:*:stream/${aws:username}-*",
            Condition={"BoolIfExists": {"aws:SecureTransport": "false"}},
        ),
        "readings.json": policy(Action="iot:Publish", Resource="arn:aws:iot:*:*:topic/farm/${iot:ClientId}/*"),
    }
    write_files(cluster, files)


def create_lease_table(tables: Any) -> None:
    """With settings, and a transaction's token. `tables` is a client of DynamoDB."""
    tables.create_table(
        TableName="billing",
        KeySchema=[{"AttributeName": "leaseKey", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "leaseKey", "AttributeType": "S"}],
        ProvisionedThroughput={"ReadCapacityUnits": 5, "WriteCapacityUnits": 7},
        Tags=[{"Key": "team", "Value": "web"}],
    )
    tables.update_time_to_live(TableName="billing", TimeToLiveSpecification={"Enabled": True, "AttributeName": "until"})
    lease = {"leaseKey": "shardId-000000000000", "leaseOwner": "worker-1", "checkpoint": "TRIM_HORIZON"}
    put = {"TableName": "billing", "Item": {name: {"S": value} for name, value in lease.items()}}
    tables.transact_write_items(TransactItems=[{"Put": put}], ClientRequestToken="first")


def create_aws_deliveries(cluster: Cluster) -> None:
    role, bucket = "arn:aws:iam::000000000000:role/unused", "arn:aws:s3:::lake"
    cluster.aws(1, "firehose").create_delivery_stream(
        DeliveryStreamName="direct", ExtendedS3DestinationConfiguration={"RoleARN": role, "BucketARN": bucket}
    )
    source = "arn:aws:kinesis:us-east-1:000000000000:stream/events"
    storage = {"BucketARN": bucket, "ExpectedBucketOwner": "000000000000", "CompressionType": "GZIP"}
    cluster.aws(1).create_channel(
        ChannelName="archive",
        ServiceExecutionRoleARN=role,
        StreamConfigurationList=[{"StreamARN": source, "RecordConfiguration": {"RecordFormatType": "JSON"}}],
        S3DestinationConfiguration={"StorageConfiguration": storage},
    )


def create_on_demand_stream(cluster: Cluster) -> None:
    """Its warm throughput needs no further shards, so the stream never scales."""
    kinesis = cluster.aws(1)
    arn = "arn:aws:kinesis:us-east-1:000000000000:stream/spread"
    kinesis.create_stream(StreamName="spread", StreamModeDetails={"StreamMode": "ON_DEMAND"}, WarmThroughputMiBps=3)
    kinesis.get_waiter("stream_exists").wait(StreamARN=arn, WaiterConfig={"Delay": 1})
    kinesis.update_stream_record_distribution_strategy(StreamARN=arn, RecordDistributionStrategy="AUTO")
    kinesis.put_record(StreamARN=arn, Data=b"without a key")
