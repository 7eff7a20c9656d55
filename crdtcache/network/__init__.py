"""Sockets, links, and the driver that carries bytes between them and the core.

`connecting` opens a connection, and `security` authenticates it. It then becomes a `link` of the `driver`, and
`frame_mover` moves its frames in the turns of the `pump`. `shutdown` divides the time that closing may take.
`control_socket` answers the `crdtcache` command, and `starting_control` does so before there is a driver.
"""
