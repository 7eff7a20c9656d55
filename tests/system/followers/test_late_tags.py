"""A follower that gets the entry of a session's tag late does not take the session for ended."""

from crdtcache import Node
from crdtcache.cache.reading import Reader
from crdtcache.contrib.sessions import Sessions


def test_a_session_is_found_although_its_tags_were_missing_at_first(monkeypatch):
    accepts = Reader.accepts
    late = [True, True]

    def late_accepts(self, *arguments):
        return not (late and late.pop()) and accepts(self, *arguments)

    with Node(listen="127.0.0.1:0", control=False) as replica:
        token = Sessions(replica).log_in(7)
        monkeypatch.setattr(Reader, "accepts", late_accepts)
        with Node([replica.status()["address"]], follow=True, listen=None, control=False) as follower:
            assert follower.wait_ready(60)
            assert Sessions(follower).get(token) == {"user": 7}
    assert late == []
