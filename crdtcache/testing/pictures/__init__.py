"""Pictures of simulated runs, drawn from plain data. A user's simulation and the protocol's simulator share them.

`svg` has shapes and colours, and `chart` the legends and labels.
`story` draws the faults, requests and values of each process.
"""
