"""The private parts of `contrib.sqlalchemy`.

`watcher` sees the transactions of each session of the process. `requests` tells whether the caller serves a GET, and
`attaching` adds cached rows to a session. All other files serve `attached_rows`, the fallback for GETs and jobs.
"""

# This import may load `contrib.sqlalchemy`, which must find no module of this package half loaded.
import sqlalchemy.orm  # noqa: F401
