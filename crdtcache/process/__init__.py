"""The cache and its process: event loops, forks, reloaded code, finalizers, clocks and timeouts."""
