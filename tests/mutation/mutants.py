"""Finds the mutants of a Rust file, and puts each one behind a run-time switch (switch.rs).

A mutant swaps an operator, drops a negation, makes a condition false, or deletes a statement.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass

import tree_sitter_rust
from tree_sitter import Language, Node, Parser

PAIRS = [("==", "!="), ("<", "<="), (">", ">="), ("&&", "||"), ("+", "-"), ("max", "min"), ("any", "all")]
SWAPS = dict(PAIRS) | {right: left for left, right in PAIRS}
EFFECTS = {"call_expression", "try_expression", "await_expression", "assignment_expression", "compound_assignment_expr"}
FALSE = "false"
DELETED = "()"


@dataclass(frozen=True)
class Mutant:
    id: int
    path: str
    line: int
    function: str
    change: str
    # Counts the earlier mutants with the same function and change.
    repeat: int

    @property
    def name(self) -> str:
        """Unlike the id and the line, the name survives changes to other code."""
        repeat = f" #{self.repeat + 1}" if self.repeat else ""
        return f"{self.path} {self.function}{repeat}: {self.change}"


class Instrumenter:
    """Rewrites one file. `functions` is a regular expression for the names of the functions to mutate."""

    def __init__(self, path: str, functions: str, first_id: int, omitted: set[str]) -> None:
        self.path = path
        self.functions = functions
        self.first_id = first_id
        self.omitted = omitted
        self.mutants: list[Mutant] = []

    def instrument(self, source: bytes) -> str:
        root = Parser(Language(tree_sitter_rust.language())).parse(source).root_node
        return self.visit(root, None)

    def visit(self, node: Node, function: str | None) -> str:
        if is_exempt(node):
            return text(node)
        if node.type == "function_item":
            function = text(node.child_by_field_name("name"))
            if not re.fullmatch(self.functions, function):
                return text(node)
        parts = [self.visit(child, function) for child in node.children]
        result = with_children(node, parts)
        if function is None:
            return result
        for variant in variants(node):
            mutant = self.add(node, function, variant)
            if mutant.name not in self.omitted:
                result = f"/*<{mutant.id}*/({switch(node, parts, result, variant, mutant.id)})/*{mutant.id}>*/"
        return result

    def add(self, node: Node, function: str, variant: str) -> Mutant:
        change = " ".join(f"{text(node)} => {variant}".split())
        repeat = sum(1 for earlier in self.mutants if (earlier.function, earlier.change) == (function, change))
        mutant = Mutant(
            self.first_id + len(self.mutants), self.path, node.start_point.row + 1, function, change, repeat
        )
        self.mutants.append(mutant)
        return mutant


def switches(instrumented: bytes) -> Iterator[tuple[int, range]]:
    """Yields the id and the byte range of each switch in an instrumented file."""
    for opening in re.finditer(rb"/\*<(\d+)\*/", instrumented):
        end = instrumented.index(b"/*" + opening[1] + b">*/", opening.end())
        yield int(opening[1]), range(opening.start(), end)


def text(node: Node | None) -> str:
    return node.text.decode() if node and node.text else ""


def with_children(node: Node, parts: list[str]) -> str:
    """Returns the node's text, with `parts` in place of its children."""
    source = node.text or b""
    result = ""
    end = 0
    for child, part in zip(node.children, parts, strict=True):
        result += source[end : child.start_byte - node.start_byte].decode() + part
        end = child.end_byte - node.start_byte
    return result + source[end:].decode()


def is_exempt(node: Node) -> bool:
    """Constants, macros, tests, messages, and the bodies of planted bugs have no mutants."""
    before = text(node.prev_sibling)
    is_planted = node.type == "block" and "planted(" in before.replace("!planted(", "")
    is_constant = node.type == "const_item" or re.match(r"(pub\S* )?const fn", text(node)) is not None
    is_message = text(node).startswith("fn fmt")
    return is_planted or is_constant or is_message or node.type == "macro_invocation" or before == "#[cfg(test)]"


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
        if method in SWAPS and not text(node).endswith("all()"):
            yield f"{receiver}.{SWAPS[method]}{parts[1]}"
    if node.prev_sibling and node.prev_sibling.type == "if" and not node.type.startswith("let_"):
        yield FALSE
    if node.type in EFFECTS and node.parent and node.parent.type == "expression_statement":
        yield DELETED


def switch(node: Node, parts: list[str], original: str, variant: str, mutant: int) -> str:
    """Conditions and boundaries ask the switch only if it decides the result. So "reached" means that it mattered."""
    is_active = f"crate::mutant({mutant})"
    if variant == FALSE:
        return f"({original}) && !{is_active}"
    if variant == DELETED:
        return f"if !{is_active} {{ {original}; }}"
    if node.type == "binary_expression" and parts[1] in ("<", "<=", ">", ">="):
        comparison = f"(*left {parts[1]} *right) != (*left == *right && {is_active})"
        return f"match (&({parts[0]}), &({parts[2]})) {{ (left, right) => {comparison} }}"
    return f"if {is_active} {{ {variant} }} else {{ {original} }}"
