"""Sequences, constraints, and the statements of migrations."""
