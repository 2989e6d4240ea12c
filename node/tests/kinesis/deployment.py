"""A secured cluster from `braid cluster init`, behind the two proxies of docs/operate/load-balancers.md.

Everything listens on loopback, and keeps its files in the current directory.
"""

import contextlib
import os
import re
import shlex
import socket
import ssl
import subprocess
import urllib.request
from pathlib import Path

from cluster import wait

ROOT = Path(__file__).resolve().parents[3]

# Unlike 127.0.0.1, this address is in the nodes' certificates only because of --load-balancer.
PROXY_HOST = "127.0.0.2"


def run(line):
    done = subprocess.run(shlex.split(line), capture_output=True, text=True, timeout=600, check=False)
    assert done.returncode == 0, f"{line}: exit code {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout


def recipe(page, language, replacements):
    """The page's only code block in this language, with this machine's addresses and paths."""
    (block,) = re.findall(f"```{language}\n(.*?)```", (ROOT / "docs" / page).read_text(), re.DOTALL)
    for old, new in replacements.items():
        assert old in block, f"the {language} block of {page} has no {old}"
        block = block.replace(old, new)
    return block


def free_ports(count):
    """Consecutive ports below the ephemeral range, where no outgoing connection can take them."""
    for first in range(24_000, 25_000 - count, count):
        with contextlib.suppress(OSError):
            for port in range(first, first + count):
                for host in ("127.0.0.1", PROXY_HOST):
                    socket.create_server((host, port)).close()
            return range(first, first + count)
    raise AssertionError("no free ports")


def wait_until_ready(endpoint, ca):
    context = ssl.create_default_context(cafile=ca)

    def is_ready():
        with contextlib.suppress(OSError), urllib.request.urlopen(f"{endpoint}/readyz", timeout=5, context=context):
            return True
        return False

    wait(f"{endpoint} is ready", is_ready)


class Deployment:
    """Its processes end when `stack` closes."""

    def __init__(self, stack):
        self.stack, self.ca = stack, os.path.abspath("cluster/ca.pem")
        ports = free_ports(11)
        self.addresses = [f"127.0.0.1:{port}" for port in ports[0:9:3]]
        nodes = " ".join(f"--node {zone}={address}" for zone, address in zip("abc", self.addresses, strict=True))
        run(f"braid cluster init cluster {nodes} --load-balancer braid.internal --load-balancer {PROXY_HOST}")
        self.nodes = {}
        self.start_nodes(1, 2, 3)
        upstream = {f"10.0.0.{number}:7070": address for number, address in enumerate(self.addresses, 1)}
        upstream["/etc/braid/ca.pem"] = self.ca
        self.haproxy = self.start_haproxy(f"{PROXY_HOST}:{ports[9]}", upstream)
        self.nginx = self.start_nginx(f"{PROXY_HOST}:{ports[10]}", upstream)

    def start(self, name, line):
        with open(f"{name}.log", "a") as log:
            process = self.stack.enter_context(subprocess.Popen(shlex.split(line), stdout=log, stderr=log))
        self.stack.callback(process.terminate)
        return process

    def start_nodes(self, *numbers):
        for number in numbers:
            name = f"node-{number}"
            self.nodes[number] = self.start(name, f"braid node --memory-bytes 1GiB --config cluster/{name}/node.toml")
        for number in numbers:
            wait_until_ready(f"https://{self.addresses[number - 1]}", self.ca)

    def start_haproxy(self, address, upstream):
        settings = recipe("operate/load-balancers.md", "haproxy", {"bind :7070": f"bind {address}", **upstream})
        Path("haproxy.cfg").write_text(settings)
        self.start("haproxy", "haproxy -db -f haproxy.cfg")
        wait_until_ready(f"https://{address}", self.ca)
        return f"https://{address}"

    def start_nginx(self, address, upstream):
        run(
            "openssl req -x509 -newkey rsa:2048 -nodes -keyout proxy.key -out proxy.pem -subj /CN=proxy "
            f"-addext subjectAltName=IP:{PROXY_HOST}"
        )
        here = os.getcwd()
        site = recipe("operate/load-balancers.md", "nginx", {"listen 443": f"listen {address}", "/etc/nginx": here, **upstream})
        paths = "".join(f"{kind}_temp_path {kind};\n" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        user = "user root;" if os.geteuid() == 0 else ""
        main = f"{user} daemon off; pid nginx.pid; events {{}}"
        Path("nginx.conf").write_text(f"{main}\nhttp {{\naccess_log off;\n{paths}{site}}}\n")
        self.start("nginx", f"nginx -p {shlex.quote(here)} -c nginx.conf -e stderr")
        wait_until_ready(f"https://{address}", "proxy.pem")
        return f"https://{address}"
