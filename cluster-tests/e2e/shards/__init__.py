"""Views whose shards exchange rows."""
