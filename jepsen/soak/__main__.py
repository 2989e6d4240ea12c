"""Runs a cluster with every feature on under faults and operators' procedures, and accounts for every record."""

import argparse
import logging
import os
import random
import resource
import signal
import sys
import tempfile
import time
import traceback
from pathlib import Path

from . import firewall
from .deployment import Deployment
from .history import Violation
from .nemesis import ACTIONS
from .plan import FEATURES, WRITERS, Plan, swarm
from .processes import ROOT, log
from .run import Run
from .servers import POSTGRES_PASSWORD

# No record of the run itself may expire: the final reads need them all.
MINUTES_MAX = 45


def main() -> int:
    plan = parse_plan()
    firewall.enable_loopback()
    isolate_environment()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    plan.directory.mkdir(parents=True)
    log(f"seed {plan.seed}, without {', '.join(sorted(plan.without)) or 'nothing'}, in {plan.directory}")

    began = time.monotonic()
    with Deployment(plan) as deployment:
        logging.basicConfig(filename=deployment.logs / "python.log", format="%(asctime)s %(name)s %(message)s")
        # A killed worker leaves its temporary files behind.
        os.environ["TMPDIR"] = tempfile.mkdtemp(dir=deployment.work)
        try:
            Run(deployment).run()
        except Exception as error:  # noqa: BLE001 - the violations that were found before must be reported too
            traceback.print_exc()
            deployment.violations.append(Violation("aborted", "the run", repr(error)))
    log(f"all processes have used {cpu_seconds() / (time.monotonic() - began):.2f} cores on average")

    if deployment.violations:
        print(*deployment.violations, sep="\n")
        print(f"FAIL: seed {plan.seed}. The logs are in {deployment.logs}")
        print(f"To see the data: mount -o loop {deployment.image} {deployment.work}")
        return 1
    deployment.image.unlink()
    print(f"PASS: seed {plan.seed}. The logs are in {deployment.logs}")
    return 0


def parse_plan() -> Plan:
    names = [*FEATURES, *(action.name for action in ACTIONS)]
    parser = argparse.ArgumentParser(prog="scripts/test-soak", description=__doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000), help="default: a random one")
    parser.add_argument("--minutes", type=float, default=40, help="how long the nemesis plays; default: 40")
    parser.add_argument("--without", default="", metavar="NAME,…", help=f"turn these off: {', '.join(names)}")
    parser.add_argument("--swarm", action="store_true", help="let the seed turn some features off")
    parser.add_argument("--out", type=Path, help="a new directory for logs and data; default: in target/soak")
    parser.add_argument("--programs", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--release", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()

    without = set(filter(None, options.without.split(",")))
    if unknown := without - set(names):
        parser.error(f"there is no feature or action {', '.join(sorted(unknown))}")
    if options.swarm:
        without |= swarm(options.seed)
    if without >= set(WRITERS):
        parser.error("at least one writer must stay")
    if not 0 < options.minutes <= MINUTES_MAX:
        parser.error(f"--minutes must be above 0, and at most {MINUTES_MAX}")
    directory = options.out or ROOT / "target/soak" / f"{time.strftime('%Y%m%d-%H%M%S')}-{options.seed}"
    if directory.exists():
        parser.error(f"{directory} exists already")
    return Plan(
        seed=options.seed,
        length_s=round(options.minutes * 60),
        without=frozenset(without),
        programs=options.programs.resolve(),
        release=options.release.resolve() if options.release else None,
        directory=directory.resolve(),
    )


def isolate_environment() -> None:
    """No program of the run may use the caller's cluster, credentials or proxy."""
    for name in list(os.environ):
        is_setting = name.startswith(("AWS_", "BRAID_", "PG")) and name != "BRAID_PIPELINE_TOOLS"
        if is_setting or name.lower().endswith("_proxy"):
            del os.environ[name]
    os.environ |= {
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "PGPASSWORD": POSTGRES_PASSWORD,
    }


def cpu_seconds() -> float:
    usages = [resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)]
    return sum(usage.ru_utime + usage.ru_stime for usage in usages)


sys.exit(main())
