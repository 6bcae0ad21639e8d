"""Several clients of one identity provider."""

import pytest

from rig import provider
from rig.api import Refused, send

pytestmark = pytest.mark.quick


@pytest.fixture
def idp():
    with provider.start() as running:
        yield running


def test_adding_an_audience_takes_nothing_away(single, idp):
    def add(*options):
        status = single.attempt("idp", "add", idp.issuer, *options).returncode
        [found] = [one for one in single.json("idp", "ls")["items"] if one["issuer"] == idp.issuer]
        return (status, found["audiences"], found["claim_mappings"]["groups_claim"], bool(found["jwks_url"]))

    first = ("--audience", "felixctl", "--groups-claim", "roles", "--jwks-url", f"{idp.issuer}/keys")
    assert add(*first) == (0, ["felixctl"], "roles", True)
    assert add("--audience", "gateway") == add(*first) == (0, ["felixctl", "gateway"], "roles", True)
    assert add("--audience", "other", "--groups-claim", "teams") == (7, ["felixctl", "gateway"], "roles", True)
    assert add("--audience", "other", "--replace") == (0, ["other"], "groups", False)


@pytest.mark.parametrize("console", [{"aud": "console"}, {"azp": "console"}], ids=["id-token", "access-token"])
def test_a_token_without_groups_ends_only_the_sessions_of_its_own_client(single, idp, console):
    tenant = f"{single.controlplane_url}/v1/tenants/{single.tenant}"
    single.run("idp", "add", idp.issuer, "--audience", provider.AUDIENCE, "--audience", "console")
    single.run("rbac", "grouping", "add", f"group:{idp.issuer}#writers", "role:tenant-admin")

    def sign_in(**claims):
        return send("POST", f"{tenant}/token/exchange", {}, {"Authorization": f"Bearer {idp.token(**claims)}"})

    def refresh(session):
        return send("POST", f"{tenant}/token/refresh", {"refresh_token": session["refresh_token"]}, {})

    session = sign_in()
    with pytest.raises(Refused, match=": 403 "):
        sign_in(groups=[], **console)
    session = refresh(session)
    with pytest.raises(Refused, match=": 403 "):
        sign_in(groups=[])
    with pytest.raises(Refused, match="sign_in_again"):
        refresh(session)
