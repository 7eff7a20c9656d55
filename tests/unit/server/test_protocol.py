"""Bytes of clients become commands, however the network cuts them, and errors have the words of Redis."""

import tracemalloc

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from crdtcache.server.redis.protocol import Requests, split_line, whole_number
from tests.system.server.support import encoded

parts = st.lists(st.binary(max_size=100), min_size=1, max_size=5)


@given(st.lists(parts, max_size=8), st.lists(st.integers(1, 60), min_size=1, max_size=8), st.booleans())
def test_commands_arrive_whole_however_the_network_cuts_them(commands, lengths, exact):
    data = b"".join(map(encoded, commands))
    requests, found = Requests(exact=exact), []
    while data:
        for length in lengths:
            if piece := data[:length]:
                found += requests.feed(piece)
            data = data[length:]
    assert found == commands
    assert not requests.fault


@given(st.binary(max_size=60))
@example(b"%1\r\n$1\r\na\r\n$1\r\nb\r\n")  # a map of RESP3
def test_any_bytes_mean_the_same_with_and_without_hiredis(data):
    quick, exact = Requests(), Requests(exact=True)
    assert quick.feed(data) == exact.feed(data)
    assert quick.fault == exact.fault


def test_a_command_of_many_megabytes_arrives_in_pieces():
    requests, value = Requests(), b"x" * 1_000_000
    data = encoded([b"MGET", *[value] * 50])
    found = [command for at in range(0, len(data), 65_536) for command in requests.feed(data[at : at + 65_536])]
    assert not requests.fault
    assert found == [[b"MGET", *[value] * 50]]


@pytest.mark.parametrize(
    ("data", "fault"),
    [
        (b"*3000000000\r\n", "invalid multibulk length"),
        (b"*x\r\n", "invalid multibulk length"),
        (b"*1\r\nfoo\r\n", "expected '$', got 'f'"),
        (b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\nfooz\r\n", "expected '$', got 'f'"),
        (b"*2\r\n$3\r\nGET\r\n:5\r\n", "expected '$', got ':'"),
        (b"*1\r\n$-10\r\n", "invalid bulk length"),
        (b"*1\r\n$2000000000\r\n", "invalid bulk length"),
        (b'set """a""" b\r\n', "unbalanced quotes in request"),
        (b"x" * 70_000, "too big inline request"),
    ],
)
def test_a_fault_has_the_words_of_redis(data, fault):
    requests = Requests()
    assert requests.feed(encoded([b"PING"]) + data) == [[b"PING"]]
    assert requests.fault == fault


def test_a_stranger_may_send_only_short_commands():
    many, large = Requests(stranger=True), Requests(stranger=True)
    assert many.feed(b"*11\r\n") == []
    assert many.fault == "unauthenticated multibulk length"
    large.feed(b"*2\r\n$4\r\nAUTH\r\n$20000\r\n")
    assert large.fault == "unauthenticated bulk length"
    together = Requests(stranger=True)
    together.feed(b"*3\r\n" + b"$9000\r\n%b\r\n" % (b"x" * 9_000) * 2)
    assert together.fault == "unauthenticated bulk length"


def test_a_command_may_be_typed_by_hand():
    assert split_line(rb"""set 'it\'s' "a\x00\n b" c""") == [b"set", b"it's", b"a\x00\n b", b"c"]
    assert Requests().feed(b"\r\nget a\nPING\r\n") == [[b"get", b"a"], [b"PING"]]


def test_a_number_is_written_in_one_way_only():
    accepted = {b"0": 0, b"-1": -1, b"9223372036854775807": (1 << 63) - 1}
    refused = (b"", b"-", b"+1", b"01", b" 1", b"1_0", b"-0", b"9223372036854775808", b"1" * 5000)
    assert {text: whole_number(text) for text in accepted} == accepted
    assert [whole_number(text) for text in refused] == [None] * len(refused)


@pytest.mark.parametrize("kind", "*~%>|")
@pytest.mark.parametrize(("count", "times"), [(5_000_000, 1), (99_999, 100), (999, 900)])
def test_parts_that_are_only_announced_take_no_memory(kind, count, times):
    data = f"{kind}{count}\r\n".encode() * times
    tracemalloc.start()
    try:
        commands = Requests().feed(data)
        assert tracemalloc.get_traced_memory()[1] < 1_000_000
    finally:
        tracemalloc.stop()
    assert commands == Requests(exact=True).feed(data)
