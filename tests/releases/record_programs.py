"""Records a cluster whose worker, gateway and agent were killed at work, and the steps that show that they go on."""

import shutil
import subprocess
from pathlib import Path

import scenario
from cluster import Cluster
from recording import json_lines, single_node, start_node, stop_and_archive, write_metrics, write_outputs

# Specs, receipts and the agent's journal hold absolute paths. So the tests unpack the recording here, too.
DIRECTORY = Path("/tmp/braid-recording")

# A later version must print the same JSON keys, after the steps.
OTHERS = [
    "delivery describe pages",
    "delivery errors pages",
    "delivery replay pages",
    "query describe counts",
    "query errors counts",
    "thing describe pump",
    "thing list",
    "agent status --config agent.json",
    "sql 'FROM clicks' --out clicks.csv",
]


def record(program: Path, sources: Path, out: Path) -> None:
    out.mkdir()
    DIRECTORY.mkdir()
    try:
        with single_node(DIRECTORY, program) as (cluster, settings):
            shutil.copytree(Path(__file__).with_name("configurations"), DIRECTORY / "configurations")
            for policy in ("worker-policy.json", "gateway-policy.json"):
                shutil.copy(sources / "packaging" / policy, DIRECTORY)
            record_python(cluster, sources, out)
            cluster.variables["MQTT_PORT"] = str(next(cluster.ports))
            scenario.prepare(cluster, program)
            start_services(cluster, program)
            scenario.interrupt(cluster, program)
            stop_and_archive(cluster, out, settings=settings, directory=str(DIRECTORY), programs=scenario.PROGRAMS)

            start_node(cluster, program)
            metrics = start_services(cluster, program)
            steps = scenario.steps()
            for step in steps:
                step.take(cluster, program)
            (out / "steps.jsonl").write_text(json_lines(step._asdict() for step in steps))
            write_outputs(cluster, program, OTHERS, out / "keys.jsonl", may_fail=True)
            for name, address in metrics.items():
                write_metrics(address, out / f"{name}-metrics.txt")
    finally:
        shutil.rmtree(DIRECTORY)


def record_python(cluster: Cluster, sources: Path, out: Path) -> None:
    # With the real clock, which pip needs.
    variables = [f"{name}={value}" for name, value in cluster.environment().items() if name.startswith("BRAID_")]
    script = Path(__file__).with_name("record_python.py")
    subprocess.run(["env", *variables, sources / "scripts/python-run", script, out], check=True)


def start_services(cluster: Cluster, program: Path) -> dict[str, str]:
    """Returns the address of each one's metrics."""
    metrics = {name: cluster.free_address() for name in scenario.PROGRAMS}
    for name, script in scenario.PROGRAMS.items():
        cluster.start_service(name, program, f"METRICS={metrics[name]}\n{script}")
    return metrics
