"""The committed table of each suite's last pass."""

from dataclasses import dataclass

from .suites import ROOT, Suite

TABLE = ".config/suite-passes.txt"
HEADER = """\
# Each suite's last recorded pass. scripts/test-extended writes this table; commit it with your change.
# The fingerprint is a hash of the files that concern the suite, and decides whether the suite is stale.
# The commit is the one that was tested. A rebase may have given it another id since. "never" means that
# no pass is on record.
#
# suite        commit     date       fingerprint
"""


@dataclass(frozen=True)
class Pass:
    commit: str
    date: str
    fingerprint: str


def read_passes() -> dict[str, Pass]:
    passes = {}
    for line in (ROOT / TABLE).read_text().splitlines():
        match line.split("#")[0].split():
            case [] | [_, "never"]:
                pass
            case [name, commit, date, fingerprint]:
                passes[name] = Pass(commit, date, fingerprint)
            case _:
                raise SystemExit(
                    f"{TABLE}: expected 'SUITE COMMIT DATE FINGERPRINT' or 'SUITE never', but found: {line}"
                )
    return passes


def write_passes(names: list[str], passes: dict[str, Pass]) -> None:
    lines = []
    for name in names:
        if name in passes:
            last = passes[name]
            lines.append(f"{name:<14} {last.commit:<10} {last.date} {last.fingerprint}\n")
        else:
            lines.append(f"{name:<14} never\n")
    (ROOT / TABLE).write_text(HEADER + "".join(lines))


def is_stale(suite: Suite, passes: dict[str, Pass]) -> bool:
    return suite.name not in passes or passes[suite.name].fingerprint != suite.fingerprint()
