"""Prints what the outages of its database cost a site: `python -m tests.bench.outage [--seconds 60] [FAULT ...]`.

It fails if a request fails, if less than 80 % of the requests a second remain, or if a result is old after 35 s.
"""

import argparse

from tests.bench.outage.drill import FAULTS, outages

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("faults", nargs="*", choices=FAULTS, default=FAULTS)
parser.add_argument("--seconds", type=float, default=60, help="the length of each outage")
arguments = parser.parse_args()
holds = True
print("| database | hosts | failed requests | requests/s before | in the outage | share | all new after |")
print("|---|---|---|---|---|---|---|")
for outage in outages(arguments.seconds, arguments.faults):
    share = outage.rate / outage.rate_before
    rates = f"{outage.rate_before:.0f} | {outage.rate:.0f} | {share:.0%}"
    print(
        f"| {outage.fault} | {outage.hosts} | {len(outage.failures)} | {rates} | {outage.recovery_s:.0f} s |",
        flush=True,
    )
    for failure in outage.failures[:3]:
        print(f"| such as {failure} |")
    holds &= not outage.failures and share >= 0.8 and outage.recovery_s <= 35
raise SystemExit(not holds)
