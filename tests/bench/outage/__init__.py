"""A site on four hosts in two regions, whose PostgreSQL fails. `__main__` has the options."""
