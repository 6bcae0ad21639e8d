"""Checks the references in the tables of settings."""

from rig.processes import ROOT


def assert_test_exists(test: str) -> None:
    """`test` is FILE or FILE::NAME, below the folder of the tests."""
    file, _, name = test.partition("::")
    assert f"{name}(" in (ROOT / "tests" / file).read_text(), test
