"""Keeps the cache in step with database transactions, by changing it when the database commits.

`tracking` knows the caller's transactions, from `django_hooks`, `sqlalchemy_hooks` or a `deferred` block.
`sql` tells what a statement does, and `key_calls` repeats deletes and clears. `after_commit` stores what was held back.
`cancellations` repeats the invalidations of a writer whose write may still come.
`tables` ends the results that have read a declared table.
"""
