"""Serialization libraries read the annotations of data classes at run time."""

from datetime import datetime
from typing import get_type_hints

from quorate_kv import WatchEvent


def test_the_annotations_of_a_watch_event_can_be_resolved() -> None:
    assert get_type_hints(WatchEvent)["expires"] == datetime | None
