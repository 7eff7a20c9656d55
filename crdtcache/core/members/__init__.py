"""Keeps track of the other replicas (members): who and where they are, whether they are alive, and their clocks.

member_list         what is known of each member
failure_detector    decides who is alive, suspect or down; its timeouts are in `crdtcache.tuning`
address_directory   which member is at which address
redial              when to connect to which address; `crdtcache.network` carries that out
families            the IPv4 and IPv6 addresses of one name
handlers            which members take a share of the events
clock_correction    corrects a wrong clock by those of the peers
readiness           when a new replica may take traffic
awaited_writes      whether the writes that it needs for that have come
outlived            gives up an old folder if the hosts that outlived it have lost theirs
pauses              catches up after the process was frozen
out_of_sync         tells the region not to wait for this replica's acks
untrusted_periods   when invalidations were missed, for `partition_ttl`
"""
