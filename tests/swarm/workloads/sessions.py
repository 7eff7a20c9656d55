"""A user stays logged in, the next request sees a save, and a log-out is final (docs/sessions.md).

The sessions of a run fit their share, so a full cache does not justify the loss of one.
"""

from tests.swarm.history import Check, answered, named
from tests.swarm.promises import SPREAD_S

NEED_A_COOKIE = ("visit", "save", "log_out")
_TTLS = {"django": 1_209_600, "adjango": 1_209_600, "flask": 2_678_400}  # the defaults of the frameworks


def requests(clients):
    regulars = 3 if clients.set_up.fills else 1
    for number, user in enumerate(clients.keys("log_in", "user", 6)):
        yield from _of_a_regular(clients, user) if number < regulars else _of_a_shopper(clients, user)
        yield from clients.at_the_end("visit", user)


def _of_a_regular(clients, user):
    """One who makes a request every second, always to the same worker."""
    log_in = clients.request(round(clients.random.uniform(0.1, 0.3) * clients.set_up.busy_s, 3), "log_in", user)
    yield log_in
    for second in range(1, int(clients.set_up.busy_s + 1 - log_in.at)):
        yield log_in._replace(at=log_in.at + second, name="visit")


def _of_a_shopper(clients, user):
    random = clients.random
    first, *later = clients.times(7)
    saves = random.choice([0, 0.4])
    yield from clients.echoed(clients.request(first, "log_in", user, sticky=True), "visit")
    for cart, at in enumerate(later, 1):
        if random.random() < saves:
            save = clients.request(at, "save", user, cart, random.choice([0, 0.02, 0.5]), sticky=True)
            yield from clients.echoed(clients.may_hang_up(save), "visit")
        else:
            yield clients.request(at, "visit", user, sticky=True)
    if random.random() < 0.6:
        log_out = clients.request(random.choice(later), "log_out", user, random.random() < 0.3)
        yield from clients.echoed(clients.may_hang_up(log_out), "visit")


def checks(calls, promises):
    for log_in in answered(calls, "log_in"):
        related = [call for call in calls if call.key == log_in.key or _clears(call, log_in, promises)]
        for visit in answered(related, "visit"):
            own = [call for call in related if call.began <= visit.ended and call is not visit]
            # The write of each cart. A save that failed or was not answered may have been stored all the same.
            writes = {0: log_in} | {save.args[1]: save for save in named(own, "save")}
            if visit.result is not None:
                yield from _of_a_hit(visit, writes[visit.result], own, promises)
            for log_out in named(own, "log_out"):
                is_known = promises.must_see(visit, log_out) or promises.must_see_or_miss(visit, log_out)
                if is_known and _is_final(log_out, log_in, promises):
                    yield Check("a log-out is final", visit.result is None, (log_out, visit))
            if _is_live(visit, log_in, own, promises) and not promises.may_have_dropped_a_folder(visit):
                yield Check("a user stays logged in", visit.result is not None, (log_in, visit))


def _clears(call, log_in, promises):
    if call.name == "clear" and call.entry_point == "django":
        return log_in.entry_point.endswith("django") and not promises.set_up.session_alias
    return call.name == "clear"


def _ttl(visit, promises):
    return _TTLS.get(visit.entry_point, promises.set_up.session_ttl)


def _of_a_hit(visit, source, own, promises):
    for save in answered(own, "save"):
        if save.result and promises.must_see(visit, save) and not _may_be_dropped(save, own):
            yield Check("the next request sees a save", not promises.is_later(save, source), (source, save, visit))
    last = max((call for call in own if call.began < visit.began), key=lambda call: call.ended)
    if visit.began - last.ended > _ttl(visit, promises) * 31 / 30 + 1 + 2 * promises.clock_error(visit.ended):
        yield Check("an idle session ends", False, (last, visit))


def _may_be_dropped(save, own):
    """Flask-Session does not report a save that came after a log-out, which may still be on its way to the reader."""
    return save.entry_point == "flask" and any(log_out.began <= save.ended for log_out in named(own, "log_out"))


def _is_final(log_out, log_in, promises):
    return promises.is_later(log_out, log_in) or promises.must_see(log_out, log_in)


def _is_live(visit, log_in, own, promises):
    if named(own, "log_out") or any(promises.may_remove(clear, log_in, visit) for clear in named(own, "clear")):
        return False
    ttl = _ttl(visit, promises)
    expiry = log_in.began + ttl
    for hit in answered(own, "visit"):
        if hit.result is not None and hit.ended + SPREAD_S < expiry and promises.is_calm(hit.began, visit.ended):
            expiry = hit.began + ttl
    return visit.ended < expiry - 2 * promises.clock_error(visit.ended) and promises.must_see(visit, log_in)
