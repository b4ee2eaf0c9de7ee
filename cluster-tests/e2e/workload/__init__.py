"""A seeded workload that mixes all features on three nodes, with PostgreSQL as its model.

`generator` turns a seed into `steps`, which are plain data, and never looks at a server. `runner`
carries out each step on the `deployment` and on the `model`, and `comparison` compares the two.

To add a feature, add a function to the list at the end of `writes`, `definitions`, `alterations`,
`upstream` or `faults`. The generator uses every function of a list before it repeats one.
"""

import os
import sys
from pathlib import Path

# The nodes are started with fork and exec, so gRPC need not prepare to go on in a child.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
# The client package is used from the checkout, without being installed.
sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "proto/python/src"))
