"""The wire format, version 2: messages, and their encoding as frames."""
