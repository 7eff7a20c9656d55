"""Tests of `crdtcache.native`."""

import os
import shlex
import shutil
import sysconfig
from pathlib import Path

import pytest

from crdtcache import native

_COMPILER = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")[0]

CAN_COMPILE = bool(
    shutil.which(_COMPILER)
    and Path(sysconfig.get_path("include"), "Python.h").exists()
    and not sysconfig.get_config_var("Py_GIL_DISABLED")
)

needs_extension = pytest.mark.skipif(native.extension is None, reason=native.why_not)
