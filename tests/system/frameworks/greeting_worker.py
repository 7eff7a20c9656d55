"""A worker for `gunicorn -k`, whose clients know when it has accepted their connection."""

from gunicorn.workers.sync import SyncWorker


class Worker(SyncWorker):
    """Sends one byte before it reads the request."""

    def handle(self, listener, client, addr):
        client.sendall(b"!")
        super().handle(listener, client, addr)
