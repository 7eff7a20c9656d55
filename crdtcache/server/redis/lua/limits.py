"""The limits of scripts, which the node and the child process both know."""

from typing import Final

TIME_S: Final = 0.7
"""The work of one script, or of all scripts of one transaction. Peers probe a node after a silent second."""
MEMORY_BYTES: Final = 64 << 20
"""Of all values in Lua."""
SOURCE_BYTES: Final = 1 << 20
"""Of the text of one script."""
CACHE_BYTES: Final = 16 << 20
"""Of all texts that EVALSHA can run."""
