"""Released versions beside this one: their interface, their data folders and their running nodes."""
