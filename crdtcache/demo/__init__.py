"""`crdtcache demo`: services in three regions share a cache through network faults, a crash, overflow and a deploy.

| in reading order | contains |
|---|---|
| `regions`, `script` | the regions with their delays; the timetable |
| `analysis`, `traffic` | the work that the services cache; their requests and writes, and a crawler |
| `overload` | the traffic that overloads a link |
| `lines`, `relay` | how the processes talk to the conductor; the network between them, with its faults |
| `ledger`, `witness` | the data that every process must show; the events that one process saw |
| `service` | one process with a `Node` in it |
| `verdict`, `figures`, `board` | the checks; the measurements; the screen |
| `crew`, `conductor`, `run` | child processes; the script, played on them; the command |

Decision: separate processes over real sockets, observed only through the public API. Several nodes in one process
would start faster and prove less: they would share an interpreter and a clock, and SIGKILL could not take one away.
"""
