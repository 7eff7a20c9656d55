"""The doors for programs that are not Python."""
