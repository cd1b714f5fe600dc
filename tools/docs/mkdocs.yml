# The site that tools/docs/build generates from docs/. It loads nothing from other hosts.
site_name: Galoo
docs_dir: ../../docs
site_dir: ../../dist/docs
# Links name files, so the site needs no server that maps a directory to its index.
use_directory_urls: false
hooks: [repository_files.py]

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  custom_dir: theme
  # The default fonts are on Google's servers.
  font: false
  logo: repository/console/src/icon.svg
  favicon: repository/console/src/icon.svg
  features: [content.code.copy, navigation.footer, search.highlight]
  palette:
    - { media: "(prefers-color-scheme: light)", scheme: default, primary: black }
    - { media: "(prefers-color-scheme: dark)", scheme: slate, primary: black }

extra_css: [wide.css]

plugins: [search]

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3
      # The same anchors as on GitHub, so that a link works in both places.
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }

# repository_files.py adds the pages below repository/.
not_in_nav: |
  /repository/
  /contributing/decisions/

nav:
  - Index: README.md
  - Start:
      - start/install.md
      - start/tutorial.md
  - Concepts:
      - concepts/concepts.md
      - concepts/guarantees.md
      - concepts/glossary.md
  - Backends:
      - backends/backend.md
      - backends/data-modelling.md
      - backends/transactions.md
      - backends/retries.md
      - backends/leaderboards.md
      - backends/indexes.md
      - backends/entities.md
      - backends/player-tokens.md
      - backends/game-clients.md
      - backends/aliases.md
      - backends/property-indexes.md
      - backends/bulk-updates.md
      - backends/changes.md
      - SDKs:
          - Overview: backends/sdks.md
          - Python: repository/sdk/python/README.md
          - TypeScript: repository/sdk/typescript/README.md
          - Go: repository/sdk/go/README.md
          - C# and Unity: repository/sdk/csharp/README.md
          - Godot: repository/sdk/godot/README.md
          - C++: repository/sdk/cpp/README.md
      - backends/support-tools.md
      - backends/erasure.md
      - repository/examples/README.md
  - Moving data:
      - moving-data/import.md
      - moving-data/data-quality.md
      - moving-data/export.md
      - moving-data/state.md
      - moving-data/kafka-recipes.md
      - moving-data/pipes.md
      - moving-data/alerts.md
      - moving-data/webhook-templates.md
      - moving-data/migration.md
  - Analytics:
      - analytics/sql.md
      - analytics/rollups.md
      - analytics/large-tables.md
      - analytics/corrections.md
      - analytics/game-metrics.md
      - analytics/analysis.md
      - analytics/dbt.md
      - analytics/prometheus.md
      - analytics/schedules.md
      - analytics/console.md
  - Operating:
      - operating/deployment.md
      - operating/sizing.md
      - operating/cluster.md
      - operating/security.md
      - operating/tls.md
      - operating/encryption.md
      - operating/backup.md
      - operating/recovery.md
      - operating/cold-storage.md
      - operating/upgrades.md
      - operating/monitoring.md
      - operating/troubleshooting.md
      - repository/CHANGELOG.md
      - repository/SECURITY.md
  - Reference:
      - reference/cli.md
      - reference/configuration.md
      - reference/sql.md
      - reference/http.md
      - reference/documents.md
      - reference/grpc.md
      - reference/kafka.md
      - reference/redis.md
      - reference/redis-libraries.md
      - reference/aws.md
      - reference/kinesis.md
      - reference/metrics.md
      - reference/limits.md
      - reference/unsupported.md
      - reference/errors.md
  - benchmarks.md
  - Contributing:
      - repository/CONTRIBUTING.md
      - repository/ARCHITECTURE.md
      - contributing/testing.md
      - contributing/compatibility.md
      - contributing/chaos.md
      - Internals:
          - Overview and decisions: contributing/internals/README.md
          - contributing/internals/consensus.md
          - contributing/internals/cluster.md
          - contributing/internals/storage.md
          - contributing/internals/transactions.md
          - contributing/internals/rollups.md
          - contributing/internals/queries.md
          - contributing/internals/resources.md
          - contributing/internals/recovery.md
          - contributing/internals/backup.md
          - contributing/internals/formats.md
          - contributing/internals/reliability.md
