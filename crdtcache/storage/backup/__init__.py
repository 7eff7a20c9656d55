"""Backs up and restores `folders`. `one_cluster` copies the `files`, and checks their `contents`.

`restored` leaves sessions and results out. `owner` decides who gets the files that root restores.
"""
