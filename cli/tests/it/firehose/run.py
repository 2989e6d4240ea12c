"""Runs all scenarios against one cluster: run.py BRAID PYTHON_WITH_AWS_CLI KEY ENDPOINT..."""

import contextlib
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import access
import channels
import delivering
import mappings
import members
import tables
from fixture import Fixture


def passes(scenario, fixture):
    try:
        scenario(fixture)
    except Exception:  # noqa: BLE001
        print(f"FAILED {scenario.__name__}\n{traceback.format_exc()}", flush=True)
        return False
    print(f"ok {scenario.__name__}", flush=True)
    return True


def main(arguments):
    modules = (members, delivering, channels, tables, mappings, access)
    scenarios = [value for module in modules for name, value in vars(module).items() if name.startswith("test_")]
    with contextlib.ExitStack() as stack:
        fixture = Fixture(stack, *arguments)
        # A scenario spends most of its time waiting for objects.
        with ThreadPoolExecutor(4) as pool:
            results = list(pool.map(lambda scenario: passes(scenario, fixture), scenarios))
    if not all(results):
        sys.exit(Path("worker.log").read_text()[-4000:] or 1)


if __name__ == "__main__":
    main(sys.argv[1:])
