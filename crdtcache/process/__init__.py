"""The operating system and the interpreter: threads, event loops, forks, exits, reloads and clocks.

`request_scope` knows the web request that the caller serves.
"""
