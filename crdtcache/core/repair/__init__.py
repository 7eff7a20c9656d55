"""Makes two replicas equal when pushed writes were not enough: they compare checksums and exchange what differs.

This is anti-entropy, and one run of it is a repair. `anti_entropy` opens and ends repairs, `exchange` has the steps of
one, `comparison` finds the differences, `exchanged_keys` keeps it from offering a key twice, and `answers` queues its
replies. A repair also gives a new replica its first copy, which is the bootstrap.

A bootstrap runs on the link that `spread.catch_up` has chosen, if the log of that peer is too short.
"""
