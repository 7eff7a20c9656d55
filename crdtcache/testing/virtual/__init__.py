"""The operating system under a `Simulation`: many processes on many hosts, inside one interpreter, in virtual time.

    system        sets all this up, and takes it down
    scheduler     runs one thread at a time, and moves the time when all of them wait
    watchdog      notices a thread that waits in real time
    patches       replaces a function for simulated threads, and for no others
    clock         time and random numbers
    threads       threads, locks and queues
    pools         each process's own threads in a shared pool
    polling       `select`, `selectors` and trio's loop
    tcp           connections between hosts, over `engine.network`
    processes     pids, file locks, the replica process, and the package's state of one process
    sqlite        the locks of the service's databases
    placement     the peers, port and folder of each node

Decision: the scheduler sits below the standard library. Refused: a scheduler that each wait of the package calls. It
would not see the mutex of dogpile.cache, the threads of Django and FastAPI, or a `time.sleep` of the service, and the
package would run other code in a test than in production.
"""
