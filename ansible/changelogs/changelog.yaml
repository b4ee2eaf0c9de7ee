---
ancestor: null
releases:
  0.1.0:
    release_date: "2026-11-22"
    changes:
      release_summary: >-
        Install, restart, upgrade, scale out, decommission and uninstall nodes; certificates, backups.
  0.2.0:
    release_date: "2027-01-04"
    changes:
      release_summary: >-
        The version follows that of Alluvium. The roles and their variables are unchanged.
