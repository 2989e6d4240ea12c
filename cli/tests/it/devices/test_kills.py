"""The promise: a PUBACK means that every stream which the rules name has the record."""

import itertools
import queue
import socket
import threading
import time
import unittest

from fleet import Device, Fleet, Gateway, eventually


class Sensor(threading.Thread):
    """Keeps 20 numbered messages in flight. It never sends one again, so a false PUBACK can't be covered up."""

    def __init__(self, fleet, name, gateways, v5):
        super().__init__(daemon=True)
        self.fleet, self.name, self.gateways, self.v5 = fleet, name, itertools.cycle(gateways), v5
        self.numbers, self.acknowledged, self.sent, self.stopping = itertools.count(), set(), 0, False
        self.start()

    def run(self):
        while not self.stopping:
            try:
                device = Device(self.fleet, self.name, next(self.gateways).mqtt, v5=self.v5)
            except (OSError, queue.Empty):
                time.sleep(0.1)
                continue
            while not (self.stopping or device.connack.is_failure or device.ends.qsize()):
                self.send_window(device)
            device.close()

    def send_window(self, device):
        topic, numbers = f"farm/{self.name}/n", list(itertools.islice(self.numbers, 20))
        sent = [(number, device.client.publish(topic, f'{{"n": {number}}}', qos=1).mid) for number in numbers]
        self.sent += len(sent)
        for number, packet_id in sent:
            if (code := device.wait(packet_id)) is not None and not code.is_failure:
                self.acknowledged.add(number)


class Kills(unittest.TestCase):
    def acknowledged(self):
        return [len(sensor.acknowledged) for sensor in self.sensors]

    def wait_for_progress(self):
        before = self.acknowledged()
        eventually("progress", lambda: all(now > then + 40 for now, then in zip(self.acknowledged(), before)))

    def test_no_acknowledged_message_is_missing(self):
        fleet = Fleet()
        self.addCleanup(fleet.cleanup.close)
        nodes = fleet.start_secured()
        names = [f"sensor-{n}" for n in range(4)]
        for stream in "first", "second":
            fleet.run(f"braid stream create {stream} --shards 3")
        fleet.run("""braid rule create both "SELECT n, topic(2) AS id FROM 'farm/#'" --stream first --stream second""")
        gateways = [Gateway(fleet).ready() for _ in range(2)]
        fleet.run(f"braid thing create {' '.join(names)} idle")
        self.sensors = [Sensor(fleet, name, gateways, v5=n % 2) for n, name in enumerate(names)]

        for victim in gateways[0], nodes[0], gateways[1], nodes[1], nodes[2]:
            self.wait_for_progress()
            victim.kill()
            self.wait_for_progress()
            victim.start()
            if victim in gateways:
                victim.ready()
            else:
                eventually("three nodes", lambda: '"well":true' in fleet.run("braid doctor -o json", None))

        # With the cluster down, nothing is acknowledged: no message for a rule or for nobody, over no protocol.
        idle = Device(fleet, "idle", gateways[0].mqtt, v5=False)
        for node in nodes:
            node.kill()
        for topic in "farm/idle/n", "unruled/idle":
            idle.client.publish(topic, "{}", qos=1)
        with socket.create_connection(("127.0.0.1", gateways[0].tcp)) as lines:
            lines.sendall(b"{}\n")
            self.assertRegex(lines.recv(100), b"^503 ")
        idle.ended()
        self.assertEqual(idle.acks, {})
        for node in nodes:
            node.start()
        self.wait_for_progress()

        for sensor in self.sensors:
            sensor.stopping = True
            sensor.join()
        promised = {(sensor.name, number) for sensor in self.sensors for number in sensor.acknowledged}
        for stream in "first", "second":
            stored = {(record["id"], record.get("n")) for record in fleet.records(stream)}
            self.assertEqual(promised - stored, set())
        sent = sum(sensor.sent for sensor in self.sensors)
        self.assertGreater(sent, len(promised), "no kill hit a message in flight")
        print(f"{len(promised)} of {sent} messages were acknowledged, and are in both streams")


if __name__ == "__main__":
    unittest.main()
