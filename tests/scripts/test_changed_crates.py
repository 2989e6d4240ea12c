"""scripts/changed-crates chooses the crates whose tests can notice a change."""

from checkout import CheckoutTest

# Stands in for `cargo tree`. The CLI depends on the node.
CARGO = """
case "$*" in
  *--depth*) crates="node cli worker features" ;;
  *--invert=braid-node*) crates="node cli features" ;;
  *--invert=braid-worker*) crates=worker ;;
esac
for name in $crates; do printf 'braid-%s v0.1.0 (%s)\\n\\n' "$name" "$PWD/$name"; done
"""


class ChangedCrates(CheckoutTest):
    def setUp(self) -> None:
        super().setUp()
        self.copy_scripts("changed-crates", "common")
        self.stand_in("cargo", CARGO)
        self.write("node/lib.rs", '//! See docs/use/unread.md.\ninclude_str!("../docs/reference/metrics.md");\n')
        self.write("cli/tests.rs", 'read("README.md"); run("../docs/examples/farm/run");\n')
        self.write("cli/firehose.py", 'recipe("use/firehose.md")\n')
        self.write("python/test_manual.py", 'examples("use/python.md")\n')
        self.commit()

    def crates_after(self, *files: str) -> list[str]:
        for file in files:
            self.write(file, "changed")
        output = self.run_script("changed-crates")
        self.commit()
        return [line.removeprefix("braid-") for line in output.splitlines() if line.startswith("braid-")]

    def test_code_concerns_its_crate_and_those_that_use_it(self) -> None:
        self.assertEqual(self.crates_after("node/new.rs"), ["cli", "node"])
        self.assertEqual(self.crates_after("worker/new.rs"), ["cli", "worker"])

    def test_a_page_concerns_only_the_crates_that_read_it(self) -> None:
        self.assertEqual(self.crates_after("docs/reference/metrics.md"), ["node"])
        self.assertEqual(self.crates_after("docs/use/firehose.md"), ["cli"])
        self.assertEqual(self.crates_after("docs/examples/farm/water.py"), ["cli"])
        self.assertEqual(self.crates_after("README.md"), ["cli"])

    def test_other_pages_and_the_table_of_passes_concern_no_crate(self) -> None:
        files = [
            "docs/use/unread.md",
            "docs/use/python.md",
            "docs/a [b].png",
            "CHANGELOG.md",
            ".config/suite-passes.txt",
        ]
        self.assertEqual(self.crates_after(*files), [])

    def test_pages_and_code_add_up(self) -> None:
        self.assertEqual(self.crates_after("docs/use/unread.md", "worker/new.rs"), ["cli", "worker"])
        self.write("worker/new.rs", "changed again")
        self.assertEqual(self.crates_after("docs/reference/metrics.md"), ["cli", "node", "worker"])

    def test_any_other_file_concerns_every_crate(self) -> None:
        self.assertEqual(self.crates_after("docs/use/unread.md", "packaging/node.toml"), ["cli", "node", "worker"])
