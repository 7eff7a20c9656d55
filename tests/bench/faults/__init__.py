"""What each everyday fault costs the healthy hosts, in virtual time.

`shop` is the service, `fleet` runs it, `events` has the faults, and `costs` sends the traffic and counts.
`links` has the events of bad links between regions, with a service and traffic of their own.
"""
