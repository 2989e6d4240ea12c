"""Which tests scripts/test asks the runner for, and what it does about a missing tool."""

from checkout import CheckoutTest

SETUP = """
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/common
build_programs() { :; }
"""
SKIP_SLOW = "-- --skip kills::all --skip moving"


class Selection(CheckoutTest):
    def setUp(self) -> None:
        super().setUp()
        self.copy_scripts("test", "test-slow", "common")
        self.write("scripts/setup", SETUP)
        self.write(".config/slow-tests.txt", "# A comment.\n\nbraid-cli::it kills::all\nbraid-node::kinesis moving\n")
        for name in ["changed-crates", "check-tools", "kinesis-clients", "pipeline-tools"]:
            self.write_script(f"scripts/{name}", "")
        self.stand_in("cargo")

    def runner_arguments(self, script: str, *arguments: str) -> str:
        self.run_script(script, *arguments)
        [run] = [call for call in self.calls("cargo") if "--no-fail-fast" in call]
        return run.partition("--no-fail-fast ")[2]

    def test_the_two_tiers_complement_each_other_with_both_runners(self) -> None:
        for cargo in ["", '[ "$1" != nextest ]']:
            self.stand_in("cargo", cargo)
            self.assertEqual(self.runner_arguments("test"), SKIP_SLOW)
            self.assertEqual(self.runner_arguments("test-slow"), "-- kills::all moving")
            self.assertEqual(self.runner_arguments("test", "--with-slow"), "--")

    def test_a_name_selects_slow_tests_too_but_a_crate_does_not(self) -> None:
        self.assertEqual(self.runner_arguments("test", "-p", "braid-cli", "-j", "2"), f"-p braid-cli -j 2 {SKIP_SLOW}")
        self.assertEqual(self.runner_arguments("test", "-p", "braid-cli", "kills::"), "-p braid-cli kills:: --")
        self.assertIn("takes no names", self.run_script("test-slow", "kills::", status=1))

    def test_changed_crates_are_tested_with_their_documentation(self) -> None:
        self.write_script("scripts/changed-crates", "echo braid-client; echo braid-node")
        packages = "--package=braid-client --package=braid-node"
        self.assertEqual(self.runner_arguments("test", "--changed"), f"{packages} {SKIP_SLOW}")
        self.assertIn(f"{packages} --doc", self.calls("cargo test")[0])

    def test_an_unread_page_builds_nothing(self) -> None:
        self.assertIn("none was run", self.run_script("test", "--changed"))
        self.assertEqual(self.calls("cargo"), [])

    def test_a_missing_tool_is_named_before_the_build_and_stops_the_slow_suite(self) -> None:
        self.write_script("scripts/check-tools", "exit 1")
        self.assertRegex(self.run_script("test"), r"(?s)will be left out.*Building the tests")
        self.run_script("test-slow", status=77)
        self.assertEqual(self.calls("cargo nextest run"), [])

    def test_a_failed_download_is_reported_and_is_no_pass_of_the_slow_suite(self) -> None:
        self.write_script("scripts/pipeline-tools", '[ "$1" != mqtt ]')
        self.assertEqual(self.runner_arguments("test"), f"{SKIP_SLOW} --skip mqtt")
        self.assertIn("\n  missing: mqtt", self.run_script("test"))
        self.run_script("test-slow", status=77)

    def test_a_failed_test_fails_both_tiers(self) -> None:
        self.stand_in("cargo", '[[ "$*" != *--no-fail-fast* ]] || exit 100')
        self.run_script("test", status=100)
        self.run_script("test-slow", status=100)
