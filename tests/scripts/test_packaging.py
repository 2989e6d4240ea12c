"""The scripts that make packages and releases refuse what they can't do, before they build anything."""

import runpy
import shutil
import unittest

from checkout import ROOT, CheckoutTest

RELEASE_RUST = (ROOT / "scripts/toolchain").read_text().split("RELEASE_RUST=")[1].split()[0]


def rustc(version: str) -> str:
    return f'case $1 in -vV) echo "release: {version}" ;; --print) echo "${{STD:-/}}" ;; *) echo "rustc {version}" ;; esac'


class Release(CheckoutTest):
    def setUp(self) -> None:
        super().setUp()
        self.copy_scripts("release", "common", "toolchain")
        self.write("Cargo.toml", '[workspace.package]\nversion = "1.2.3"\n')
        self.write("CHANGELOG.md", "## 1.2.3 (feature level 20)\n")
        self.write_script("scripts/test-extended", 'echo "${SUITES:-No suite is stale.}"')
        self.write_script("scripts/check-tools", "")
        self.write_script("scripts/with-arm64", "")
        self.write_script("scripts/test-package", "exit 3")
        self.write_script("scripts/with-engine", "")
        self.stand_in("cargo")
        for tool in ["head", "mkdir", "mv", "sha256sum", "tee"]:
            (self.bin / tool).symlink_to(shutil.which(tool))
        self.stand_in("rustc", rustc(RELEASE_RUST))
        self.stand_in("uname", "echo Linux x86_64")
        self.commit()

    def assert_refused(self, cause: str, *arguments: str, **variables: str) -> None:
        self.assertIn(cause, self.run_script("release", *arguments, status=1, **variables))
        self.assertEqual(self.calls("test-package"), [])

    def test_a_release_is_tuned_and_ends_at_the_first_failure(self) -> None:
        self.run_script("release", "--tag", "v1.2.3", status=3)
        self.assertEqual(self.calls("test-package"), ["test-package --tuned"])

    def test_the_files_of_both_processors_end_up_together_with_checksums(self) -> None:
        package = "rm -rf dist; mkdir -p dist/image; touch dist/{0}.tar.gz dist/{0}.deb dist/{0}.whl dist/SHA256SUMS"
        self.write_script("scripts/test-package", package.format("x86"))
        self.write_script("scripts/test-arm64", package.format("arm"))
        self.write_script("scripts/python-package", 'touch "$1/client.whl"')
        self.commit()
        self.run_script("release")
        packages = {f"{name}.{kind}" for name in ["x86", "arm"] for kind in ["tar.gz", "deb", "whl"]}
        summed = {line.split()[1] for line in (self.root / "dist/SHA256SUMS").read_text().splitlines()}
        self.assertEqual(summed, packages | {"client.whl", "BUILD.txt"})
        self.assertEqual({file.name for file in (self.root / "dist").iterdir()}, summed | {"SHA256SUMS"})
        self.assertIn(self.git("rev-parse", "HEAD"), (self.root / "dist/BUILD.txt").read_text())

    def test_only_a_rehearsal_accepts_stale_suites(self) -> None:
        self.assert_refused("faults stale", SUITES="faults stale")
        self.run_script("release", "--rehearsal", status=3, SUITES="faults stale")
        self.assertEqual(self.calls("test-package"), ["test-package"])

    def test_the_sources_must_be_a_commit_that_names_its_version(self) -> None:
        self.assert_refused("Cargo.toml has version 1.2.3", "--tag", "v1.2.4")
        self.write("CHANGELOG.md", "## 1.2.30\n")
        self.assert_refused("uncommitted changes")
        self.commit()
        self.assert_refused("no section for 1.2.3")

    def test_the_toolchain_must_be_the_stated_one(self) -> None:
        self.assert_refused("RUSTFLAGS would change", RUSTFLAGS="-Ctarget-cpu=native")
        self.assert_refused("CARGO_PROFILE_RELEASE_LTO would change", CARGO_PROFILE_RELEASE_LTO="off")
        self.assert_refused("rustup target add", STD="/missing")
        self.stand_in("rustc", rustc("9.99.0"))
        self.assert_refused(f"built with Rust {RELEASE_RUST}")


class Package(CheckoutTest):
    def setUp(self) -> None:
        super().setUp()
        self.copy_scripts("package", "common", "toolchain")
        self.stand_in("uname", "echo x86_64")
        (self.bin / "realpath").symlink_to(shutil.which("realpath"))

    def test_an_option_that_cannot_apply_is_refused(self) -> None:
        self.write("dist/programs/braid", "")
        for arguments, variables, cause in [
            (["--quick"], {}, "usage"),
            (["--target"], {}, "the target is ''"),
            (["--target", "riscv64gc-unknown-linux-gnu"], {}, "the target is 'riscv64gc"),
            (["--target", "aarch64-unknown-linux-gnu"], {"PGO": "on"}, "only for x86-64"),
            (["--tuned", "."], {}, "take no directory"),
            (["missing"], {}, "there is no directory missing"),
            (["checkout/dist"], {}, "empties dist/"),
            (["checkout/dist/programs"], {}, "empties dist/"),
            ([], {"BOLT": "yes"}, "use on or off"),
        ]:
            with self.subTest(cause):
                self.assertIn(cause, self.run_script("package", *arguments, status=1, **variables))

    def test_the_files_of_a_source_archive_get_the_given_time_or_the_current_one(self) -> None:
        shutil.rmtree(self.root / ".git")
        self.write("Cargo.toml", '[workspace.package]\nversion = "1.2.3"\n')
        for name in ["check-tools", "duckdb", "libjq", "ca-bundle", "licences"]:
            self.write_script(f"scripts/{name}", "")
        self.stand_in("cargo")
        self.stand_in("rustc", rustc(RELEASE_RUST))
        self.stand_in("date", "echo 2000")
        # Ends the script as it begins to collect the files.
        self.stand_in("mkdir", 'echo "time: $SOURCE_DATE_EPOCH"; exit 3')
        self.assertIn("time: 1000\n", self.run_script("package", ".", status=3, SOURCE_DATE_EPOCH="1000"))
        self.assertIn("time: 2000\n", self.run_script("package", ".", status=3))


class Licences(unittest.TestCase):
    def test_a_crate_needs_one_choice_of_only_allowed_licences(self) -> None:
        is_allowed = runpy.run_path(str(ROOT / "scripts/licences"))["is_allowed"]
        for expression, allowed in {
            "MIT/Apache-2.0": True,
            "GPL-2.0 OR MIT": True,
            "(MIT OR GPL-2.0) AND Unicode-3.0": True,
            "MIT AND GPL-2.0": False,
            "(LGPL-2.1 OR GPL-2.0) AND MIT": False,
            "": False,
        }.items():
            with self.subTest(expression):
                self.assertEqual(is_allowed(expression), allowed)

    def test_the_notices_of_duckdbs_libraries_belong_to_the_packaged_version(self) -> None:
        version = (ROOT / "scripts/duckdb").read_text().split("\nversion=")[1].split()[0]
        listed = [line for line in (ROOT / "packaging/duckdb-LICENSE").read_text().splitlines() if line.startswith("DuckDB ")]
        self.assertEqual(listed, [f"DuckDB {version} contains the following libraries and data."])
