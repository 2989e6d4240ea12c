"""Finds the survivors among all mutants, which a draw can only estimate. It shows which checkers are missing.

One mutant per run would take days. So this is adaptive group testing: a run has several mutants at once, the more the
longer they have survived, and a failure is bisected. One mutant can hide another, so only a draw gives a catch rate.
"""

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from mutants import Mutant
from seeds import Run, Simulator

# A mutant has survived once this many seeds that reach it have passed.
PASSES_MAX = 60
GROUP_MAX = 48

# A run that takes this many times the CPU time of its seed without mutants, plus these seconds, counts as a failure.
SPIN_FACTOR = 3
SPIN_SECONDS = 0.5


class Census:
    def __init__(self, simulator: Simulator, mutants: list[Mutant], unmutated: list[Run]) -> None:
        self.simulator = simulator
        self.mutants = {mutant.id: mutant for mutant in mutants}
        self.lock = threading.Lock()
        self.random = random.Random(unmutated[0].seed)
        # For each mutant that is not caught, the seeds that reach it and have not run with it.
        self.untried = {
            mutant.id: {run.seed: run for run in unmutated if mutant.id in run.reached} for mutant in mutants
        }
        self.passes = dict.fromkeys(self.mutants, 0)

    def run(self, seconds: float, jobs: int) -> None:
        """Prints each catch at once, and the survivors in the end."""
        deadline = time.monotonic() + seconds
        with ThreadPoolExecutor(jobs) as pool:
            list(pool.map(self.work, [deadline] * jobs))
        for survivor in self.untried:
            mutant = self.mutants[survivor]
            print(f"{mutant.name}\n    SURVIVED {self.passes[survivor]} seeds: MUTANT={survivor}, line {mutant.line}")
        print(f"{len(self.untried)} of {len(self.mutants)} mutants survived")

    def work(self, deadline: float) -> None:
        while time.monotonic() < deadline and (chosen := self.next_group()):
            unmutated, group = chosen
            run = self.try_group(unmutated, group)
            if has_failed(run):
                self.bisect(unmutated, group, run)

    def next_group(self) -> tuple[Run, list[int]] | None:
        """Takes the mutant with the fewest passes, one of its seeds, and other mutants that this seed reaches."""
        with self.lock:
            waiting = [mutant for mutant, seeds in self.untried.items() if seeds and self.passes[mutant] < PASSES_MAX]
            if not waiting:
                return None
            self.random.shuffle(waiting)
            waiting.sort(key=lambda mutant: self.passes[mutant])
            candidates = list(self.untried[waiting[0]].values())
            weights = [run.cpu_seconds**-2 for run in candidates]
            [unmutated] = self.random.choices(candidates, weights)
            size = min(GROUP_MAX, 1 + 3 * self.passes[waiting[0]])
            group = [mutant for mutant in waiting if unmutated.seed in self.untried[mutant]][:size]
            for mutant in group:
                del self.untried[mutant][unmutated.seed]
            return unmutated, group

    def try_group(self, unmutated: Run, group: list[int]) -> Run:
        run = self.simulator.run(unmutated.seed, group, SPIN_SECONDS + SPIN_FACTOR * unmutated.cpu_seconds)
        if not has_failed(run):
            with self.lock:
                for mutant in group:
                    self.passes[mutant] += 1
        return run

    def bisect(self, unmutated: Run, group: list[int], failed: Run) -> None:
        """Blames no mutant if the failure needs both halves."""
        suspects = [mutant for mutant in group if mutant in failed.reached]
        if len(suspects) == 1:
            self.report_catch(suspects[0], failed)
        if len(suspects) <= 1:
            return
        middle = len(suspects) // 2
        for half in (suspects[:middle], suspects[middle:]):
            run = self.try_group(unmutated, half)
            if has_failed(run):
                self.bisect(unmutated, half, run)
                return

    def report_catch(self, mutant: int, run: Run) -> None:
        with self.lock:
            if self.untried.pop(mutant, None) is not None:
                found = f"caught by MUTANT={mutant} and seed {run.seed}: {run.failure or '[spin]':.200}"
                print(f"{self.mutants[mutant].name}\n    {found}", flush=True)


def has_failed(run: Run) -> bool:
    return run.failure is not None or run.is_cut_off
