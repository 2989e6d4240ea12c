"""Records what a release stores and offers (README.md). Run it with scripts/record-release.

    record.py PROGRAM SOURCES OUT
"""

import sys
from pathlib import Path

import record_interfaces
import record_node
import record_programs

if __name__ == "__main__":
    program, sources, out = (Path(argument).resolve() for argument in sys.argv[1:])
    record_interfaces.record(program, sources, out)
    record_node.record(program, out)
    record_programs.record_programs(program, sources, out / "programs")
    record_programs.record_fleet(program, sources, out / "fleet")
    record_programs.record_tables(program, sources, out / "tables")
