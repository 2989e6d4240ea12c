"""Mutation testing of the data groups' state, and of the steps of resharding and moves.

A copy of the crate gets all mutants at once, each behind a switch, so it is compiled only once. Each mutant then meets
the tests that reach it. The run fails unless the survivors are exactly those of survivors.txt.
"""

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import tree_sitter_rust
from tree_sitter import Language, Node, Parser

ROOT = Path(__file__).resolve().parents[2]
COPY = Path(os.environ["CARGO_TARGET_DIR"]) / "mutation"
CRATE = COPY / "core/stream"
SOURCES = ["group.rs", "group/*.rs", "catalog/change.rs", "catalog/scaling.rs", "catalog/shard_moves.rs"]
PAIRS = [("==", "!="), ("<", "<="), (">", ">="), ("&&", "||"), ("+", "-"), ("max", "min"), ("any", "all")]
SWAPS = dict(PAIRS) | {right: left for left, right in PAIRS}
EFFECTS = {"call_expression", "try_expression", "assignment_expression", "compound_assignment_expr"}
SWITCH = """
fn mutant(id: usize) -> bool {
    use std::sync::{LazyLock, Once};
    static ACTIVE: LazyLock<Option<usize>> = LazyLock::new(|| std::env::var("MUTANT").ok()?.parse().ok());
    static REACHED: [Once; 4096] = [const { Once::new() }; 4096];
    REACHED[id].call_once(|| eprintln!("reached {id}"));
    *ACTIVE == Some(id)
}
"""

Test = tuple[str, str]


def text(node: Node) -> str:
    return (node.text or b"").decode()


def is_exempt(node: Node) -> bool:
    """Constants, macros, tests, messages, and the bodies of planted bugs."""
    before = text(node.prev_sibling) if node.prev_sibling else ""
    is_planted = node.type == "block" and "planted(" in before.replace("!planted(", "")
    return node.type in ("const_item", "macro_invocation") or before == "#[cfg(test)]" or text(node).startswith("fn fmt") or is_planted


def variants(node: Node) -> Iterator[str]:
    parts = [text(child) for child in node.children]
    if any(part.lstrip("!(").startswith("planted") for part in parts):
        return
    if node.type == "binary_expression" and parts[1] in SWAPS:
        is_set_difference = parts[1] == "-" and parts[0].startswith("&")
        yield f"({parts[0]}) {'|' if is_set_difference else SWAPS[parts[1]]} ({parts[2]})"
    if node.type == "unary_expression" and parts[0] == "!":
        yield parts[1]
    if node.type == "call_expression":
        receiver, _, method = parts[0].rpartition(".")
        if method in SWAPS and text(node)[-5:] != "all()":
            yield f"{receiver}.{SWAPS[method]}{parts[1]}"
    if node.prev_sibling and node.prev_sibling.type == "if" and not node.type.startswith("let_"):
        yield "false"
    if node.type in EFFECTS and node.parent and node.parent.type == "expression_statement":
        yield "()"


def instrument(node: Node, file: str, mutants: list[str]) -> str:
    """Returns the node's text with switches, and adds a description of each to `mutants`."""
    if is_exempt(node):
        return text(node)
    source, result, end = node.text or b"", "", 0
    for child in node.children:
        result += source[end : child.start_byte - node.start_byte].decode() + instrument(child, file, mutants)
        end = child.end_byte - node.start_byte
    result += source[end:].decode()
    for variant in variants(node):
        original = result + (";" if variant == "()" else "")
        result = f"(if crate::mutant({len(mutants)}) {{ {variant} }} else {{ {original} }})"
        mutants.append(" ".join(f"{file}: {text(node)} => {variant}".split()))
    return result


def copy_with_mutants() -> list[str]:
    shutil.rmtree(CRATE, ignore_errors=True)
    files = subprocess.check_output(["git", "ls-files", "-co", "--exclude-standard"], cwd=ROOT, text=True)
    for name in files.splitlines():
        (COPY / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(ROOT / name, COPY / name)
    parser, source = Parser(Language(tree_sitter_rust.language())), CRATE / "src"
    mutants: list[str] = []
    for path in sorted(path for pattern in SOURCES for path in source.glob(pattern) if "tests" not in path.name):
        path.write_text(instrument(parser.parse(path.read_bytes()).root_node, str(path.relative_to(source)), mutants))
    (source / "lib.rs").write_text("#![allow(warnings)]\n" + (source / "lib.rs").read_text() + SWITCH)
    return mutants


def build_tests() -> Iterator[Test]:
    build = "cargo test -q --no-run -p braid-stream --target-dir target --message-format json-render-diagnostics"
    for message in subprocess.check_output(build.split(), cwd=COPY, text=True).splitlines():
        if program := json.loads(message).get("executable"):
            names = subprocess.check_output([program, "--list", "--format", "terse"], text=True)
            yield from ((program, name.removesuffix(": test")) for name in names.splitlines())


def run(test: Test, mutant: str) -> str:
    """Raises unless the test passes."""
    proptest = {"RNG_SEED": "1", "CASES": "64", "MAX_SHRINK_ITERS": "0", "DISABLE_FAILURE_PERSISTENCE": "1"}
    env = {f"PROPTEST_{name}": value for name, value in proptest.items()} | {"MUTANT": mutant}
    command = [*test, "--exact", "--nocapture"]
    return subprocess.run(command, cwd=CRATE, env=env, timeout=120, check=True, capture_output=True, text=True).stderr


def profile(test: Test) -> tuple[float, Test, set[str]]:
    started = time.monotonic()
    reached = set(run(test, "none").splitlines())
    return time.monotonic() - started, test, reached


def main() -> int:
    mutants = copy_with_mutants()

    def survives(mutant: int) -> bool:
        try:
            for _, test, reached in fastest_first:
                if f"reached {mutant}" in reached:
                    run(test, str(mutant))
        except subprocess.SubprocessError:
            return False
        return True

    with ThreadPoolExecutor(os.cpu_count()) as pool:
        fastest_first = sorted(pool.map(profile, build_tests()))
        survivors = [mutants[nth] for nth, alive in enumerate(pool.map(survives, range(len(mutants)))) if alive]
    lines = Path(__file__).with_name("survivors.txt").read_text().splitlines()
    explained = {line for line in lines if line and not line.startswith("#")}
    for mutant in sorted(explained ^ set(survivors)):
        print("no longer survives:" if mutant in explained else "survives:", mutant)
    print(f"{len(mutants) - len(survivors)} of {len(mutants)} mutants caught")
    return int(explained != set(survivors))


if __name__ == "__main__":
    sys.exit(main())
