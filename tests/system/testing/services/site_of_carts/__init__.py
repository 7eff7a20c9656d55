"""A Django site with its sessions in the cache."""
