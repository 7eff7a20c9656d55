"""Chaos tests of a user's service. They run on the system in `virtual`.

cluster       `Simulation`: the hosts, requests and faults of one run
search        `chaos`: runs a test for many seeds, and shrinks a failure
faults        what each fault does, and the random ones
hosts         starts and stops the workers of a host, as its supervisor does
services      the forms of a service: a function of a node, a module, or a web app
web           HTTP requests to a WSGI or ASGI app
frameworks    what Django and Flask need
steps         the records of requests, faults and warnings
shown         the values that each host has had, and the picture
"""
