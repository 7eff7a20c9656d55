"""A user stays logged in, the next request sees a save, and a log-out is final (docs/sessions.md)."""

from __future__ import annotations

from tests.swarm.history import Violation, answered, named

NEED_A_COOKIE = ("visit", "save", "log_out")


def requests(clients):
    random = clients.random
    for user in clients.keys("log_in", "user", 5):
        first, *later = clients.times(8)
        saves = random.choice([0, 0.4])
        yield clients.request(first, "log_in", user, sticky=True)
        for cart, at in enumerate(later, 1):
            if random.random() < saves:
                yield clients.request(at, "save", user, cart, random.choice([0, 0.02, 0.5]), sticky=True)
            else:
                yield clients.request(at, "visit", user, sticky=True)
        if random.random() < 0.5:
            yield clients.request(random.choice(later), "log_out", user, random.random() < 0.3)
        yield from clients.at_the_end("visit", user)


def violations(calls, promises):
    for log_in in answered(calls, "log_in"):
        for visit in answered(calls, "visit", key=log_in.key):
            own = [call for call in calls if call.key == visit.key and call.began <= visit.ended]
            # The write of each cart. A save that failed or was not answered may have been stored all the same.
            writes = {0: log_in} | {save.args[1]: save for save in named(own, "save")}
            if visit.result is not None:
                yield from _of_a_hit(visit, writes, own, promises)
            elif not named(own, "log_out") and _must_exist(visit, writes, calls, promises):
                yield Violation("a user stays logged in", (log_in, visit))


def _of_a_hit(visit, writes, own, promises):
    source = writes[visit.result]
    for save in answered(own, "save"):
        if save.result and promises.is_later(save, source) and promises.must_see(visit, save, confirmed=True):
            yield Violation("the next request sees a save", (source, save, visit))
    for log_out in named(own, "log_out"):
        if promises.must_see(visit, log_out, confirmed=True) and _is_final(log_out, writes, promises):
            yield Violation("a log-out is final", (source, log_out, visit))


def _is_final(log_out, writes, promises):
    if not (promises.is_later(log_out, writes[0]) or promises.must_see(log_out, writes[0], confirmed=True)):
        return False
    # Django's log-out wins only over the saves of the connected processes of its region.
    return log_out.entry_point != "django" or all(
        promises.is_later(log_out, save)
        or promises.must_see(save, log_out)
        or promises.neighbours(save, log_out, min(save.began, log_out.began), max(save.ended, log_out.ended))
        for save in named(writes.values(), "save")
    )


def _must_exist(visit, writes, calls, promises):
    log_in = writes[0]
    clears = named(calls, "clear")
    if visit.entry_point == "django" and promises.set_up.session_alias:
        clears = [clear for clear in clears if clear.entry_point != "django"]
    if any(promises.may_remove(clear, log_in, visit) for clear in clears):
        return False
    if not promises.must_see(visit, log_in, confirmed=True):
        return False
    if promises.set_up.maxsize is None:
        return True
    stored = {cart: write for cart, write in writes.items() if write.result is not False}
    seen = [write for write in stored.values() if promises.must_see(visit, write, confirmed=True)]
    for cart, write in stored.items():
        uses = [write, *(hit for hit in answered(calls, "visit", key=visit.key) if hit.result == cart)]
        is_replaced = any(promises.is_later(other, write) for other in seen)
        if not is_replaced and not any(promises.keeps(use, visit, calls) for use in uses):
            return False
    return True
