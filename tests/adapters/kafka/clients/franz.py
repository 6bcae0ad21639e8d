"""franz-go, with kadm for administration."""

from __future__ import annotations

from adapters.kafka.clients.remote import Remote, home

TITLE = "franz-go"
HOME = home("go")


class Client(Remote):
    PROGRAM = [f"{HOME}/franz"]
    # Only a member of a group can, in `copy`.
    SENDS_OFFSETS = False
