"""Each simulated process's own copy of the service's modules, and what it takes from the copy of the test.

    modules       imports the copies, and shows those of the running process in `sys.modules`
    sources       runs a module again, except for what can be defined only once
    replacements  repeats in each copy what the test has replaced in its own
    likeness      tells a second copy of an object from a replacement
    variables     tells a changed environment variable from a replacement
    sightings     the environment before and after the test's own imports
    stand_ins     lets shared code reach the node of the process that calls it

Decision: each process imports the service. Refused: one import for all, as with `gunicorn --preload`. Without a fork,
all hosts would share each global dict and `lru_cache`, and an invalidation in one process only would pass the test.
"""
