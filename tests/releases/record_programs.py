"""Records clusters whose workers, gateways and agents were killed at work, and the steps that show that they go on.

A scenario is a module with PORTS, PROGRAMS, OTHERS, `prepare`, `interrupt` and `steps`. Several can share a cluster
and its programs. The last one may finalize the upgrade in its steps.
"""

import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType

import scenario as scenario_programs
import scenario_alerts
import scenario_fleet
import scenario_sites
import scenario_tables
import scenario_telemetry
from cluster import PORTS, Cluster
from database import SCRIPTS, postgres
from recording import json_lines, single_node, start_node, stop_and_archive, write_metrics, write_outputs

# Specs hold the database's address. So the tests start theirs on this port, too.
DATABASE_PORT = PORTS[-1]


def record_programs(program: Path, sources: Path, out: Path) -> None:
    scenarios = [scenario_alerts, scenario_programs]
    with new_cluster(program, sources, out) as (cluster, manifest):
        shutil.copytree(Path(__file__).with_name("configurations"), cluster.directory / "configurations")
        record_python(cluster, sources, out)
        record_work(scenarios, cluster, program, out, manifest)
        record_steps(scenarios, cluster, program, out)


def record_fleet(program: Path, sources: Path, out: Path) -> None:
    scenarios = [scenario_sites, scenario_telemetry, scenario_fleet]
    with new_cluster(program, sources, out) as (cluster, manifest):
        record_work(scenarios, cluster, program, out, manifest)
        record_steps(scenarios, cluster, program, out)


def record_tables(program: Path, sources: Path, out: Path) -> None:
    tools = subprocess.check_output([SCRIPTS / "pipeline-tools", "iceberg"], text=True).strip()
    with new_cluster(program, sources, out) as (cluster, manifest):
        with postgres(DATABASE_PORT) as variables:
            cluster.variables |= variables | {"ICEBERG_PYTHON": f"{tools}/python"}
            record_work([scenario_tables], cluster, program, out, manifest | {"database_port": DATABASE_PORT})
        with postgres(DATABASE_PORT):
            record_steps([scenario_tables], cluster, program, out)


@contextmanager
def new_cluster(program: Path, sources: Path, out: Path) -> Iterator[tuple[Cluster, dict[str, object]]]:
    """A running node, and the beginning of its recording's manifest."""
    out.mkdir()
    # Specs, receipts and the agent's journal hold absolute paths. So the tests unpack the recording here, too.
    directory = Path(f"/tmp/braid-recording-{out.name}")
    directory.mkdir()
    try:
        for policy in ("worker-policy.json", "gateway-policy.json"):
            shutil.copy(sources / "packaging" / policy, directory)
        with single_node(directory, program) as (cluster, settings):
            yield cluster, {"settings": settings, "directory": str(directory)}
    finally:
        shutil.rmtree(directory)


def record_work(
    scenarios: Sequence[ModuleType], cluster: Cluster, program: Path, out: Path, manifest: dict[str, object]
) -> None:
    ports = [name for scenario in scenarios for name in scenario.PORTS]
    cluster.variables |= {name: str(next(cluster.ports)) for name in ports}
    for scenario in scenarios:
        scenario.prepare(cluster, program)
    start_services(scenarios, cluster, program)
    for scenario in scenarios:
        scenario.interrupt(cluster, program)
    stop_and_archive(cluster, out, **manifest, ports=ports, programs=service_scripts(scenarios))


def record_steps(scenarios: Sequence[ModuleType], cluster: Cluster, program: Path, out: Path) -> None:
    start_node(cluster, program)
    metrics = start_services(scenarios, cluster, program)
    steps = [step for scenario in scenarios for step in scenario.steps()]
    for step in steps:
        step.take(cluster, program)
    (out / "steps.jsonl").write_text(json_lines(step._asdict() for step in steps))
    others = [line for scenario in scenarios for line in scenario.OTHERS]
    write_outputs(cluster, program, others, out / "keys.jsonl", may_fail=True)
    for name, script in service_scripts(scenarios).items():
        if "$METRICS" in script:
            write_metrics(metrics[name], out / f"{name}-metrics.txt")


def record_python(cluster: Cluster, sources: Path, out: Path) -> None:
    # With the real clock, which pip needs.
    variables = [f"{name}={value}" for name, value in cluster.environment().items() if name.startswith("BRAID_")]
    script = Path(__file__).with_name("record_python.py")
    subprocess.run(["env", *variables, sources / "scripts/python-run", script, sources, out], check=True)


def service_scripts(scenarios: Sequence[ModuleType]) -> dict[str, str]:
    return {name: script for scenario in scenarios for name, script in scenario.PROGRAMS.items()}


def start_services(scenarios: Sequence[ModuleType], cluster: Cluster, program: Path) -> dict[str, str]:
    """Returns the address of each one's metrics."""
    scripts = service_scripts(scenarios)
    metrics = {name: cluster.free_address() for name in scripts}
    for name, script in scripts.items():
        cluster.start_service(name, program, f"METRICS={metrics[name]}\n{script}")
    return metrics
