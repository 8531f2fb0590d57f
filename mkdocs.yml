# `make docs` builds the site in build/site. The site loads nothing from other hosts, so it has no web fonts or Mermaid.
site_name: Quorate
site_dir: build/site
use_directory_urls: false
hooks: [scripts/mkdocs_hooks.py]

theme:
  name: material
  font: false
  features: [content.code.copy, navigation.footer, navigation.indexes, navigation.sections, navigation.tabs, search.highlight]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default}
    - {media: "(prefers-color-scheme: dark)", scheme: slate}

extra_css: [stylesheets/site.css]

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3
      # The same anchors as on GitHub.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

plugins:
  - search:
      # Words end at spaces and punctuation. Chinese has no spaces, so each of its characters is a word.
      separator: '[\s\-,;:!?=/()\[\]"\u3000-\u303f\uff00-\uffef]+|\.(?=\s|$)|(?=[\u4e00-\u9fff])'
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
  - Home: index.md
  - Learn:
      - install.md
      - tutorial.md
      - consistency.md
      - Lessons and playgrounds: learn/index.html
      - console.md
      - 中文:
          - install.zh-CN.md
          - tutorial.zh-CN.md
          - consistency.zh-CN.md
          - 课程与演练场: learn/index.zh-CN.html
          - search/first-search.zh-CN.md
          - fix/optimistic.zh-CN.md
          - fix/outbox.zh-CN.md
  - Find bugs:
      - search/first-search.md
      - search/projects.md
      - search/requests.md
      - search/findings.md
      - search/ci.md
      - search/scenario.md
      - search/method.md
      - search/limits.md
      - search/public-projects.md
  - Test:
      - testing/python.md
      - testing/run.md
      - testing/databases.md
      - testing/compose.md
      - testing/faults.md
  - Fix:
      - fix/choosing.md
      - fix/recipes.md
      - fix/optimistic.md
      - fix/outbox.md
      - fix/consumer.md
      - fix/outbox-contract.md
      - fix/locks.md
      - fix/redis-writes.md
      - fix/libraries.md
      - Two-phase commit:
          - fix/transactions.md
          - fix/transactions-frameworks.md
          - fix/transactions-participants.md
          - fix/transactions-recovery.md
  - Servers:
      - servers/compatibility.md
      - servers/kafka.md
      - servers/zookeeper.md
      - servers/sentinel.md
      - servers/consul.md
      - servers/eureka.md
      - servers/kv.md
      - servers/containers.md
      - servers/security.md
      - servers/operations.md
      - servers/runbook.md
  - Reference:
      - reference/command-line.md
      - reference/commands.md
      - reference/settings.md
      - reference/metrics.md
      - reference/scenario.md
      - reference/tolerances.md
      - reference/reports.md
      - Python API:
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
      - reference/results.md
      - reference/benchmarks.md
      - reference/glossary.md
      - Changelog: repository/CHANGELOG.md
  - Internals:
      - internals/architecture.md
      - internals/consensus.md
      - internals/storage.md
      - internals/services.md
      - internals/libraries.md
      - internals/search.md
      - internals/verification.md
      - Contributing: repository/CONTRIBUTING.md
      - internals/extending.md
      - internals/development.md
