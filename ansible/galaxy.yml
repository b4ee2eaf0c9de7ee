---
namespace: alluvium
name: cluster
version: 0.2.0
readme: README.md
authors:
  - The Alluvium developers
description: Install and operate an Alluvium cluster on your own machines
license:
  - Apache-2.0
tags: [database, streaming, sql]
repository: https://example.org/alluvium
build_ignore: [.ansible, "*.tar.gz", inventory.example.yml, .ansible-lint, extensions]
