"""The implementation of tests/hosts/software."""
