"""The steps of `.ci/run` and `.ci/search` report each failure, and end at their time limit."""

import subprocess

import pytest

from tests.pages import TOP


def run(script):
    command = ["bash", "-c", f"set -euo pipefail; source .ci/steps; {script}; echo reached"]
    return subprocess.run(command, cwd=TOP, capture_output=True, text=True, timeout=60, check=False)


@pytest.mark.parametrize("script", ["step one 9m work", "begin one 9m work; finish one"])
class TestStep:
    def test_it_shows_its_output_and_does_not_wait_for_its_limit(self, script):
        done = run(f"work() {{ echo worked; }}; {script}")
        assert done.returncode == 0
        assert done.stdout.endswith("worked\nreached\n")

    def test_its_first_failure_ends_the_script(self, script):
        done = run(f"work() {{ (exit 7); echo worked; }}; {script}")
        assert done.returncode == 7
        assert "worked" not in done.stdout

    def test_it_is_killed_at_its_limit(self, script):
        done = run(f"work() {{ sleep 9m; }}; {script.replace('9m', '0.1s')}")
        assert done.returncode == 137
        assert "the step 'one' has not ended within 0.1s" in done.stdout + done.stderr
