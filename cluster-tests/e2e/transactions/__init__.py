"""Checks of transactions. Run them from the parent directory:

export ALLUVIUM_BIN=path PYTHONPATH=../../proto/python/src
python -m unittest transactions.test_schedules
python -m transactions.bank --help
python -m transactions.pgbench --help
"""

import os

# Nodes are started while gRPC calls run. gRPC's fork handlers can crash the child before its exec.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
