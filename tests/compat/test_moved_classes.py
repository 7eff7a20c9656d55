"""A stored value that names a public class of ours stays readable although that class has moved."""

import os
import subprocess
import sys

import pytest

import crdtcache
from crdtcache.values.class_names import full_name

CLASSES = ["CacheInfo", "CallResult", "Conflict", "Event", "Region", "RepairReport", "Replicated", "Version"]
WRITE = f"""
import pickle, sys, crdtcache
classes = {{name: getattr(crdtcache, name) for name in {CLASSES} if name in crdtcache.__all__}}
sys.stdout.buffer.write(pickle.dumps(classes))
"""
READ = """
import pickle, sys
found = pickle.load(sys.stdin.buffer)
import crdtcache
assert len(found) > 4 and all(kind is getattr(crdtcache, name) for name, kind in found.items()), found
"""


def test_a_fresh_process_reads_the_pickles_of_a_release(each_release):
    variables = os.environ | {"PYTHONPATH": str(each_release)}
    written = subprocess.run([sys.executable, "-P", "-c", WRITE], env=variables, capture_output=True, check=True)
    subprocess.run([sys.executable, "-c", READ], input=written.stdout, check=True)


def test_the_format_of_values_keeps_their_names():
    assert [full_name(getattr(crdtcache, name)).removeprefix("crdtcache.") for name in CLASSES] == [
        "loading.cached.CacheInfo",
        "loading.call_result.CallResult",
        "monitoring.status.Conflict",
        "cache.events.Event",
        "monitoring.status.Region",
        "cache.cluster_view.RepairReport",
        "cache.cluster_view.Replicated",
        "core.entry.Version",
    ]


def test_a_former_module_offers_only_public_names():
    with pytest.raises(ImportError):
        from crdtcache.cache.cluster_view import Skips  # noqa: F401
    with pytest.raises(ModuleNotFoundError):
        import crdtcache.cache.nothing  # noqa: F401
