"""The cache and its process: event loops, forks, reloaded code, finalizers, clocks and timeouts.

`timeouts` has the waits that users can notice, and says where those of the core are. `conditions` has the kind of each
condition, whose text is where the problem is noticed.
"""
