"""Upgrades from the last release. `ALLUVIUM_OLD_BIN` names its binary."""
