"""`crdtcache demo`: services in three regions share a cache through network faults, a crash, overflow and a deploy.

| in reading order | contains |
|---|---|
| `scenario` | the regions with their delays, and the timetable |
| `workload`, `traffic` | the work that the services cache; their requests and writes |
| `processes` | child processes and their pipes |
| `service` | one process with a `Node` in it |
| `verdict`, `measurements`, `board` | the evidence and its checks; the measurements; the output |
| `conductor`, `run` | the scenario, played on the processes and on the relay between them; the command |

Decision: separate processes over real sockets, observed only through the public API. Several nodes in one process
would start faster and prove less: they would share an interpreter and a clock, and SIGKILL could not take one away.
"""
