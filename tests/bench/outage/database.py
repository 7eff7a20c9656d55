"""A PostgreSQL server that can refuse connections, fall silent, or have no free connection."""

import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests.extras import missing, needed
from tests.ports import free_port

ITEMS = 20


class Database:
    """Each of its items has the same `edition`. `stack` ends it."""

    def __init__(self, stack: ExitStack) -> None:
        initdb = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None) or shutil.which("initdb")
        if initdb is None:
            missing("needs PostgreSQL: apt-get install postgresql")
        self.port = free_port()
        self.edition = 0
        self._programs = Path(initdb).resolve().parent
        self._user = "nobody" if os.geteuid() == 0 else None  # it refuses to run as root
        self._folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="postgres"))
        if self._user:
            shutil.chown(self._folder, self._user)
        self._run("initdb", "--no-sync", "--auth=trust", "--username=postgres")
        self._start()
        stack.callback(self._stop)
        self._execute(f"create table items as select id, 0 as edition from generate_series(0, {ITEMS}) id")
        self._execute("create role shop login; grant select on items to shop")

    def _run(self, program: str, *arguments: str) -> None:
        command = [self._programs / program, "-D", f"{self._folder}/data", *arguments]
        subprocess.run(command, user=self._user, cwd=self._folder, check=True, stdout=subprocess.DEVNULL, timeout=120)

    def _start(self) -> None:
        options = f"-k {self._folder} -h 127.0.0.1 -p {self.port} -F"
        self._run("pg_ctl", "start", "-l", f"{self._folder}/log", "-o", options)

    def _stop(self) -> None:
        self._run("pg_ctl", "stop", "-m", "immediate")

    def _connect(self):
        return needed("psycopg").connect(host=self._folder, port=self.port, user="postgres", autocommit=True)

    def _execute(self, script: str) -> None:
        with self._connect() as admin:
            admin.execute(script)

    def publish(self) -> None:
        """Raise the edition, without an invalidation."""
        self.edition += 1
        self._execute(f"update items set edition = {self.edition}")

    @contextmanager
    def refusing(self):
        self._stop()
        try:
            yield
        finally:
            self._start()

    @contextmanager
    def silent(self):
        """Stop the processes of the server. The kernel still accepts connections."""
        server = int(Path(self._folder, "data/postmaster.pid").read_text().split()[0])

        def send(pid: int, number: int) -> None:
            with suppress(ProcessLookupError):
                os.kill(pid, number)

        with self._connect() as admin, ExitStack() as stopped:
            send(server, signal.SIGSTOP)
            stopped.callback(send, server, signal.SIGCONT)
            for (pid,) in admin.execute("select pid from pg_stat_activity where usename = 'shop'").fetchall():
                send(pid, signal.SIGSTOP)
                stopped.callback(send, pid, signal.SIGCONT)
            yield

    @contextmanager
    def full(self):
        self._execute("alter role shop connection limit 0")
        self._execute("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'shop'")
        try:
            yield
        finally:
            self._execute("alter role shop connection limit -1")
