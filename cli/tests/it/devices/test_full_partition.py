"""A full partition of the device store costs only its own things their last seen."""

import itertools
import json
import time
import unittest

import boto3
from botocore.exceptions import ClientError
from fleet import Device, Fleet, Gateway, eventually
from items import STORE, key

# It sorts first, so its transaction is the first of a batch.
PARTITION = {"S": "thing/0"}


def fill(table):
    """Adds items of shrinking sizes, then grows the last one until not a byte is left."""

    def fits(name, size):
        try:
            table.put_item(TableName=STORE, Item={"p": PARTITION, "n": {"S": name}, "d": {"S": "x" * size}})
        except ClientError as error:
            if "is full" not in str(error):
                raise
            return False
        return True

    assert fits("last", 1)
    names = (f"filler-{number}" for number in itertools.count())
    for size in 150_000, 10_000, 500, 20:
        while fits(next(names), size):
            pass
    assert not all(fits("last", size) for size in range(2, 200))


class FullPartition(unittest.TestCase):
    def test_the_other_things_of_a_batch_store_their_last_seen(self):
        fleet = Fleet()
        self.addCleanup(fleet.cleanup.close)
        fleet.start_dev()
        names = [f"meter-{number}" for number in range(5_000)]
        unlucky = next(name for name in names if key("thing", name)["p"] == PARTITION)
        others = [name for name in names if key("thing", name)["p"] != PARTITION][:40]
        gateway = Gateway(fleet)
        fleet.run(f"braid thing create {unlucky} {' '.join(others)} --policy all-topics")
        gateway.ready()
        session = boto3.Session("test", "test", region_name="us-east-1")
        table = session.client("dynamodb", endpoint_url=f"http://127.0.0.1:{fleet.port}")
        fill(table)

        def seen(name):
            return json.loads(table.get_item(TableName=STORE, Key=key("thing", name))["Item"]["d"]["S"]).get("seen")

        devices = [Device(fleet, name, gateway.mqtt) for name in (unlucky, *others)]
        eventually("the first last seen", lambda: all(map(seen, others)))
        later = int(time.time()) + 1
        eventually("the next second", lambda: time.time() >= later)
        for device in devices:
            self.assertEqual(device.publish("readings"), "Success")
            device.close()
        # It writes all of them in one batch.
        self.assertEqual(gateway.stop(), 0)
        self.assertEqual([name for name in others if seen(name) < later], [])
        self.assertIsNone(seen(unlucky))


if __name__ == "__main__":
    unittest.main()
