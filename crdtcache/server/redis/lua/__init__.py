"""Runs the Lua scripts of Redis clients in a child process.

    node: `runner.LuaRunner`  -- a script -->      child: `child.main`, with the sandbox `sandbox.lua`
                           <-- a command --     redis.call(...)
                           -- its reply -->
                           <-- the result --

Decision: a process, because no hook of Lua 5.1 can stop one call of C. A pattern such as `a?a?a?...` takes hours in
`string.find`, or overflows the stack of C, and that would end the service that holds the node. The price is one round
trip through a socket for each command of a script.
"""
