"""Runs jobs that use Django's ORM, in threads and with asyncio. Each job leaves its connection broken."""

import asyncio
import sys

import felix
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection

stream, database = sys.argv[1:]
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": database}})
answers = []


def query(job: felix.GroupRecord) -> None:
    with connection.cursor() as cursor:
        answers.append(cursor.execute("SELECT 1").fetchone())
    # Django does not notice this, just as when a server drops the connection.
    connection.connection.close()


async def main() -> None:
    async with await felix.connect_async() as client:
        await client.group(stream, "asyncio").worker(sync_to_async(query)).run_until_empty(skip_delays=True)


with felix.connect() as client:
    client.group(stream, "threads").worker(query).run_until_empty(skip_delays=True)
asyncio.run(main())
assert answers == [(1,)] * 6, answers
