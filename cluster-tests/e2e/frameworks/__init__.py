"""Application frameworks and schema tools, run as real programs against a node."""
