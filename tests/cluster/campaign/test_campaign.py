"""The fault campaign: all workloads run on one cluster under one schedule of faults, and then each is checked.

FELIX_TEST_SEED chooses the brokers, the clients and the lengths of the faults. `-s` shows each fault as it begins.
"""

import os

import pytest

from cluster.campaign.load import build_checker
from cluster.campaign.schedule import WORKLOADS, Campaign
from rig.cluster import USUAL, Cluster

SEED = int(os.environ.get("FELIX_TEST_SEED", "1"))
HOUR = 3600
# A round has one fault of each kind.
ROUNDS = [
    pytest.param(1, id="1-round", marks=pytest.mark.timeout(HOUR // 2)),
    pytest.param(4, id="4-rounds", marks=[pytest.mark.long, pytest.mark.timeout(HOUR)]),
    pytest.param(50, id="50-rounds", marks=[pytest.mark.long, pytest.mark.timeout(8 * HOUR)]),
]


@pytest.fixture(scope="module")
def checker(tmp_path_factory):
    return build_checker(tmp_path_factory.mktemp("checker"))


@pytest.fixture(scope="module", params=ROUNDS)
def campaign(request, tmp_path_factory, checker):
    """A campaign after its last fault, whose cluster still runs. The checker is built before the network is private."""
    home = tmp_path_factory.mktemp("campaign")
    print(f"FELIX_TEST_SEED={SEED}; logs and data are in {home}", flush=True)
    with Cluster(home, 3, failure_timeout=USUAL, private_network=os.geteuid() == 0) as cluster:
        campaign = Campaign(cluster, SEED)
        campaign.run(request.param)
        yield campaign


def test_every_client_goes_on_after_each_fault_and_no_broker_crashes(campaign):
    campaign.check_step("faults")
    if not campaign.cluster.private_network:
        pytest.skip("the network faults were left out, because they need root")


@pytest.mark.parametrize("workload", WORKLOADS)
def test_all_work_is_finished(campaign, workload):
    campaign.check_step(workload)


def test_acknowledged_records_are_stored_once_and_in_order(campaign):
    campaign["load"].check_stored_records()


def test_every_reader_saw_the_log(campaign):
    campaign["load"].check_readers()


def test_replicas_hold_the_same_bytes(campaign):
    campaign["load"].check_replicas()


def test_caches_and_counters_are_linearizable(campaign, checker):
    campaign["load"].check_linearizability(checker)


def test_writes_that_our_client_repeats_are_linearizable(campaign, checker):
    campaign["retries"].check_linearizability(checker)


def test_publishes_that_our_client_repeats_are_stored_once_and_in_order(campaign):
    campaign["retries"].check_publishes()


def test_each_sale_has_one_job_and_the_stock_keeps_its_bound(campaign):
    campaign["retries"].check_sales()


def test_errors_rejections_and_results_rest_on_a_state_that_existed(campaign):
    campaign["audits"].check()


def test_no_two_hold_a_lock_and_no_token_goes_down(campaign):
    campaign["retries"].check_lock()


def test_the_rate_limiter_counts_each_request_once(campaign):
    campaign["retries"].check_rate_limiter()


def test_no_broker_keeps_a_copier_waiting(campaign):
    assert not [run for outcome, run in campaign["bank"].outcomes() if outcome == "unanswered"]


def test_no_transaction_is_left_open(campaign):
    campaign["bank"].await_markers()


def test_each_transfer_is_stored_once_and_whole(campaign):
    campaign["bank"].check_transfers()


def test_each_balance_follows_from_the_one_before(campaign):
    campaign["bank"].check_balances()


def test_each_debit_is_copied_once_by_a_run_that_committed(campaign):
    campaign["bank"].check_copies()


def test_every_reader_of_the_bank_saw_only_what_is_stored_and_once(campaign):
    campaign["bank"].check_readers()


def test_an_effectively_once_pipeline_loses_repeats_and_reorders_nothing(campaign):
    campaign["pipeline"].check()


def test_kafka_clients_outlive_their_only_bootstrap_broker(campaign):
    campaign["bootstrap"].check_clients()


def test_kafka_groups_keep_their_members_and_offsets_when_their_coordinator_dies(campaign):
    campaign["bootstrap"].check_groups()


def test_deleted_records_stay_deleted_when_their_leader_dies(campaign):
    assert campaign["bootstrap"].starts_after == campaign["bootstrap"].starts
