"""Follows "Replace the CA" in docs/operate/security.md, and then restarts every node."""

import socket
import ssl
import subprocess

from cluster import BOUND_S, Cluster, wait_for
from counting import assert_once_and_in_order, stored, write


def self_signed(directory, name, *flags):
    pem = directory / f"{name}.pem"
    key = directory / f"{name}.key"
    request = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 3650 -subj /CN={name}"
    subprocess.run([*request.split(), "-keyout", key, "-out", pem, *flags], check=True, capture_output=True)
    return pem, key


def certificate_at(port, ca):
    """None unless this CA has signed it."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ca)
    try:
        connection = socket.create_connection(("127.0.0.1", port), BOUND_S)
        with context.wrap_socket(connection, server_hostname="127.0.0.1") as tls:
            return tls.getpeercert(binary_form=True)
    except ssl.SSLCertVerificationError:
        return None


def overwrite(directory, name, text):
    for file in directory.rglob(name):
        file.write_text(text)


def test_the_cluster_works_without_its_old_ca_and_after_a_restart(tmp_path):
    ca, key = self_signed(tmp_path, "new-ca")
    with Cluster(tmp_path, secured=True) as cluster:
        ports = [port + offset for port in cluster.ports for offset in (0, 1)]
        overwrite(tmp_path, "ca.pem", cluster.credentials["ca"].read_text() + ca.read_text())
        overwrite(tmp_path, "ca.key", key.read_text())
        wait_for("the new CA has signed", lambda: all(certificate_at(port, ca) for port in ports))
        before = {port: certificate_at(port, ca) for port in ports}
        overwrite(tmp_path, "ca.pem", ca.read_text())
        wait_for("the files are reloaded", lambda: all(certificate_at(port, ca) != before[port] for port in ports))
        assert all(certificate_at(port, ca) for port in ports)
        with cluster.client() as client:
            client.stream("orders").create(2)
            write(client.stream("orders"), range(10))
        for node in range(3):
            cluster.kill(node)
        cluster.start_all()
        with cluster.client() as client:
            write(client.stream("orders"), range(10, 20))
            assert_once_and_in_order(stored(client.stream("orders")), range(20))


def test_the_client_port_keeps_a_certificate_of_another_ca(tmp_path, monkeypatch):
    ca, key = self_signed(tmp_path, "new-ca")
    public, public_key = self_signed(tmp_path, "public", "-addext", "subjectAltName=IP:127.0.0.1")
    cluster = Cluster(tmp_path, 1, secured=True)
    cluster.credentials["ca"] = public
    overwrite(tmp_path, "ca.pem", ca.read_text())
    overwrite(tmp_path, "ca.key", key.read_text())
    monkeypatch.setenv("BRAID_TLS_CERTIFICATE", str(public))
    monkeypatch.setenv("BRAID_TLS_KEY", str(public_key))
    with cluster:
        assert certificate_at(cluster.ports[0], public)
        assert certificate_at(cluster.ports[0] + 1, ca)
