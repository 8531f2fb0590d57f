# `make docs` builds the site in build/site. The site loads nothing from other hosts, so it has no web fonts or Mermaid.
site_name: Quorate
site_dir: build/site
use_directory_urls: false
hooks: [scripts/mkdocs_hooks.py]

theme:
  name: material
  font: false
  features: [content.code.copy, navigation.footer, navigation.indexes, navigation.tabs, search.highlight]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default}
    - {media: "(prefers-color-scheme: dark)", scheme: slate}

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

not_in_nav: /decisions/0*.md

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3
      # The same anchors as on GitHub.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [src]
          options:
            filters: ["!^_"]
            inherited_members: true
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_root_heading: true
            show_signature_annotations: true
            show_source: false

nav:
  - Home:
      - index.md
      - getting-started.md
      - compatibility.md
  - Consistency:
      - consistency.md
      - consistency.zh-CN.md
  - Services:
      - ZooKeeper: zookeeper.md
      - ZooKeeper membership: zookeeper-membership.md
      - Kafka: kafka.md
      - Kafka configuration: kafka-configuration.md
      - Kafka settings: kafka-settings.md
      - Sentinel: sentinel.md
      - Service registry: registry.md
      - Consul agent: consul-agent.md
      - Key-value store: kv.md
      - Web console: console.md
  - Libraries:
      - Clusters in tests: testing.md
      - Finding consistency bugs: explore.md
      - Lost responses: lost-responses.md
      - ZooKeeper client: zookeeper-client.md
      - Confirmed Redis writes: sentinel-writes.md
      - Locks and fencing tokens: locks.md
      - Choosing a mechanism: choosing.md
      - Optimistic locking: optimistic.md
      - Outbox and inbox: outbox.md
      - Transactions:
          - Overview: transactions.md
          - transactions/database-log.md
          - transactions/kafka.md
          - transactions/mysql.md
          - transactions/sqlalchemy.md
          - transactions/django.md
          - transactions/fastapi.md
          - transactions/kv.md
          - transactions/zookeeper.md
          - transactions/participants.md
          - transactions/operating.md
          - transactions/recovery.md
          - transactions/limits.md
  - Operations:
      - operations.md
      - capacity.md
      - containers.md
      - security.md
      - formats.md
  - API reference:
      - api/index.md
      - api/testing.md
      - api/fixtures.md
      - api/kv.md
      - api/registry.md
      - api/zookeeper.md
      - api/sentinel.md
      - api/optimistic.md
      - api/outbox.md
      - api/transactions.md
  - Verification:
      - Overview: verification.md
      - verification/simulator.md
      - verification/checkers.md
      - verification/model-checking.md
      - verification/real-processes.md
      - verification/corruption-matrix.md
      - verification/operator-matrix.md
      - verification/planted-bugs.md
      - verification/mutation-testing.md
      - verification/bugs-found.md
  - Benchmarks:
      - Overview: benchmarks.md
      - benchmarks/zookeeper.md
      - benchmarks/kafka.md
      - benchmarks/sentinel.md
      - benchmarks/registry.md
      - benchmarks/kv.md
      - benchmarks/transactions.md
      - benchmarks/growth.md
      - benchmarks/cliffs.md
      - benchmarks/tls.md
      - benchmarks/up.md
      - benchmarks/simulation.md
  - Project:
      - architecture.md
      - glossary.md
      - Decisions: decisions/index.md
      - dependencies.md
      - Contributing: repository/CONTRIBUTING.md
      - Changelog: repository/CHANGELOG.md
