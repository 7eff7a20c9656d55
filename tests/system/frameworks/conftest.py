"""Django's own cache tests, from its source distribution."""

import subprocess
import sys
from pathlib import Path

import pytest

TOP = Path(__file__).parents[3]
FETCH = """
import subprocess, sys, tarfile
from pathlib import Path
import django
folder, wanted = Path(sys.argv[1]), f"django=={django.__version__}"
pip = [sys.executable, "-m", "pip", "download", "-q", "--no-deps", "--no-binary", "django", "--no-build-isolation"]
subprocess.run([*pip, "-d", folder, wanted], check=True)
[archive] = folder.glob("*.tar.gz")
with tarfile.open(archive) as packed:
    packed.extractall(folder, [file for file in packed if "/tests/cache/" in file.name])
[tests] = folder.glob("*/tests")
suite = [sys.executable, "-X", "dev", "-W", "error", "-m", "tests.system.frameworks.django_suite", tests]
sys.exit(subprocess.run(suite).returncode)
"""


@pytest.fixture(scope="session")
def django_suite(tmp_path_factory):
    """Fetch Django's source distribution and start its cache tests. The first test that needs them waits."""
    folder = tmp_path_factory.mktemp("django")
    with (folder / "output").open("w+") as output:
        command = [sys.executable, "-c", FETCH, str(folder)]
        with subprocess.Popen(command, cwd=TOP, stdout=output, stderr=subprocess.STDOUT) as running:

            def finished() -> tuple[int, str]:
                code = running.wait(300)
                output.seek(0)
                return code, output.read()

            yield finished
            running.kill()
