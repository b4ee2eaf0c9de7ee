"""Dataflows over streams with a retention, and the copies of new nodes."""
