"""PostgreSQL and MariaDB servers of the test's own, each on a Unix socket in a temporary folder."""

import os
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

import pytest

from tests.extras import missing, needed


@pytest.fixture(scope="session")
def postgres():
    """The folder of the server's socket. The user and the database are "postgres"."""
    needed("psycopg")
    initdb = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None) or shutil.which("initdb")
    if initdb is None:
        missing("needs PostgreSQL: apt-get install postgresql")
    user = "nobody" if os.geteuid() == 0 else None  # it refuses to run as root
    with tempfile.TemporaryDirectory(prefix="postgres") as folder:
        if user:
            shutil.chown(folder, user)

        def run(program, *arguments):
            command = [Path(initdb).resolve().with_name(program), "-D", f"{folder}/data", *arguments]
            subprocess.run(command, user=user, cwd=folder, check=True, stdout=subprocess.DEVNULL, timeout=120)

        run("initdb", "--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8", "--locale=C")
        options = f"-k {folder} -c listen_addresses= -c fsync=off -c autovacuum=off"  # a vacuum takes locks
        run("pg_ctl", "start", "-l", f"{folder}/log", "-o", options)
        try:
            yield folder
        finally:
            run("pg_ctl", "stop", "-m", "immediate")


@pytest.fixture(scope="session")
def mariadb():
    """The URL of an empty database."""
    needed("pymysql")
    program = shutil.which("mariadbd") or shutil.which("/usr/sbin/mariadbd")
    if program is None:
        missing("needs MariaDB: apt-get install mariadb-server")
    with tempfile.TemporaryDirectory(prefix="mariadb") as folder:
        options = ["--no-defaults", f"--datadir={folder}/data", "--innodb-log-file-size=8M"]
        options += ["--user=root"] if os.geteuid() == 0 else []
        install = ["mariadb-install-db", *options, "--auth-root-authentication-method=normal"]
        subprocess.run(install, check=True, stdout=subprocess.DEVNULL, timeout=120)
        options += ["--skip-networking", f"--socket={folder}/socket", "--innodb-flush-log-at-trx-commit=0"]
        with subprocess.Popen([program, *options, f"--log-error={folder}/log.txt"]) as server:
            try:
                _wait_for_mariadb(server, folder)
                yield f"mysql+pymysql://root@/test?unix_socket={folder}/socket"
            finally:
                server.kill()


def _wait_for_mariadb(server, folder):
    end_s = time.monotonic() + 120
    while not Path(folder, "socket").exists() or "ready for connections" not in Path(folder, "log.txt").read_text():
        if server.poll() is not None or time.monotonic() > end_s:
            pytest.fail(Path(folder, "log.txt").read_text())
        time.sleep(0.05)
