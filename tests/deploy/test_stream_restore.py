"""Restores one stream into a cluster of hosts, which take uploads on their own port."""

import base64
import random


def test_hosts_restore_a_stream_that_is_larger_than_any_buffer(network):
    one, _ = network.cluster("one", "two")
    large = base64.b64encode(random.Random(1).randbytes(15 << 20)).decode()
    lines = [large[at : at + 100_000] for at in range(0, len(large), 100_000)]
    place = network.home / "backup"
    one.run("felixctl stream create large --replication 2")
    one.run("felixctl pub large --timeout 120s", "\n".join(lines))
    one.run(f"felixctl cluster backup {place}")

    one.run(f"felixctl stream restore large --from {place} --as copy")

    assert one.run("felixctl read copy --from earliest --timeout 120s").split() == lines
    assert "uploaded" in one.run("felixctl audit ls --cluster --what uploaded")
