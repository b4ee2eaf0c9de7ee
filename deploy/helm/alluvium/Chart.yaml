apiVersion: v2
name: alluvium
description: Event log with SQL queries and materialized views
type: application
version: 0.2.0
appVersion: "0.2.0"
# The oldest Kubernetes version that the manifests are validated against.
kubeVersion: ">=1.30.0-0"
