"""Judges a random draw of mutants by fresh seeds of the simulator.

The seeds first run without a mutant. They must pass, so any violation with a mutant is that mutant's doing. This also
shows which seeds reach which mutant. A run is deterministic, so a seed that does not reach a mutant is not repeated
with it, but its time still counts against that mutant's budget.
"""

import hashlib
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

from areas import CODE
from mutants import Mutant
from seeds import Run, Simulator
from workspace import Workspace, expand

# With these packages and an example, cargo selects the same features as in CI.
BUILD = (
    "build -p braid-features -p braid-sim -p braid-client --features braid-sim/probe --bin braid-sim --example produce"
)

# A run spins if it takes this many times the CPU time of its seed without the mutant, plus these seconds. A run that
# only waits for the checkers' timeouts takes less.
SPIN_FACTOR = 20
SPIN_SECONDS = 20


@dataclass(frozen=True)
class Verdict:
    mutant: Mutant
    # The run that caught it.
    catch: Run | None
    seeds: int
    reaching_seeds: int
    cpu_seconds: float

    def __str__(self) -> str:
        if self.catch:
            found = f"caught after {self.cpu_seconds:.0f} s, by MUTANT={self.mutant.id} and seed {self.catch.seed}"
            return f"{self.mutant.name}\n    {found}: {self.catch.failure!s:.200}"
        return f"{self.mutant.name}\n    SURVIVED: {self.reaching_seeds} of {self.seeds} seeds reached it"


def build(code: str) -> tuple[Path, list[Mutant]]:
    """Returns the simulator, and the mutants that it has."""
    workspace = Workspace("simulator", {glob: names for area in CODE[code].values() for glob, names in area.items()})
    programs = workspace.build(BUILD.split())
    return next(program for program in programs if program.name == "braid-sim"), workspace.mutants


def draw(mutants: list[Mutant], count: int, seed: str) -> list[Mutant]:
    """Ranks by a hash of the name, so that a change to the code keeps most of a draw."""
    drawn = sorted(mutants, key=lambda mutant: hash_text(f"{seed} {mutant.name}"))[:count]
    return sorted(drawn, key=lambda mutant: mutant.id)


def labelled_harmful(mutants: list[Mutant], labels: Path) -> list[Mutant]:
    """Reads lines of the form `harmful NAME` or `harmless NAME`."""
    names = [line.removeprefix("harmful ") for line in labels.read_text().splitlines() if line.startswith("harmful ")]
    by_name = {mutant.name: mutant for mutant in mutants}
    if missing := [name for name in names if name not in by_name]:
        sys.exit(f"{labels} names mutants that the code no longer has:\n" + "\n".join(missing))
    return [by_name[name] for name in names]


def run_unmutated(simulator: Simulator, seed: str, cpu_seconds: float) -> list[Run]:
    runs: list[Run] = []
    first = hash_text(seed) % 10**12
    while (remaining := cpu_seconds - sum(run.cpu_seconds for run in runs)) > 0:
        run = simulator.run(first + len(runs), [], remaining + cpu_seconds)
        if run.failure:
            sys.exit(f"seed {run.seed} fails without a mutant: {run.failure}")
        runs.append(run)
    return runs


def judge(simulator: Simulator, mutants: list[Mutant], unmutated: list[Run], cpu_seconds: float, jobs: int) -> int:
    """Prints each mutant's verdict, and returns the number of caught mutants."""
    caught = 0
    with ThreadPoolExecutor(jobs) as pool:
        for verdict in pool.map(lambda mutant: hunt(simulator, mutant, unmutated, cpu_seconds), mutants):
            print(verdict, flush=True)
            caught += verdict.catch is not None
    return caught


def hunt(simulator: Simulator, mutant: Mutant, unmutated: list[Run], cpu_seconds: float) -> Verdict:
    spent = 0.0
    seeds = 0
    reaching_seeds = 0
    for run in unmutated:
        seeds += 1
        if mutant.id in run.reached:
            reaching_seeds += 1
            run = run_mutated(simulator, mutant, run, cpu_seconds - spent)
        spent += run.cpu_seconds
        if spent > cpu_seconds:
            break
        if run.failure:
            return Verdict(mutant, run, seeds, reaching_seeds, spent)
    return Verdict(mutant, None, seeds, reaching_seeds, spent)


def run_mutated(simulator: Simulator, mutant: Mutant, unmutated: Run, cpu_seconds: float) -> Run:
    spin_seconds = SPIN_SECONDS + SPIN_FACTOR * unmutated.cpu_seconds
    run = simulator.run(unmutated.seed, [mutant.id], min(cpu_seconds, spin_seconds))
    if run.is_cut_off and spin_seconds <= cpu_seconds:
        return replace(run, failure=f"[spin] the seed takes {unmutated.cpu_seconds:.1f} s without the mutant")
    return run


def report_reach(code: str, mutants: list[Mutant], unmutated: list[Run], file: Path) -> None:
    """Prints a summary by area, and writes to `file` how many seeds reach each mutant."""
    seeds = Counter(mutant for run in unmutated for mutant in run.reached)
    file.write_text("".join(f"{seeds[mutant.id]:4} {mutant.id:4} {mutant.name}\n" for mutant in mutants))
    print(f"{len(unmutated)} seeds from {unmutated[0].seed} pass without a mutant, and reach (see {file}):")
    for area, sources in CODE[code].items():
        paths = expand(sources)
        in_area = [mutant for mutant in mutants if mutant.path in paths]
        reached = sum(1 for mutant in in_area if seeds[mutant.id] > 0)
        print(f"  {area}: {reached} of {len(in_area)} mutants", flush=True)


def hash_text(text: str) -> int:
    return int(hashlib.sha256(text.encode()).hexdigest(), 16)
