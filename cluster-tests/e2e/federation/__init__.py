"""Foreign tables, sources and sinks against real servers, which the tests start on loopback.

ALLUVIUM_BIN=path python -m unittest federation.test_files
"""

import os

# The AWS library in pyarrow would otherwise ask the instance metadata service for a region.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
