"""SQL that needs a real node: functions, concurrent MERGE, long inserts and wire types."""
