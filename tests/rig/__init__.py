"""The servers, faults and ways to wait that all Python tests share. tests/README.md lists the modules."""
