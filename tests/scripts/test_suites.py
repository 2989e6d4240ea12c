"""scripts/test-extended: which suites are stale, which passes are recorded, and what CI runs."""

from checkout import CheckoutTest

SUITES = """
common_paths = ["Cargo.lock"]
[suites.long]
about = "takes long"
paths = ["node"]
ci_seconds = 1000
[suites.short]
about = "is soon over"
paths = ["console"]
ci_seconds = 1
[suites.manual]
about = "is never run by CI"
paths = ["node", ":!node/notes"]
"""


class SuitesTest(CheckoutTest):
    def setUp(self) -> None:
        super().setUp()
        self.copy_scripts("test-extended", "tiers")
        self.write(".config/suites.toml", SUITES)
        self.write(".config/suite-passes.txt", "long never\n")
        for file in ["Cargo.lock", "node/lib.rs", "node/notes", "console/page.js", "README.md"]:
            self.write(file, "first")
        for name in ["long", "short", "manual"]:
            self.write_script(f"scripts/test-{name}", "")
        self.commit()

    def change(self, file: str) -> None:
        self.write(file, "second")
        self.commit()

    def change_suite(self, name: str, body: str) -> None:
        self.write_script(f"scripts/test-{name}", body)
        self.commit()

    def stale(self) -> list[str]:
        rows = [line.split() for line in self.run_script("test-extended", "--list").splitlines()]
        return [row[0] for row in rows if row[1] == "stale"]


class Passes(SuitesTest):
    def test_a_pass_is_recorded_with_its_commit(self) -> None:
        self.assertEqual(self.stale(), ["long", "short", "manual"])
        self.run_script("test-extended", "short")
        self.assertEqual(self.stale(), ["long", "manual"])
        table = (self.root / ".config/suite-passes.txt").read_text()
        self.assertRegex(table, rf"(?m)^short +{self.git('rev-parse', '--short=8', 'HEAD')} ")
        self.assertRegex(table, r"(?m)^manual +never$")

    def test_only_a_suites_own_files_make_it_stale(self) -> None:
        self.run_script("test-extended")
        self.change("README.md")
        self.assertIn("No suite is stale", self.run_script("test-extended", "--stale"))
        self.change("node/notes")
        self.run_script("test-extended", "--stale")
        self.assertEqual(self.calls("test-"), ["test-long"])
        self.change_suite("manual", "true")
        self.change("console/new.js")
        self.assertEqual(self.stale(), ["short", "manual"])
        self.change("Cargo.lock")
        self.assertEqual(self.stale(), ["long", "short", "manual"])

    def test_a_pass_holds_without_its_commit(self) -> None:
        self.run_script("test-extended")
        tested = self.git("rev-parse", "HEAD")
        self.git("commit", "--quiet", "--all", "--amend", "--message", "Rewritten")
        self.git("clone", "--quiet", "--depth=1", self.root.as_uri(), "../clone")
        self.root = self.home / "clone"
        self.assertNotIn(tested, self.git("cat-file", "--batch-all-objects", "--batch-check"))
        self.assertEqual(self.stale(), [])

    def test_uncommitted_changes_are_stale_and_their_pass_is_not_recorded(self) -> None:
        self.run_script("test-extended")
        self.write("console/page.js", "second")
        self.assertIn("not recorded", self.run_script("test-extended", "--stale"))
        self.assertEqual(self.calls("test-"), ["test-short"])
        self.commit()
        self.assertEqual(self.stale(), ["short"])

    def test_a_partial_run_or_a_change_during_the_run_is_not_recorded(self) -> None:
        self.assertIn("RECORDS is set", self.run_script("test-extended", "long", RECORDS="10"))
        self.change_suite("short", "echo second >console/page.js; git commit --quiet --all --message Meanwhile")
        self.assertIn("changed while it ran", self.run_script("test-extended", "short"))
        self.assertEqual(self.stale(), ["long", "short", "manual"])

    def test_a_failure_or_a_missing_tool_is_no_pass_and_the_other_suites_still_run(self) -> None:
        self.change_suite("long", "exit 1")
        self.change_suite("short", "exit 77")
        self.assertIn("short: NOT RUN", self.run_script("test-extended", "short", status=1))
        self.assertIn("long: FAILED", self.run_script("test-extended", status=1))
        self.assertEqual(self.stale(), ["long", "short"])

    def test_mistakes_are_named_before_any_suite_runs(self) -> None:
        self.assertIn("there is no suite 'shrot'", self.run_script("test-extended", "long", "shrot", status=2))
        self.assertEqual(self.calls("test-"), [])
        self.write(".config/suite-passes.txt", "<<<<<<< HEAD\n")
        self.assertIn("but found: <<<<<<< HEAD", self.run_script("test-extended", "long", status=1))
        self.assertEqual(self.calls("test-"), [])


class InCi(SuitesTest):
    def test_the_suites_that_fit_run_and_the_others_are_named(self) -> None:
        output = self.run_script("test-extended", "--ci", "500")
        self.assertEqual(self.calls("test-"), ["test-short"])
        self.assertIn("long: NOT RUN: no time", output)
        self.assertIn("CI never starts them: manual", output)
        self.assertEqual(self.git("status", "--porcelain"), "")

    def test_a_fresh_suite_is_not_run(self) -> None:
        self.run_script("test-extended", "short")
        self.run_script("test-extended", "--ci", "5000")
        self.assertEqual(self.calls("test-"), ["test-long"])

    def test_an_overdrawn_budget_is_no_failure(self) -> None:
        self.assertIn("short: NOT RUN: no time", self.run_script("test-extended", "--ci", "-300"))
        self.assertEqual(self.calls("test-"), [])

    def test_only_a_failed_suite_fails(self) -> None:
        self.change_suite("long", "exit 77")
        self.assertIn("long: NOT RUN: this machine", self.run_script("test-extended", "--ci", "5000"))
        self.change_suite("short", "exit 1")
        self.assertIn("short: FAILED", self.run_script("test-extended", "--ci", "5000", status=1))

    def test_a_suite_that_overruns_is_stopped_with_its_children(self) -> None:
        # A surviving child would keep the output open, and run_script would time out.
        self.change_suite("short", "sleep 600 & wait")
        # The last 20 s of a budget are kept for stopping.
        self.assertIn("short: NOT FINISHED", self.run_script("test-extended", "--ci", "23"))
