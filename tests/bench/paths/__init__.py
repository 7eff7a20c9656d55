"""The Python calls that one call of a user makes in all processes: `python -m tests.bench.paths [CASE] [--trace]`.

recorder.py  notes the calls of one process in a file
cases.py     the calls of users, which a worker makes
counting.py  two production hosts, and the fewest calls that a case has made in each process
"""
