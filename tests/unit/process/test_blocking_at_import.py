"""A module may wait at its top level, even if a task imports it, as the workers of uvicorn do."""

import asyncio
import runpy

import pytest

from crdtcache import WouldBlock

START = "import asyncio\nfrom crdtcache import Node\ncache = Node(listen=None, control=False)\n"


def load(folder, code):
    (folder / "app.py").write_text(START + code)
    return runpy.run_path(str(folder / "app.py"))


def test_a_task_imports_a_module_that_waits(tmp_path):
    async def serve():
        return load(tmp_path, "def create_app(): return cache.wait_ready(), cache.fetch('a', 1)\napp = create_app()")

    assert asyncio.run(serve())["app"] == (True, 1)


IN_A_TASK = """
async def main():
    cache.wait_ready()
asyncio.run(main())
"""
IN_A_CALLBACK = """
loop = asyncio.new_event_loop()
raised = loop.create_future()
loop.set_exception_handler(lambda _, context: raised.set_exception(context["exception"]))
loop.call_soon(cache.wait_ready)
loop.call_soon(loop.stop)
loop.run_forever()
loop.close()
raised.result()
"""


@pytest.mark.parametrize("script", [IN_A_TASK, IN_A_CALLBACK])
def test_a_script_that_runs_the_loop_is_no_import(tmp_path, script):
    with pytest.raises(WouldBlock):
        load(tmp_path, script)
