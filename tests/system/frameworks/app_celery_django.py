"""A Celery app whose tasks use Django's cache. Tasks and results are files in the folder that TASKS names."""

import os
from pathlib import Path

from celery import Celery
from celery.signals import worker_process_init
from django.conf import settings
from django.core.cache import cache

settings.configure(CACHES={"default": {"BACKEND": "crdtcache.contrib.django.CrdtCache"}})
folder = Path(os.environ["TASKS"])
app = Celery("tests", broker="filesystem://")
app.conf.broker_transport_options = {
    "data_folder_in": str(folder),
    "data_folder_out": str(folder),
    "control_folder": str(folder / "control"),
}


@worker_process_init.connect
def note_child(**_: object) -> None:
    (folder / "children" / str(os.getpid())).touch()


@app.task
def render(item: int) -> None:
    cache.set(f"report:{item}", "x" * 1_000_000)
