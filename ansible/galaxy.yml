---
namespace: alluvium
name: cluster
version: 0.1.0
readme: README.md
authors:
  - The Alluvium developers
description: Alluvium nodes on machines of your own, from the first node to the last
license:
  - Apache-2.0
tags: [database, streaming, sql]
repository: https://example.org/alluvium
build_ignore: [.ansible, "*.tar.gz", inventory.example.yml, .ansible-lint, extensions]
