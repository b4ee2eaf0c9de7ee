"""Row policies and write privileges, through every protocol.

ALLUVIUM_BIN=path PYTHONPATH=../../proto/python/src python -m unittest row_security.test_protocols
"""
