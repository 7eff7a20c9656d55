"""A web service on the production set-up and on a local Redis. It needs Linux, `wrk` and `redis-server`.

Two hosts with two workers each serve a page that reads the visitor's session and ten products. `on_fastapi` and
`on_django` are the site, `deployment` runs it, and `soak` is the long check. `pages` makes the manual's table for
the rows and visitors of a real site, in the `states` of a host, and with the delay of a `network`. `compare` measures
the site at full load.
"""
