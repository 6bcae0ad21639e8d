"""The rows about logging in over TLS, in terms of what each client does as somebody."""

from __future__ import annotations

import time

# Long enough that a login must have been renewed twice.
WORK_SECONDS = 65.0


class Logins:
    """Needs a `rig.secure.Secure` as `node`, and two methods of the client.

    * `topics_as(at)` lists the topics that a login sees.
    * `works_as(at, topic)` keeps sending for WORK_SECONDS, over one connection as far as the client allows.
    """

    def speaks_tls(self):
        assert "orders" in self.topics_as(self.node.at("PLAIN", self.node.token))

    def logs_in_with_a_service_account(self):
        assert "orders" in self.topics_as(self.node.at("PLAIN", self.node.service_key))

    def logs_in_with_a_provider(self):
        """A client that can ask the provider itself does; the others are given a token."""
        provider, extensions = self.node.provider, {"tenant": self.node.tenant}
        at = self.node.at("OAUTHBEARER", provider.token(), extensions=extensions, token_url=provider.token_url)
        assert "orders" in self.topics_as(at)

    def renews_its_login(self):
        topic = self.node.create_topic()
        self.works_as(self.node.at("PLAIN", self.node.service_key), topic)
        assert self.node.metric("felix_kafka_sessions_expired_total") == 0

    @staticmethod
    def at_work(send) -> None:
        """Calls something twice a second for long enough."""
        end = time.monotonic() + WORK_SECONDS
        while time.monotonic() < end:
            send()
            time.sleep(0.5)
