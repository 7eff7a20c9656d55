"""A terminal on a host of the production set-up, and the comparison of its output with what a page shows."""

import os
import re
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

from tests.waiting import LIMIT_S

# What differs between two runs: the name of a node, a secret, and any number with its unit.
_VARYING = (
    (r"[\w.-]+-[0-9a-f]{6}-\d+", "NODE"),
    (r"//:[\w-]+@", "//:SECRET@"),
    (r"(?<![\w:])\d+(?:[.,]\d+)*(?: (?:[kMG]?B|[mµ]?s|keys?)\b)?", "N"),
    (r" +", " "),
)


class Terminal:
    """A shell whose only variable for the cache is `CRDTCACHE_URL`. Processes with the same `home` form a host."""

    def __init__(self, home, url=None):
        home.mkdir(exist_ok=True)
        self.home = home
        self.variables = {
            "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]),
            "TMPDIR": str(home),
        }
        if url:
            self.variables["CRDTCACHE_URL"] = url

    def attempt(self, script):
        command = ["bash", "-ec", script]
        options = {"capture_output": True, "text": True, "timeout": LIMIT_S, "stdin": subprocess.DEVNULL}
        return subprocess.run(command, env=self.variables, cwd=self.home, check=False, **options)

    def run(self, script):
        """The output of a script that must succeed."""
        done = self.attempt(script)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout

    @contextmanager
    def running(self, command):
        options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen(["bash", "-c", f"exec {command}"], env=self.variables, cwd=self.home, **options) as job:
            try:
                yield job
            finally:
                job.kill()


def dialogue(block):
    """The commands of a `console` block, each with the output that is shown below it."""
    return re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", block, re.MULTILINE)


def is_shown(printed, shown):
    """Whether `printed` has the lines of `shown`. There, a line of three dots stands for any lines."""
    lines = _steady(shown).splitlines()
    pattern = "".join(r"(?:.*\n)*" if line.strip() == "..." else re.escape(line) + "\n" for line in lines)
    return re.fullmatch(pattern, _steady(printed)) is not None


def _steady(text):
    for pattern, word in _VARYING:
        text = re.sub(pattern, word, text)
    return text
