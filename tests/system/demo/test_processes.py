"""Child processes over pipes: answers, reports, a kill, an end in order, and nothing left behind."""

import os
import sys

import pytest
import trio

from crdtcache.demo.processes import ChildGone, Crew, commands, pack_line, run_child, say, whole_lines
from tests.waiting import aeventually

PARROT = __name__


def main():
    """A child that repeats each command, as its answer and once more unasked."""

    async def repeat():
        async for command in commands():
            assert command["do"] == "repeat", f"no command {command['do']!r}"
            say(command)
            say({"heard": command["id"]})

    return run_child(repeat)


class Notes:
    def __init__(self):
        self.heard, self.died = [], []

    def crew(self, nursery, tmp_path):
        return Crew(
            nursery,
            tmp_path,
            lambda child, fields: self.heard.append(fields),
            lambda child: self.died.append(child.name),
        )


def alive(pid):
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


async def test_ask_answers_and_what_is_said_unasked_is_heard(nursery, tmp_path):
    notes = Notes()
    crew = notes.crew(nursery, tmp_path)
    child = await crew.launch("parrot", PARROT)
    assert (await child.ask("repeat", word="hello"))["word"] == "hello"
    await aeventually(lambda: notes.heard)
    assert notes.heard == [{"heard": 1}]
    await crew.close()
    assert child.process.returncode == 0
    assert notes.died == []


async def test_many_may_speak_at_once_and_a_cancelled_one_does_not_garble_the_rest(nursery, tmp_path):
    crew = Notes().crew(nursery, tmp_path)
    child = await crew.launch("parrot", PARROT)
    await child.ask("repeat")
    long = "eu-1" * 50_000  # more than the pipe holds
    answers = []

    async def ask():
        answers.append(await child.ask("repeat", node=long))

    async with trio.open_nursery() as speakers:
        for _ in range(5):
            speakers.start_soon(ask)
    assert len(answers) == 5
    with trio.move_on_after(0.001):
        await child.ask("repeat", node=long)
    assert (await child.ask("repeat", word="last"))["word"] == "last"
    await crew.close()


async def test_a_killed_child_is_gone_at_once_and_expected_to_be(nursery, tmp_path):
    notes = Notes()
    crew = notes.crew(nursery, tmp_path)
    child = await crew.launch("parrot", PARROT)
    await child.ask("repeat")
    await crew.kill("parrot")
    assert not alive(child.process.pid)
    assert notes.died == []
    with pytest.raises(ChildGone, match="parrot"):
        await child.ask("repeat")
    await crew.close()


async def test_a_child_that_ends_unexpectedly_is_reported_with_the_end_of_its_log(nursery, tmp_path):
    notes = Notes()
    crew = notes.crew(nursery, tmp_path)
    child = await crew.launch("parrot", PARROT)
    with pytest.raises(ChildGone, match=r"parrot ended, asked to fly(.|\n)*no command 'fly'"):
        await child.ask("fly")
    await aeventually(lambda: notes.died)
    await crew.close()


async def test_a_child_that_does_not_answer_in_time_counts_as_gone(nursery, tmp_path):
    crew = Notes().crew(nursery, tmp_path)
    child = await crew.launch("parrot", PARROT)
    with pytest.raises(ChildGone, match="did not answer in 0"):
        await child.ask("repeat", within=0)
    await crew.close()


async def test_children_end_when_their_conductor_is_killed(tmp_path):
    """After SIGKILL the conductor cannot end its children: they see the closed pipe."""
    conductor = await trio.lowlevel.open_process(
        [
            sys.executable,
            "-c",
            f"""if True:
                import pathlib, trio
                from crdtcache.demo.processes import Crew
                async def main():
                    async with trio.open_nursery() as nursery:
                        crew = Crew(nursery, pathlib.Path({str(tmp_path)!r}), lambda *heard: None, id)
                        child = await crew.launch("parrot", {PARROT!r})
                        await child.ask("repeat")
                        print(child.process.pid, flush=True)
                        await trio.sleep_forever()
                trio.run(main)
            """,
        ],
        stdout=-1,
    )
    with trio.fail_after(20):
        pid = int((await conductor.stdout.receive_some()).split()[0])
        assert alive(pid)
        conductor.kill()
        await conductor.wait()
        await aeventually(lambda: not alive(pid))
        await conductor.stdout.aclose()


def test_lines_come_whole_however_the_bytes_are_cut():
    sent = [{"do": "cut", "region": "ap"}, {"text": "a\nb"}, {"n": [1, None, True]}]
    stream = b"".join(map(pack_line, sent))
    for size in (1, 7, len(stream)):
        buffer, lines = bytearray(), []
        for start in range(0, len(stream), size):
            lines += whole_lines(buffer, stream[start : start + size])
        assert lines == sent
        assert not buffer


async def test_a_crew_can_be_closed_when_its_nursery_is_already_cancelled(tmp_path):
    with trio.fail_after(10):
        async with trio.open_nursery() as nursery:
            crew = Notes().crew(nursery, tmp_path)
            child = await crew.launch("parrot", PARROT)
            try:
                nursery.cancel_scope.cancel()
                await trio.sleep_forever()
            finally:
                await crew.close()
    assert child.process.returncode is not None
