"""Lets a test make the calls that `after_commit` would make a second later, in another thread."""

import threading

from crdtcache.loading.transactions import after_commit


def catch(monkeypatch, calls):
    """Append the delayed calls to `calls`, which is returned."""

    def note(call):
        # That thread may still repeat the invalidations of a writer that an earlier test has cancelled.
        if threading.current_thread().name != "crdtcache rechecks":
            calls.append(call)

    monkeypatch.setattr(after_commit, "later", note)
    return calls
