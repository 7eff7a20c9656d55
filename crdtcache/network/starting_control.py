"""Lets `crdtcache status` ask a node that is still reading its folder, and so has no driver yet."""

from collections.abc import Callable

from crdtcache.network.control_socket import Control
from crdtcache.telemetry.condition_reports import Conditions
from crdtcache.telemetry.progress import StartProgress


class StartingControl:
    """A control socket from `new_control`, served by the thread that waits for the start. A short start opens none."""

    def __init__(self, new_control: Callable[[], Control | None], progress: StartProgress) -> None:
        self._new_control = new_control
        self._progress = progress
        self._control: Control | None = None

    def poll(self) -> None:
        """Serve a request, if one waits."""
        if self._control is None and self._progress.is_long:
            self._control = self._new_control()
            if self._control is not None:
                self._control.open(Conditions())  # the driver reports a failure, when it meets the same one
        if self._control is not None:
            self._control.accept(self._control.listener)

    def close(self) -> None:
        """Remove the socket, so that the driver can open its own."""
        if self._control is not None:
            self._control.close()
