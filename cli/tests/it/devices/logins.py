"""What the tests of identities and of the `iot` API share."""

import sys
import traceback
from concurrent.futures import ThreadPoolExecutor

import boto3
from botocore import UNSIGNED
from botocore.config import Config


def aws(service, url, key="test:test", ca=None, certificate=None):
    """Without a key, requests are not signed."""
    session = boto3.Session(*(key or ":").split(":"), region_name="us-east-1")
    signing = {} if key else {"signature_version": UNSIGNED}
    config = Config(retries={"total_max_attempts": 1}, client_cert=certificate, **signing)
    return session.client(service, endpoint_url=url, verify=ca, config=config)


def connects(fleet, port, files, name):
    """Whether the certificate and key in `files`.pem and .key may connect with the client id `name`."""
    line = f"mosquitto_pub {fleet.mosquitto_flags(files, port)} -i {name} -q 1 -t farm/{name}/temp -m 1"
    return fleet.execute(line, None).returncode == 0


def request(fleet, files, name, key="ec -pkeyopt ec_paramgen_curve:P-256"):
    """Writes `files`.key and .csr."""
    fleet.run(f"openssl req -new -nodes -newkey {key} -keyout {files}.key -out {files}.csr -subj '/O=Acme/CN={name}'")


def run_together(fleet, scenarios):
    """Runs those whose names have all words of the command line."""
    chosen = [scenario for scenario in scenarios if all(word in scenario.__name__ for word in sys.argv[1:])]
    with ThreadPoolExecutor(6) as pool:
        runs = [pool.submit(scenario) for scenario in chosen]
    if errors := [run.exception() for run in runs if run.exception()]:
        print(*(log.read_text() for log in fleet.home.rglob("gateway*.log")))
        sys.exit("".join(line for error in errors for line in traceback.format_exception(error)))
    assert chosen
