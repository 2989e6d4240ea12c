"""The commands of docs/operate/, by section. A section's name is that of a link to it, such as `scaling.md#grow`."""

import itertools
import re
from typing import NamedTuple

from manual import ROOT

_HEADING = r"^#+ (?P<heading>.*)"
_FENCED = r"^```(?P<language>\w*)\n(?P<fenced>(?s:.*?))^```"
_INDENTED = r"(?<=\n\n)(?P<indented>(?: {4}.*\n)+)"
_NUMBERED = r"^(?P<numbered>\d+\. .*(?:\n {3}.*)*)"
_INLINE = r"`(?P<inline>[^`]+)`"
_PARTS = re.compile(f"{_HEADING}|{_FENCED}|{_INDENTED}|{_NUMBERED}|{_INLINE}", re.MULTILINE)


class Code(NamedTuple):
    section: str
    text: str
    # Whether it is a command of a code block, or one that a numbered step says to run. Prose only mentions others.
    is_step: bool

    def __str__(self):
        return f"{self.section}: {self.text}"


def _parse(page):
    section = page.name
    for part in _PARTS.finditer(page.read_text()):
        if part["heading"]:
            section = page.name + "#" + re.sub(r"[^\w -]", "", part["heading"].lower()).replace(" ", "-")
        elif part["language"] == "console":
            yield from _commands(section, "\n".join(re.findall(r"^\w*\$ (.*)", part["fenced"], re.MULTILINE)))
        elif part["language"] in ("sh", "bash", "") or part["indented"]:
            yield from _commands(section, part["fenced"] or part["indented"])
        elif part["numbered"]:
            for verb, text in re.findall(rf"([Rr]un\s+)?{_INLINE}", part["numbered"]):
                yield Code(section, text, bool(verb))
        else:
            yield Code(section, part["fenced"] or part["inline"], False)


def _commands(section, block):
    for line in re.sub(r"\\\n *", "", block).splitlines():
        text = re.sub(r"(^| )#.*", "", line).strip()
        if text not in ("", "echo $?"):
            yield Code(section, text, True)


ALL = list(itertools.chain.from_iterable(map(_parse, sorted((ROOT / "docs/operate").glob("*.md")))))


def steps(section):
    """The section's steps, in their order."""
    found = [code for code in ALL if code.section == section and code.is_step]
    assert found, f"{section} has no steps"
    return found


def find(section, words):
    """The section's code that is these words, or else the first that contains them."""
    found = [code for code in ALL if code.section == section and words in code.text]
    assert found, f"{section} lacks `{words}`"
    return next((code for code in found if code.text == words), found[0])
