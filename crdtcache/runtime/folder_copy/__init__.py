"""Lets a joiner with an empty folder start from the files of a neighbour, by a folder copy (S3).

The `joiner` calls its seeds before it becomes a member. A `giver` sends a snapshot of its folder in the frames of
`conversation`. The joiner reads it as after a restart, and the usual pulls and repairs bring the later changes.

Decision: a connection of its own, before the first link. The joiner is then like any replica that restarts
from a disk (S1). Refused: a copy over a link, during which pulls, repairs and acks would each need a rule for half a
folder.
"""
