"""Scripts use sudo only with the user's consent, and name the tools that are missing."""

import os
import pty
import subprocess

from checkout import TIMEOUT_SECONDS, CheckoutTest

# Stands in for an installation: creates the programs jq and curl.
INSTALL = 'for tool in jq curl; do ln -s "$0" "$HOME/bin/$tool"; done'


class Sudo(CheckoutTest):
    def setUp(self) -> None:
        super().setUp()
        self.copy_scripts("check-tools", "common")
        self.stand_in("id", "echo 1000")
        self.stand_in("apt-get")
        self.stand_in("dpkg-query", "exit 1")
        self.stand_in("sudo", INSTALL)
        self.stand_in("flock", INSTALL)

    def answer_on_a_terminal(self, answer: str, status: int) -> str:
        keyboard, terminal = pty.openpty()
        self.addCleanup(os.close, keyboard)
        self.addCleanup(os.close, terminal)
        os.write(keyboard, f"{answer}\n".encode())
        command = [f"{self.root}/scripts/check-tools", "jq", "curl"]
        result = subprocess.run(
            command, env=self.environment, stdin=terminal, stderr=terminal, timeout=TIMEOUT_SECONDS, check=False
        )
        self.assertEqual(result.returncode, status)
        os.write(terminal, b"END")
        screen = b""
        while not screen.endswith(b"END"):
            screen += os.read(keyboard, 4096)
        return screen.decode()

    def test_without_a_terminal_the_command_is_printed_and_not_run(self) -> None:
        output = self.run_script("check-tools", "jq", "curl", status=1)
        self.assertIn("sudo apt-get install jq curl", output)
        self.assertIn("USE_SUDO=yes", output)
        self.assertIn("missing: jq", output)
        self.assertEqual(self.calls("sudo"), [])

    def test_the_variable_answers_in_advance(self) -> None:
        self.assertIn("use yes or no", self.run_script("check-tools", "jq", status=1, USE_SUDO="1"))
        self.run_script("check-tools", "jq", status=1, USE_SUDO="no")
        self.assertEqual(self.calls("sudo"), [])
        self.run_script("check-tools", "jq", USE_SUDO="yes")
        self.assertEqual(len(self.calls("sudo -n flock")), 1)

    def test_a_terminal_gets_one_question_for_all_packages(self) -> None:
        self.assertEqual(self.answer_on_a_terminal("y", status=0).count("Use sudo to install jq curl?"), 1)
        self.assertEqual(len(self.calls("sudo flock")), 1)

    def test_the_default_answer_is_no(self) -> None:
        self.assertIn("sudo apt-get install jq curl", self.answer_on_a_terminal("", status=1))
        self.assertEqual(self.calls("sudo"), [])

    def test_root_needs_no_sudo(self) -> None:
        self.stand_in("id", "echo 0")
        self.run_script("check-tools", "jq")
        self.assertEqual(self.calls("sudo"), [])

    def test_nothing_is_asked_if_nothing_is_missing(self) -> None:
        self.stand_in("jq")
        self.assertEqual(self.run_script("check-tools", "jq"), "")

    def test_a_tool_that_debian_lacks_is_named(self) -> None:
        self.assertIn("missing: micromamba", self.run_script("check-tools", "micromamba", status=1, USE_SUDO="yes"))
        self.assertEqual(self.calls("sudo"), [])
