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

not_in_nav: /internals/decisions/0*.md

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
      - tutorial.md
      - reference/compatibility.md
  - Consistency:
      - consistency.md
      - consistency.zh-CN.md
  - Services:
      - ZooKeeper: reference/zookeeper.md
      - ZooKeeper membership: guides/zookeeper-membership.md
      - Kafka: reference/kafka.md
      - Kafka configuration: reference/kafka-configuration.md
      - Kafka settings: reference/kafka-settings.md
      - Sentinel: reference/sentinel.md
      - Service registry: reference/registry.md
      - Consul agent: reference/consul-agent.md
      - Key-value store: reference/kv.md
      - Web console: guides/console.md
  - Libraries:
      - Clusters in tests: testing/index.md
      - testing/python.md
      - testing/faults.md
      - testing/recipes.md
      - Finding consistency bugs: testing/explore.md
      - Lost responses: testing/lost-responses.md
      - ZooKeeper client: reference/zookeeper-client.md
      - Confirmed Redis writes: guides/sentinel-writes.md
      - Locks and fencing tokens: guides/locks.md
      - Choosing a mechanism: guides/choosing.md
      - Optimistic locking: guides/optimistic.md
      - Outbox and inbox: guides/outbox.md
      - Transactions:
          - Overview: guides/transactions/index.md
          - guides/transactions/database-log.md
          - guides/transactions/kafka.md
          - guides/transactions/mysql.md
          - guides/transactions/sqlalchemy.md
          - guides/transactions/django.md
          - guides/transactions/fastapi.md
          - guides/transactions/kv.md
          - guides/transactions/zookeeper.md
          - guides/transactions/participants.md
          - guides/transactions/operating.md
          - guides/transactions/recovery.md
          - guides/transactions/limits.md
  - Operations:
      - guides/operations.md
      - guides/command-line.md
      - runbook.md
      - guides/capacity.md
      - guides/containers.md
      - guides/security.md
      - internals/formats.md
  - API reference:
      - reference/api/index.md
      - reference/api/testing.md
      - reference/api/fixtures.md
      - reference/api/kv.md
      - reference/api/registry.md
      - reference/api/zookeeper.md
      - reference/api/sentinel.md
      - reference/api/optimistic.md
      - reference/api/outbox.md
      - reference/api/transactions.md
  - Verification:
      - Overview: internals/verification.md
      - internals/verification/simulator.md
      - internals/verification/checkers.md
      - internals/verification/model-checking.md
      - internals/verification/real-processes.md
      - internals/verification/corruption-matrix.md
      - internals/verification/operator-matrix.md
      - internals/verification/planted-bugs.md
      - internals/verification/mutation-testing.md
      - internals/verification/bugs-found.md
  - Benchmarks:
      - Overview: internals/benchmarks.md
      - internals/benchmarks/zookeeper.md
      - internals/benchmarks/kafka.md
      - internals/benchmarks/sentinel.md
      - internals/benchmarks/registry.md
      - internals/benchmarks/kv.md
      - internals/benchmarks/transactions.md
      - internals/benchmarks/growth.md
      - internals/benchmarks/cliffs.md
      - internals/benchmarks/tls.md
      - internals/benchmarks/up.md
      - internals/benchmarks/simulation.md
  - Project:
      - internals/architecture.md
      - reference/glossary.md
      - Decisions: internals/decisions/index.md
      - internals/dependencies.md
      - Contributing: repository/CONTRIBUTING.md
      - Changelog: repository/CHANGELOG.md
