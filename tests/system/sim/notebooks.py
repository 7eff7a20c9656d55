"""Executes the notebooks: `python -m tests.system.sim.notebooks` writes them again with their pictures, for a commit.

A simulated run depends only on its seed, so its notebook changes only if the code behaves differently. Record those
with real nodes on an idle machine. Names as arguments select notebooks. Needs `pip install -e '.[notebooks]'`.
"""

import asyncio
import os
import sys
from collections.abc import Mapping
from pathlib import Path

import nbformat
from nbclient import NotebookClient

TOP = Path(__file__).resolve().parents[3]
NOTEBOOKS = sorted(TOP.glob("notebooks/*.ipynb"))
METADATA = {
    "kernelspec": {"display_name": "Python 3", "language": "python", "name": "python3"},
    "language_info": {"name": "python"},
}


COVERS = {
    "a_slow_function": "Step 4",
    "a_slow_load": "A plain dict",
    "one_write": "crdtcache: 19 copies",
    "split_and_heal": "Keys behind",
    "a_slow_link": "a log-out takes effect",
    "a_bad_link": "A lossy link",
    "find_one_difference": "The way to",
    "deleted_stays_deleted": "each node: crdtcache",
    "wrong_clocks": "each node: crdtcache",
    "hundreds_of_nodes": "Time until",
    "small_memories": "The keys of a full cache",
    "workers_take_over": "during a failover",
    "your_topology": "Keys behind",
    "live_cluster": "real nodes",
    "a_lost_item": "values on each host",
}
"""For each notebook, words in the title of the picture that the guide shows."""

IN_THE_MANUAL = {"workers_take_over": {"host_setups": "set-ups of a host"}}
"""Further pictures of a notebook: the name of the file, and words in the title."""


def pictures(notebook: nbformat.NotebookNode) -> list[str]:
    """The drawings in the outputs."""
    outputs = [out.get("data", {}) for cell in notebook.cells for out in cell.get("outputs", ())]
    return [kinds["image/svg+xml"] for kinds in outputs if "image/svg+xml" in kinds]


def files(path: Path, notebook: nbformat.NotebookNode) -> dict[Path, str]:
    """The pictures of a notebook that the guide and the manual show, by their files."""
    wanted = {path.stem: COVERS[path.stem], **IN_THE_MANUAL.get(path.stem, {})}
    return {
        path.parent / "pictures" / f"{name}.svg": next(drawing for drawing in pictures(notebook) if words in drawing)
        for name, words in wanted.items()
    }


def executed(path: Path, environment: Mapping[str, str] = os.environ) -> nbformat.NotebookNode:
    """The notebook after a run from top to bottom in a new process. Raises where a cell does."""
    notebook = nbformat.read(path, as_version=4)
    for cell in notebook.cells:
        cell.metadata = {}
        if cell.cell_type == "code":
            cell.update(outputs=[], execution_count=None)
    beside_it = {"metadata": {"path": path.parent}}  # Jupyter starts the kernel there
    client = NotebookClient(notebook, timeout=300, record_timing=False, resources=beside_it)
    asyncio.run(client.async_execute(env=dict(environment)))  # `execute` leaves the event loop of its thread open
    notebook.metadata = METADATA
    return notebook


if __name__ == "__main__":
    # They run one at a time, so that no simulation slows down the real nodes of another notebook.
    for path in [TOP / f"notebooks/{name}.ipynb" for name in sys.argv[1:]] or NOTEBOOKS:
        notebook = executed(path)
        nbformat.write(notebook, path)
        for file, picture in files(path, notebook).items():
            file.write_text(picture + "\n")
