"""What each everyday fault costs the healthy hosts, in virtual time.

`shop` is the service, `fleet` runs it, `events` has the faults, and `costs` sends the traffic and counts.
"""
