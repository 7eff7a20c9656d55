"""Decorators that say where a drill runs: in a set-up of its own, or after another drill in the set-up of that one."""

NEEDS: dict[str, dict] = {}
"""The fields of `SetUp` that a drill needs, by its name."""

PROGRAMMES: list[list[str]] = []
"""The drills that share a run, in their order. Any 100 seeds have room for 30 programmes."""


def on(n, *regions, **set_up):
    def note(drill):
        NEEDS[drill.__name__] = {"n": n, "regions": regions, "workers": 1, **set_up}
        PROGRAMMES.append([drill.__name__])
        return drill

    return note


def after(former):
    def note(drill):
        NEEDS[drill.__name__] = NEEDS[former.__name__]
        [programme] = [each for each in PROGRAMMES if former.__name__ in each]
        programme.append(drill.__name__)
        return drill

    return note
