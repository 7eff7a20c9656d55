"""A Jupyter kernel: its cells run inside an asyncio loop, are run twice, are interrupted, and share a node."""

import nbformat
from nbclient import NotebookClient
from traitlets.config import Config

from crdtcache import Node
from tests.pages import examples
from tests.ports import free_port
from tests.waiting import eventually

CELLS = """
import os, signal, time, warnings
from crdtcache import Node
warnings.filterwarnings("error", module="crdtcache")
---
cache = Node(PEERS, listen="127.0.0.1:0", name="notebook").start()
await cache.aready()
---
cache["cell"] = cache["outside"] + 1
cache
---
try:
    os.kill(os.getpid(), signal.SIGINT)
    time.sleep(10)
except KeyboardInterrupt:
    print(cache.running)
---
async with Node([cache.status()["address"]], listen="127.0.0.1:0") as other:
    print(await other.aready(), other["cell"])
---
await cache.aclose()
print(cache.running, cache.get("cell"))
"""


def execute(notebook):
    """The kernel sends what a cell prints in parts, by a timer. It binds its ports long after they were chosen."""
    ports = {f"{name}_port": free_port() for name in ("shell", "iopub", "stdin", "hb", "control")}
    config = Config({"KernelManager": {"cache_ports": False, **ports}})
    NotebookClient(notebook, config=config, timeout=60, record_timing=False, coalesce_streams=True).execute()


def test_the_first_example_of_the_readme_works_in_a_cell():
    address = f"127.0.0.1:{free_port()}"
    notebook = nbformat.v4.new_notebook()
    typed = examples("README.md", "pycon")[0].replace('["localhost"]', f"[{address!r}], listen={address!r}")
    example = typed.replace(">>> ", "") + "print(cache['user:42'])"
    waiting = "print(cache.wait_ready(), cache.get_or_set('answer', lambda: 42))\ncache.close()"
    notebook.cells = [nbformat.v4.new_code_cell(cell) for cell in (example, waiting)]
    execute(notebook)
    first, second = (cell.outputs[0]["text"] for cell in notebook.cells)
    assert first == "{'name': 'Ada'}\n"
    assert second == "True 42\n"


def test_a_node_lives_across_cells():
    with Node(listen="127.0.0.1:0") as outside:
        outside["outside"] = 1
        first, start, *rest = CELLS.replace("PEERS", repr(outside.status()["address"])).split("---\n")
        notebook = nbformat.v4.new_notebook()
        # A cell may be run twice: the node of before stays, and its name goes to the new one.
        notebook.cells = [nbformat.v4.new_code_cell(cell) for cell in (first, start, start, *rest)]
        execute(notebook)
        shown, *said = notebook.cells[3:]
        assert "text/html" in shown.outputs[0]["data"]
        assert [cell.outputs[0]["text"] for cell in said] == ["True\n", "True 2\n", "False None\n"]
        eventually(lambda: outside.get("cell") == 2)


def test_a_cell_that_connects_again_keeps_its_node(monkeypatch):
    with Node(listen="127.0.0.1:0") as outside:
        outside["outside"] = 1
        monkeypatch.setenv("CRDTCACHE_URL", f"crdtcache://{outside.status()['address']}?listen=none")
        cell = "import crdtcache\ncache = crdtcache.connect()\nprint(cache['outside'], cache.running, id(cache))"
        notebook = nbformat.v4.new_notebook(cells=[nbformat.v4.new_code_cell(cell) for _ in range(2)])
        execute(notebook)
    first, second = (each.outputs[0]["text"] for each in notebook.cells)
    assert first.startswith("1 True ")
    assert second == first
