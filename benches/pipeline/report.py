"""Measures sources, deliveries, triggers, queries and alerts against their targets, on Linux. Needs about 10 GB in TMPDIR.

Exits with 1 if a target is missed, a record is lost, or files repeat one.
"""

import argparse
import json
import os
import signal
import sys
from dataclasses import asdict
from pathlib import Path

import alerts
import copies
import measurements
import queries
import sources
import tables
from dev_cluster import dev_cluster
from measurements import Result

PARTS = measurements.PARTS | queries.PARTS | alerts.PARTS | sources.PARTS | copies.PARTS | tables.PARTS


def main() -> int:
    parser = argparse.ArgumentParser(prog="benches/pipeline/run", description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory with braid and braid-worker")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=list(PARTS), help="default: all")
    parser.add_argument("--scale", type=float, default=1, help="shrink the load for a trial run; no target applies")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the results to this file")
    args = parser.parse_args()
    if not 0 < args.scale <= 1:
        parser.error("--scale must be above 0 and at most 1")
    for program in "braid", "braid-worker":
        if not os.access(args.programs / program, os.X_OK):
            parser.error(f"{args.programs} has no {program}: run cargo build --release --workspace")
    # Unwind, so that the cluster stops too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    print("| part | measure | result | target | details |\n|---|---|---|---|---|", flush=True)
    results = {}
    for part in args.parts:
        with dev_cluster(args.programs.resolve()) as cluster:
            result = PARTS[part](cluster, args.scale)
        met = result.meets_target() if args.scale == 1 else None
        results[part] = {**asdict(result), "met": met}
        print(table_row(part, result, met), flush=True)
        if args.json:
            report = {"cores": os.cpu_count(), "scale": args.scale, "results": results}
            args.json.write_text(json.dumps(report, indent=2) + "\n")
    return int(any(result["met"] is False for result in results.values()))


def table_row(part: str, result: Result, met: bool | None) -> str:
    verdict = {True: "met", False: "MISSED", None: "not judged"}[met]
    target = f"{'≥' if result.higher_is_better else '≤'} {result.target:g}: {verdict}"
    details = ", ".join(f"{name} {round(value, 2):,}" for name, value in result.details.items())
    return f"| {part} | {result.measure} | {result.value:,.1f} | {target} | {details} |"


if __name__ == "__main__":
    sys.exit(main())
