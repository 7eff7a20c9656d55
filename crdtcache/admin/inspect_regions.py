"""`crdtcache inspect`: asks the other regions for their version of a key, and compares each with the one here."""

from __future__ import annotations

from typing import Any, Final

from crdtcache.admin.inspect_key import written_text
from crdtcache.cache.arguments import ArgumentConverter
from crdtcache.cache.interfaces.cluster_view import Trace
from crdtcache.cache.state.node_state import NodeState
from crdtcache.core.entry import Version, version_of
from crdtcache.core.region_versions import RegionVersion
from crdtcache.process.wait import wait_until

_ANSWER_S: Final = 2.0


def region_lines(state: NodeState, converter: ArgumentConverter, key: Any) -> dict[str, str]:
    """For each other region, a phrase about its version of `key`. It waits for their answers."""
    own_key = converter.as_key(key)
    question = state.cluster.region_versions(own_key, _ANSWER_S)
    # An upstream sends the answers that it has at the timeout, so wait a little longer.
    wait_until(question.step, _ANSWER_S + (0.5 if state.remote.exists else 0))
    answers = question.result()
    trace = state.cluster.trace(own_key)
    others = {peer.region for peer in trace.peers if peer.standing != "left" and not peer.indirect}
    lines = dict.fromkeys(sorted(others - {converter.region}), "does not answer")
    for answer in answers:
        lines[answer.region] = f"{answer.name} {_compared(state, answer, trace)}"
    return lines


def _compared(state: NodeState, answer: RegionVersion, trace: Trace) -> str:
    if not answer.stamp:
        return "knows nothing of it"
    now_ms = state.wall_ms()
    version = Version(answer.stamp, answer.origin)
    written = written_text(version, now_ms, state.backend.origin, trace.peers)
    here = max(trace.clear_version, version_of(trace.entry)) if trace.entry else trace.clear_version
    if answer.is_regional:
        which = "a version of its own"
    elif version == here:
        which = "the same version"
    else:
        which = "a newer version" if version > here else "an older version"
    if answer.is_removed:
        return f"has {which}, without a value: changed {written}"
    expired = ", which has expired" if 0 < answer.expires <= now_ms else ""
    return f"has {which}{expired}: written {written}, version {version}"
