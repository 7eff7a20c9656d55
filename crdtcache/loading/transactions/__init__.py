"""Keeps the cache in step with database transactions, by changing it when the database commits.

`tracking` knows the caller's transactions, from `django_hooks`, `contrib.sqlalchemy` or a `deferred` block.
`after_commit` stores what was held back.
"""
