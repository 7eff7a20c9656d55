"""Tells whether another account of this machine is at the other end of a connection on loopback.

A cache without a secret admits only its own user, and root, who can read its memory anyway. Linux names the owner of a
socket through netlink. Other systems do not, so there every account is admitted.
"""

import ipaddress
import socket
import struct
from typing import Any, Final

from crdtcache.process.platforms import effective_user

_SOCK_DIAG: Final = 4  # the netlink protocol
_BY_FAMILY: Final = 20  # the type of its requests and answers
_HEAD: Final = struct.Struct("=IHHII")
_OWNER_AT: Final = 80  # the place of the user and the inode in an answer


def is_of_other_user(here: tuple[Any, ...], there: tuple[Any, ...]) -> bool:
    """Whether the socket at `there`, which is connected to the own one at `here`, belongs to a stranger.

    The caller must have received bytes from it, because a socket has no owner before it is accepted. A closed one has
    none either, and a node closes at once after it has answered a probe. Then the owner of the listening port counts.
    Raises ConnectionResetError if there is none.
    """
    own = effective_user()
    if own is None or not hasattr(socket, "AF_NETLINK") or not _ip(there).is_loopback:
        return False
    try:
        is_told = _owner(here, there) is not None
        owner = _owner(there, here)
        if owner is None:
            owner = _owner(there, (here[0], 0))  # no connection has the port 0, so the kernel names the listener
    except OSError:  # netlink is forbidden
        return False
    if is_told and owner is None:
        raise ConnectionResetError("closed by the other side")
    return is_told and owner not in (own, 0)


def _ip(address: tuple[Any, ...]) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    ip = ipaddress.ip_address(str(address[0]).partition("%")[0])
    return getattr(ip, "ipv4_mapped", None) or ip


def _owner(local: tuple[Any, ...], remote: tuple[Any, ...]) -> int | None:
    """The user of the TCP socket with these addresses. None if there is none, or its process has closed it."""
    family = socket.AF_INET if _ip(local).version == 4 else socket.AF_INET6
    request = (
        struct.pack("=BBxxi", family, socket.IPPROTO_TCP, -1)  # in any state
        + struct.pack("!HH16s16s", local[1], remote[1], _ip(local).packed, _ip(remote).packed)
        + struct.pack("=Iq", 0, -1)  # on any interface, and with any cookie
    )
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _SOCK_DIAG) as kernel:
        kernel.send(_HEAD.pack(_HEAD.size + len(request), _BY_FAMILY, 1, 0, 0) + request)
        answer = kernel.recv(4_096, socket.MSG_DONTWAIT)
    if _HEAD.unpack_from(answer)[1] != _BY_FAMILY:
        return None
    user, inode = struct.unpack_from("=II", answer, _OWNER_AT)
    return int(user) if inode else None
