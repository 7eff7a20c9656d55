"""Opens the connections between nodes.

listen_and_dial   accepts and makes them; `core.members.redial` decides when
seed_lookup       resolves the names of `peers=`, for replicas and followers
async_lookup      waits for that in trio
admission         runs the handshake, and reports why a connection was refused
tcp_sockets       opens the sockets
advertise         the address at which others may call this node
mtu               keeps packets small enough for a tunnel
neighbours        what a starting replica does about the others on its machine
"""
