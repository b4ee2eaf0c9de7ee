"""Tables whose rows are divided among nodes, and streams and tables that gain partitions."""
