"""Dataflows over streams with a retention."""
