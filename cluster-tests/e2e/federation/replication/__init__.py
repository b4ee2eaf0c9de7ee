"""Sources that copy a schema of PostgreSQL: tests, and commands for long runs."""
