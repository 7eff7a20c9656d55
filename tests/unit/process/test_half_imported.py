"""A module is in `sys.modules` while a thread is still running it."""

import importlib
import sys
import threading

from crdtcache.process.import_hooks import when_imported
from tests.waiting import LIMIT_S, eventually


def test_a_module_is_followed_only_when_its_import_has_ended(tmp_path, monkeypatch):
    (tmp_path / "half_done.py").write_text(f"import threading\ngo = threading.Event()\ngo.wait({LIMIT_S})\ndone = True")
    monkeypatch.syspath_prepend(tmp_path)
    importer = threading.Thread(target=importlib.import_module, args=["half_done"])
    importer.start()
    eventually(lambda: hasattr(sys.modules.get("half_done"), "go"))
    module, seen = sys.modules["half_done"], []
    follower = threading.Thread(target=when_imported, args=["half_done", lambda: seen.append(hasattr(module, "done"))])
    follower.start()
    follower.join(0.05)  # a follower that does not wait has ended by now
    module.go.set()
    follower.join()
    importer.join()
    del sys.modules["half_done"]
    assert seen == [True]
