"""Views whose rows depend on a time."""
