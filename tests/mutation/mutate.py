"""Mutation testing, with braid-stream's tests or with the simulator as judge. See docs/internals/simulator.md.

Label each mutant of a draw `harmful` or `harmless`. To replay a catch, run the mutated `braid-sim --seed S` with the
printed MUTANT=ID in its environment. reached.txt, beside that program, says how many seeds have reached each mutant.
"""

import argparse
import os
import sys
from pathlib import Path

import by_simulator
import by_tests
from areas import CODE, PROFILES
from census import Census
from seeds import Simulator

# The simulator must catch this share of the mutants that are labelled harmful.
TARGET = 0.9


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/test-mutants", description=__doc__)
    judges = parser.add_subparsers(dest="judge", required=True)
    tests = judges.add_parser("tests", help="run all mutants of the data groups' state against braid-stream's tests")
    simulator = judges.add_parser("simulator", help="run some mutants against fresh seeds")
    simulator.add_argument("--seed", required=True, help="any text; it chooses the mutants and the simulator's seeds")
    simulator.add_argument(
        "--code", choices=CODE, default="node", help="mutate the node (default), or the runner's commit of deliveries"
    )
    choice = simulator.add_mutually_exclusive_group(required=True)
    choice.add_argument("--draw", type=int, metavar="N", help="draw N mutants at random")
    choice.add_argument("--labels", type=Path, metavar="FILE", help="run the mutants that FILE labels harmful")
    simulator.add_argument("--list", action="store_true", help="print the mutants for labelling, and run nothing")
    simulator.add_argument(
        "--census",
        type=float,
        metavar="MINUTES",
        help="list the survivors of a large draw within this time, by running many mutants at once",
    )
    simulator.add_argument("--seconds", type=float, default=120, help="CPU seconds for each mutant (default: 120)")
    simulator.add_argument("--profile", help="the simulator's profile (default: mixed, or deliveries for the runner)")
    for judge in (tests, simulator):
        judge.add_argument("--jobs", type=int, default=os.cpu_count(), help="the number of mutants to run at once")
    return parser.parse_args()


def judge_by_simulator(arguments: argparse.Namespace) -> bool:
    program, mutants = by_simulator.build(arguments.code)
    if arguments.labels:
        chosen = by_simulator.labelled_harmful(mutants, arguments.labels)
    else:
        chosen = by_simulator.draw(mutants, arguments.draw, arguments.seed)
    if arguments.list:
        print(f"# {len(chosen)} of {len(mutants)} mutants. Replace each ? by harmful or harmless.")
        for mutant in chosen:
            print(f"\n# line {mutant.line}\n? {mutant.name}")
        return True
    simulator = Simulator(program, arguments.profile or PROFILES[arguments.code])
    unmutated = by_simulator.run_unmutated(simulator, arguments.seed, arguments.seconds)
    by_simulator.report_reach(arguments.code, mutants, unmutated, program.with_name("reached.txt"))
    if arguments.census:
        Census(simulator, chosen, unmutated).run(arguments.census * 60, arguments.jobs)
        return True
    caught = by_simulator.judge(simulator, chosen, unmutated, arguments.seconds, arguments.jobs)
    print(f"{caught} of {len(chosen)} mutants caught by {program}")
    # A draw without labels includes harmless mutants, so it has no target.
    return not arguments.labels or caught >= TARGET * len(chosen)


def main() -> int:
    arguments = parse_arguments()
    passed = by_tests.judge(arguments.jobs) if arguments.judge == "tests" else judge_by_simulator(arguments)
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
