"""Loads the rig into pytest."""

import pytest

pytest.register_assert_rewrite("rig", "adapters", "ci", "clients", "cluster", "compat", "deploy")
pytest_plugins = ["rig.fixtures", "rig.hosts", "rig.idle", "rig.timing"]
