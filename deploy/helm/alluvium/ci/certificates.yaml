insecure: false
tls: { issuer: { name: authority, kind: ClusterIssuer } }
adminPasswordSecret: alluvium-admin
monitoring: { serviceMonitor: true }
