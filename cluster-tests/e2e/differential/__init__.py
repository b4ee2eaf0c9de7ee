"""Compares the results of random statements with those of a real PostgreSQL.

Reading order: `tree` (the form of a statement), `data` (the rows), `grammar`, `expressions` and
`queries` (the generator), `servers` and `session` (running a statement), `results` and `verdict`
(judging it), `shrink`, `report` and `__main__`. docs/TESTING.md lists what is left out, and why.
"""
