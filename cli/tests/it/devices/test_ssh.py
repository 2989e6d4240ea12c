"""OpenSSH through two gateways, to a device in a network namespace that accepts no connections. It needs root."""

import random
import unittest

from remote import Field, Tunnel, isolate


class Ssh(unittest.TestCase):
    def test_ssh_and_scp(self):
        field = Field()
        self.addCleanup(field.cleanup.close)
        field.start()
        listening = field.run("ip netns exec field ss -Hlntu").splitlines()
        self.assertEqual([line.split()[4] for line in listening], ["127.0.0.1:22"])
        self.assertIn("refused", field.run(f"ssh -F ssh.conf {field.DEVICE} true", 255))

        flags = f"-F ssh.conf -o Port={Tunnel(field, 'cam', 'ssh', '--gateway', field.far).port}"
        self.assertIn(field.DEVICE, field.run(f"ssh -n {flags} 127.0.0.1 ip address"))
        data = random.Random(1).randbytes(30 << 20)
        (field.home / "sent").write_bytes(data)
        field.run(f"scp {flags} sent 127.0.0.1:{field.home}/there")
        field.run(f"scp {flags} 127.0.0.1:{field.home}/there back")
        self.assertTrue((field.home / "back").read_bytes() == data)


if __name__ == "__main__":
    isolate()
    unittest.main()
