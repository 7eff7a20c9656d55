"""Runs the Lua scripts of Redis clients in a child process.

    node: `runner.LuaRunner`  -- a script -->      child: `child.main`, with the sandbox `sandbox.lua`
                           <-- a command --     redis.call(...)
                           -- its reply -->
                           <-- the result --

Decision: a process, because no hook of Lua 5.1 can stop one call of C. A pattern such as `a?a?a?...` takes hours in
`string.find`, or overflows the stack of C, and that would end the service that holds the node. The price is one round
trip through a socket for each command of a script.
"""

from typing import Final

# The limits of scripts, which the node and the child process both know.
TIME_S: Final = 0.7
"""The time limit of a script or a transaction's scripts. They block the node, and after a second peers probe it."""
MEMORY_BYTES: Final = 64 << 20
"""The memory limit of all values in Lua."""
SOURCE_BYTES: Final = 1 << 20
"""The size limit of the text of one script."""
CACHE_BYTES: Final = 16 << 20
"""The size limit of all script texts that are kept for EVALSHA."""
