"""The cache backend for Django."""

import asyncio
import contextlib
import pickle
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import felix
import felix.django
import pytest
from django.core.exceptions import ImproperlyConfigured
from felix.django import FelixCache

from rig.processes import ROOT
from rig.waiting import PATIENCE, until


@pytest.fixture(autouse=True)
def no_connection_of_another_test(monkeypatch):
    monkeypatch.setattr(felix.django, "_connections", {})


def test_the_backend_passes_djangos_own_tests(dev):
    suite = Path(__file__).with_name("programs") / "django_suite.py"
    subprocess.run([sys.executable, suite, dev.cache()], check=True, timeout=3 * PATIENCE)


def test_the_guide_of_django_works_as_printed(dev):
    (command,), (settings, usage) = (
        re.findall(rf"```{language}\n(.*?)```", (ROOT / "docs/guides/django.md").read_text(), re.DOTALL)
        for language in ("sh", "python")
    )
    dev.felixctl(*command.split()[1:])
    program = f"{settings}\nfrom django.conf import settings\nsettings.configure(CACHES=CACHES)\n{usage}"
    assert subprocess.check_output([sys.executable, "-c", program], text=True, timeout=PATIENCE) == "hello 1\n"


def test_one_of_many_threads_adds_a_key_and_no_incr_or_touch_loses_a_count(dev):
    name = dev.cache()

    def count(_):
        cache = FelixCache(name, {})
        added = cache.add("k", 0)
        for _ in range(3):
            cache.incr("k", 3)
            assert cache.touch("k")
            cache.decr("k")
        return added

    with ThreadPoolExecutor(8) as pool:
        assert sum(pool.map(count, range(8))) == 1
    assert FelixCache(name, {}).get("k") == 8 * 3 * 2
    assert len(felix.django._connections) == 1


async def test_the_async_methods_count_exactly(dev):
    cache = FelixCache(dev.cache(), {})
    assert await cache.aset_many({"a": 0, "b": None, "c": 3}) == []
    await asyncio.gather(*(cache.aincr("a", 2) for _ in range(8)), cache.adecr("a"))
    await cache.adelete_many(["c"])
    assert await cache.aget_many("abc") == {"a": 15, "b": None}
    await cache.aclear()
    assert not await cache.ahas_key("a")


def test_incr_keeps_the_expiry_although_the_clocks_differ(dev, monkeypatch):
    name, real_time = dev.cache(), time.time
    cache = FelixCache(name, {"TIMEOUT": timedelta(hours=1)})
    monkeypatch.setattr(time, "time", lambda: real_time() - 3600)
    cache.set("brief", 0)
    cache.set("lasting", 0, None)
    assert [cache.incr(key) for key in ("brief", "brief", "lasting")] == [1, 2, 1]
    with felix.connect() as client:
        brief, lasting = client.cache(name).page()[0]
    assert (round((brief.expires_at_ms / 1000 - real_time()) / 600), lasting.expires_at_ms) == (6, None)


def test_more_keys_than_a_page_holds_are_set_read_and_cleared(dev):
    name, data = dev.cache(), {f"key{number}": bytes(5000) for number in range(1100)}
    cache = FelixCache(name, {})
    cache.set_many(data)
    assert cache.get_many([*data, "missing"]) == data
    with felix.connect() as client:
        assert client.cache(name).page()[1], "the keys fit one page"
        cache.clear()
        assert client.cache(name).page() == ([], None)


@pytest.mark.parametrize("value", [bytes(2**20), lambda: "cannot be pickled"], ids=["too large", "no pickle"])
async def test_no_way_of_setting_keeps_the_older_value_when_it_fails(dev, value):
    cache = FelixCache(dev.cache(), {})
    for set_key in (
        lambda: asyncio.to_thread(cache.set, "k", value),
        lambda: asyncio.to_thread(cache.set_many, {"before": 1, "k": value, "after": 1}),
        lambda: cache.aset("k", value),
        lambda: cache.aset_many({"k": value}),
    ):
        cache.set("k", "older")
        with pytest.raises((felix.FelixError, pickle.PicklingError)):
            await set_key()
        assert cache.get("k") is None


def test_a_value_is_gone_when_a_quota_refuses_its_successor(dev):
    def is_refused():
        with contextlib.suppress(felix.OverloadedError):
            return cache.set("session", "guest")
        return True

    cache = FelixCache(dev.cache(), {"OPTIONS": {"request_timeout": 5}})
    cache.set("session", "admin")
    dev.felixctl("quota", "set", "--of-namespace", dev.cluster.namespace, "--publish-bytes-per-second", 1)
    until(is_refused, "the quota")
    assert cache.get("session") is None


def test_a_count_survives_the_death_of_its_leader(cluster, monkeypatch):
    monkeypatch.setenv("HOME", cluster.environment["HOME"])
    name = cluster.create_cache()
    cache = FelixCache(name, {"OPTIONS": {"request_timeout": PATIENCE}})
    cache.set("k", 41)
    cluster.kill(cluster.assignments(name, "cache")[0]["leader"])
    assert cache.incr("k") == 42


@pytest.mark.parametrize(
    ("location", "options", "words"),
    [
        ("", {}, "LOCATION must be the name"),
        ("redis://localhost:6379", {}, "LOCATION must be the name"),
        ("pages", {"MAX_ENTRIES": 30}, "remove MAX_ENTRIES"),
        ("pages", {"CREDENTIALS": "file"}, "did you mean 'credentials'"),
    ],
)
def test_a_setting_that_would_have_no_effect_is_refused(location, options, words):
    with pytest.raises(ImproperlyConfigured, match=words):
        FelixCache(location, {"OPTIONS": options})
