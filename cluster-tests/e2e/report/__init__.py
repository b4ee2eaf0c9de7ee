"""Runs the benchmarks on one build, and writes their tables into the manual."""
