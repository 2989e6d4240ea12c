"""Prints the public API of a crate, in the format of client/public-api.txt: rust_api.py SOURCE_DIRECTORY

It relies on rustfmt's layout, and so needs no build of a release. The protobuf schema describes the generated types.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

ITEM = re.compile(r"pub (?:const |async )*(?:const|static|fn|struct|enum|trait|type) (\w+)")
HIDDEN_MODULE = re.compile(r"#\[doc\(hidden\)\]\npub mod (\w+);")
IMPL = re.compile(r"impl(?:<.*?>)? (?:.* for )?(\w+)")


def listing(source: Path) -> str:
    library = (source / "lib.rs").read_text()
    names = set(exports(library))
    text = f"# crate: {', '.join(sorted(names))}\n"
    for module, code in public_modules(source, library):
        public = {found[1] for found in map(ITEM.match, code.splitlines()) if found} | set(exports(code))
        text += f"# {module}: {', '.join(f'{module}.{name}' for name in sorted(public))}\n"
        names |= public
    hidden = HIDDEN_MODULE.findall(library)
    for file in sorted(source.rglob("*.rs")):
        if file.relative_to(source).with_suffix("").parts[0] not in hidden:
            text += "".join(public_parts(file, source, names))
    return text + reexported(source)


def reexported(source: Path) -> str:
    """The items that braid-admin exports from braid-health, its neighbour."""
    code = "".join(file.read_text() for file in sorted(source.rglob("*.rs")) if file.name != "text.rs")
    names = set(exports("\n".join(re.findall(r"(?m)^pub use braid_health::[^;]+;", code))))
    health = source / "../../health/src"
    files = sorted(health.glob("*.rs")) if names else []
    return "".join(part for file in files for part in public_parts(file, health, names))


def public_modules(directory: Path, parent_code: str) -> Iterator[tuple[str, str]]:
    """The path and the code of each documented module, nested ones included."""
    for module in re.findall(r"(?m)^pub mod (\w+);", HIDDEN_MODULE.sub("", parent_code)):
        file = directory / f"{module}.rs"
        code = (file if file.exists() else directory / module / "mod.rs").read_text()
        yield module, code
        for child, child_code in public_modules(directory / module, code):
            yield f"{module}.{child}", child_code


def exports(code: str) -> Iterator[str]:
    for paths in re.findall(r"(?m)^pub use ([^;]+);", code):
        yield from re.findall(r"(\w+)\s*(?:[,}]|$)", paths)


def public_parts(file: Path, source: Path, names: set[str]) -> Iterator[str]:
    code = re.sub(r"(?m)^ *(//|#!\[|#\[(?!derive|non_exhaustive)).*\n", "", file.read_text())
    items = re.findall(r"(?m)^((?:#\[.*\n)*)([a-z].*\n(?:(?:[ )\]{].*|where|)\n)*(?:}.*\n)?)", code)
    # A private module may have a type with the name of an exported one.
    if len(file.relative_to(source).parts) > 1 and file.name != "mod.rs":
        parent = set(exports((file.parent / "mod.rs").read_text())) if (file.parent / "mod.rs").exists() else set()
        names = names - ({found[1] for _, item in items if (found := ITEM.match(item))} - parent)
    for attributes, item in items:
        if (found := ITEM.match(item) or IMPL.match(item)) and found[1] in names:
            yield declaration(attributes, item.rstrip())


def declaration(attributes: str, item: str) -> str:
    """An item without its values, bodies and private members."""
    head, _, body = item.partition("\n")
    if head.startswith("impl") and " for " in head:
        return head.rstrip(" {}") + ";\n"
    if head.startswith(("impl", "pub trait")):
        visibility = "pub " if head.startswith("impl") else ""
        functions = re.findall(rf"(?ms)^    ({visibility}(?:const |async )*fn .*?)(?: {{|;)$", body)
        members = re.findall(rf"(?m)^    ({visibility}(?:const \w+:[^=;]*|type \w+))", body) + functions
        lines = "".join(f"    {one_line(member)};\n" for member in members)
        # A trait may gain provided functions.
        return f"{'' if visibility else '#[non_exhaustive]'}\n{head}\n{lines}}}\n".lstrip() if members else ""
    if head.startswith("pub enum"):
        return f"{attributes}{item}\n"
    if head.startswith("pub struct") and body:
        fields = [line for line in body.splitlines() if line.startswith("    pub ")]
        # The crate's documentation asks for `..Default::default()`, so such a struct may gain fields.
        if "Default" in attributes or len(fields) < len(body.splitlines()) - 1:
            attributes += "#[non_exhaustive]\n"
        return attributes + "\n".join([head, *fields, "}\n"])
    if head.startswith("pub struct") and "(pub " not in head:
        item = head.partition("(")[0]
    return attributes + one_line(re.split(r"(?m) {$| =|;$", item)[0]) + ";\n"


def one_line(signature: str) -> str:
    return " ".join(signature.split()).replace("( ", "(").replace(", )", ")").replace("(mut self", "(self")


if __name__ == "__main__":
    print(listing(Path(sys.argv[1])), end="")
