"""The reference model: what the manual promises, as plain Python on one dict. It knows nothing of the set-up."""
