"""Views over streams with a retention."""
