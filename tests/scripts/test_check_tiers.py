"""scripts/check-tiers finds tests that no tier runs, or that two do."""

import json

from checkout import CheckoutTest

SUITES = """
common_paths = []
[suites.devices]
about = ""
paths = []
[suites.clients]
about = ""
paths = ["cli"]
"""
DEVICES = """
cargo_test braid-cli --test it -- --ignored --nocapture devices:: --skip farm || status=1
scripts/python-run -m pytest -q python/tests/spark "$@"
"""


class CheckTiers(CheckoutTest):
    def setUp(self) -> None:
        super().setUp()
        self.copy_scripts("check-tiers", "tiers")
        self.write(".config/suites.toml", SUITES)
        self.write(".config/slow-tests.txt", "# A comment.\n\nbraid-cli::it kills::all\n")
        self.write("cli/main.rs", "")
        self.write("scripts/test-devices", DEVICES)
        self.write("scripts/test-clients", "cargo test --locked --workspace --test kinesis -- --ignored extended::\n")
        self.write("scripts/test-python", "pytest python/tests --ignore=python/tests/{spark}\n")
        self.commit()
        self.stand_in("cargo", '[ "$2" != list ] || cat "$HOME/listing"')
        # For each binary: whether each test is ignored.
        self.tests = {
            "it": {"kills::one": False, "kills::all": False, "devices::large": True},
            "kinesis": {"extended::go": True},
        }

    def check(self, status: int = 1) -> str:
        binaries = {}
        for target, tests in self.tests.items():
            cases = {name: {"ignored": is_ignored} for name, is_ignored in tests.items()}
            binaries[f"braid-cli::{target}"] = {"package-name": "braid-cli", "binary-name": target, "testcases": cases}
        (self.home / "listing").write_text(json.dumps({"rust-suites": binaries}))
        return self.run_script("check-tiers", status=status)

    def test_the_tiers_are_counted(self) -> None:
        self.assertIn("4 Rust tests: 1 in ./scripts/test, 1 in the suite slow, 2 in other suites", self.check(status=0))

    def test_a_slow_test_must_exist(self) -> None:
        del self.tests["it"]["kills::all"]
        self.assertIn("there is no test 'braid-cli::it kills::all'", self.check())

    def test_a_slow_test_must_not_be_ignored(self) -> None:
        self.tests["it"]["kills::all"] = True
        self.assertIn("kills::all is ignored", self.check())

    def test_a_slow_tests_name_must_match_no_other_test(self) -> None:
        self.tests["kinesis"]["kills::all_clients"] = False
        self.assertIn("also matches braid-cli::kinesis kills::all_clients", self.check())

    def test_a_suite_must_run_each_ignored_test(self) -> None:
        self.tests["it"] |= {"devices::farm": True, "extended::other_binary": True}
        output = self.check()
        self.assertIn("no suite runs braid-cli::it devices::farm", output)
        self.assertIn("no suite runs braid-cli::it extended::other_binary", output)

    def test_only_one_suite_may_run_an_ignored_test(self) -> None:
        self.write("scripts/test-clients", "cargo test --workspace -- --ignored\n")
        self.assertIn("several suites run braid-cli::it devices::large: clients, devices", self.check())

    def test_a_suite_must_run_the_python_tests_that_ci_leaves_out(self) -> None:
        self.write("scripts/test-python", "pytest python/tests --ignore=python/tests/{spark,tables}\n")
        self.assertIn("no suite runs python/tests/tables", self.check())

    def test_a_suites_paths_must_exist(self) -> None:
        self.git("mv", "cli", "command")
        self.assertIn("cli, a path of the suite clients, matches no tracked file", self.check())

    def test_without_nextest_nothing_is_claimed(self) -> None:
        self.stand_in("cargo", "exit 101")
        self.assertIn("needs cargo-nextest", self.check(status=77))
