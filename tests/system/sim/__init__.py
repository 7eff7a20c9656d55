"""Long runs of the simulator, in several processes, and its notebooks."""
