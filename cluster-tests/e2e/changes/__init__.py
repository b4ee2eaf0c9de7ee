"""Change logs, subscriptions that resume, and queries at an earlier time."""
