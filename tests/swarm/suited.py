"""Which plans have what a planted bug needs. The tests skip the others, so they are quick without a lucky seed."""

from collections.abc import Callable
from math import inf

from tests.swarm.plan import Fault, Plan, Request


def _kinds(plan: Plan) -> list[str]:
    return [step.kind for step in plan.steps if isinstance(step, Fault)]


def _calls(plan: Plan, name: str, entry_point: str | None = None) -> bool:
    requests = [step for step in plan.steps if isinstance(step, Request) and "-job-" not in step.key]
    return any(step.name == name and entry_point in (None, step.entry_point) for step in requests)


def _in_a_long(plan: Plan, kind: str) -> bool:
    has_fault = any(isinstance(step, Fault) and step.kind == kind and step.lasts > 8 for step in plan.steps)
    return has_fault and plan.set_up.n == 2 and not _calls(plan, "clear")


def outlives_a_lock(plan: Plan) -> bool:
    holds = [step.args for step in plan.steps if isinstance(step, Request) and step.name == "hold"]
    return not _calls(plan, "clear") and sum(takes > ttl and not renew for _, ttl, renew, _, takes in holds) > 2


def claims_in_one_region(plan: Plan) -> bool:
    return _calls(plan, "claim") and has_one_region(plan) and not _calls(plan, "clear")


def elects_in_two_regions(plan: Plan) -> bool:
    return _calls(plan, "elect") and not has_one_region(plan) and not _calls(plan, "clear")


def clears_by_django(plan: Plan) -> bool:
    """Whether a clear overtakes the first load after the clear before it, and a read follows before the next one."""
    steps = [step for step in plan.steps if isinstance(step, Request) and step.key == "django-row" and step.at >= 0]
    clears = [0, *sorted(step.at for step in steps if step.name == "clear"), inf]
    loads = [(step.at, step.at + step.args[2]) for step in steps if step.name == "load"]
    for before, clear, after in zip(clears, clears[1:], clears[2:], strict=False):
        ends = [end for start, end in loads if before + 0.1 < start < clear]
        if ends and min(ends) > clear + 0.1:
            later = [(start, end) for start, end in loads if clear < start < after]
            if later and all(end > min(ends) for _, end in later) and max(later)[0] > min(ends) + 0.3:
                return True
    return False


def saves_and_logs_out(entry_point: str) -> Callable[[Plan], bool]:
    def suits(plan: Plan) -> bool:
        own = [step for step in plan.steps if isinstance(step, Request) and step.entry_point == entry_point]
        ends = {step.key: step for step in own if step.name == "log_out"}
        saves = [(step, ends[step.key]) for step in own if step.name == "save" and step.key in ends]
        is_cut = "cut" in _kinds(plan)
        return is_cut and any(save.at > end.at + 1 and save.host != end.host for save, end in saves)

    return suits


def changes_by(prefix: str) -> Callable[[Plan], bool]:
    """Whether a plan changes a row often by a loader with this `prefix`."""

    def suits(plan: Plan) -> bool:
        changes = [step for step in plan.steps if isinstance(step, Request) and step.name == "change"]
        return sum(step.args[-1].startswith(prefix) for step in changes) > 2

    return suits


def overtakes_a_load_of_dogpile(plan: Plan) -> bool:
    """Whether the only change of a row comes during its first load. Outside a request, no noted miss guards that."""
    own = [step for step in plan.steps if isinstance(step, Request) and step.entry_point == "dogpile"]
    for key in {step.key for step in own if step.name == "change"}:
        first, *later = (step for step in own if step.key == key)
        changes = [step for step in later if step.name == "change"]
        if first.name == "load" and all(first.at + 0.05 < each.at < first.at + first.args[2] for each in changes):
            return not plan.set_up.middleware
    return False


def has_one_region(plan: Plan) -> bool:
    return len(plan.set_up.regions) == 1


def evicts_under_followers(plan: Plan) -> bool:
    set_up = plan.set_up
    keeps_copies = set_up.one_copy_per_host and not (set_up.follower_max_bytes or set_up.shared_memory)
    has_burst = any(isinstance(step, Request) and step.args[1:] == (set_up.maxsize,) for step in plan.steps)
    return bool(keeps_copies) and has_burst and not set_up.disk


def deploys_as_a_cut_ends(plan: Plan) -> bool:
    if plan.set_up.disk or plan.set_up.fills or _kinds(plan) != ["cut", "deploy"]:
        return False
    cut, deploy = (step for step in plan.steps if isinstance(step, Fault))
    return cut.place == deploy.place and cut.at + 3 < deploy.at < cut.at + cut.lasts


def replaces_a_cut_off_host(plan: Plan) -> bool:
    return _in_a_long(plan, "cut") and _kinds(plan) == ["cut", "crash"] and not plan.set_up.disk


def restarts_behind_a_cut(plan: Plan) -> bool:
    return _in_a_long(plan, "cut") and _kinds(plan) == ["deploy", "cut"]


def has_a_late_host(plan: Plan) -> bool:
    roams = any(isinstance(step, Request) and "roamer" in step.key for step in plan.steps)
    return roams and _kinds(plan) == ["delay"]


def has_a_far_reader(plan: Plan) -> bool:
    set_up = plan.set_up
    return set_up.one_copy_per_host == "process" and not set_up.shared_memory


def shares_memory(plan: Plan) -> bool:
    return plan.set_up.shared_memory


def cuts_the_power_beside_a_counter(plan: Plan) -> bool:
    return "power" in _kinds(plan) and _calls(plan, "incr")


def rejects(plan: Plan) -> bool:
    set_up = plan.set_up
    is_small = (set_up.n, len(set_up.regions), set_up.one_copy_per_host) == (3, 1, False)
    return is_small and _kinds(plan) == ["reject"]


def forgets_keys_in_a_cut(plan: Plan) -> bool:
    return _in_a_long(plan, "cut") and bool(plan.set_up.max_bytes)


def crashes_beside_a_reader(plan: Plan) -> bool:
    """Whether only the reader of the pages survives, and a regular user has never come to it."""
    set_up = plan.set_up
    if not _calls(plan, "browse") or _kinds(plan) != ["crash"] or set_up.disk or set_up.n > 2 or _calls(plan, "clear"):
        return False
    regulars = [step for step in plan.steps if isinstance(step, Request) and step.name == "log_in"]
    return any(step.host != set_up.hosts[0] and step.key.endswith(("user-0", "user-1", "user-2")) for step in regulars)


def forgets_keys_without_a_disk(plan: Plan) -> bool:
    return bool(plan.set_up.max_bytes) and not plan.set_up.disk
