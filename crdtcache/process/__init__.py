"""The operating system and the interpreter: threads, event loops, forks, exits, reloads and clocks."""
