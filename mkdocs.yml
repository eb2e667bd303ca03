# The manual as a site. `make docs` copies the pages to build/pages, and has Zensical build them into build/site.
site_name: twistedkv
docs_dir: build/pages
site_dir: build/site
use_directory_urls: false
theme:
  logo: docs/images/site.svg
  favicon: docs/images/site.svg
  font: false  # the default fonts come from another site
  features: [content.code.copy, navigation.footer, navigation.sections, navigation.top, search.highlight]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default}
    - {media: "(prefers-color-scheme: dark)", scheme: slate}
extra_css: [docs/images/site.css]
extra_javascript: [docs/images/site.js]
markdown_extensions:  # only what GitHub has, too
  - tables
  - toc: {permalink: true, toc_depth: 3, slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}}
  - pymdownx.highlight
  - pymdownx.magiclink
  - pymdownx.superfences
nav:
  - Getting started:
      - Overview: README.md
      - Installation: docs/install.md
      - Tutorial: docs/tutorial.md
      - Concepts: docs/concepts.md
      - Contents: docs/contents.md
  - Guides:
      - Command line: docs/cli.md
      - Web console: docs/console.md
      - HTTP API: docs/http.md
      - Python client: docs/client.md
      - Python recipes: docs/recipes.md
      - etcd's clients: docs/etcd-clients.md
      - Service discovery: docs/services.md
      - Deploy configuration from git: docs/deploy.md
      - Templates and environment variables: docs/settings.md
      - SQL: docs/sql.md
      - Testing: docs/testing.md
      - Examples: examples/README.md
  - Operations:
      - Production setup: docs/production.md
      - Running a server: docs/running.md
      - Clustering and high availability: docs/cluster.md
      - Certificates: docs/certificates.md
      - Authentication and encryption: docs/security.md
      - Quotas: docs/quotas.md
      - Backup and restore: docs/backup.md
      - Monitoring: docs/monitoring.md
      - Maintenance: docs/maintenance.md
      - PostgreSQL and MySQL: docs/databases.md
      - Helm chart: docs/helm.md
      - Kubernetes datastore: docs/kubernetes.md
      - Migrating from etcd: docs/from-etcd.md
      - Migrating from Consul: docs/from-consul.md
      - Upgrading: docs/upgrading.md
      - Troubleshooting: docs/troubleshooting.md
  - Reference:
      - Commands: docs/reference/commands.md
      - Server options: docs/configuration.md
      - Python API: docs/reference/python.md
      - Locks in threads and tasks: docs/reference/locks.md
      - Typed settings: docs/reference/typed-settings.md
      - HTTP endpoints: docs/reference/http.md
      - Service discovery in detail: docs/reference/discovery.md
      - Consul's API: docs/reference/consul.md
      - Certificates in detail: docs/reference/certificates.md
      - Read replicas: docs/reference/replicas.md
      - Backups: docs/reference/backup.md
      - Databases: docs/reference/databases.md
      - Failure handling: docs/reference/failures.md
      - Alerts and metrics: docs/reference/monitoring.md
      - Limits: docs/limits.md
      - Performance: docs/performance.md
      - Differences from etcd: docs/differences.md
      - Stability and testing: docs/stability.md
      - Embedding: docs/embedding.md
      - Storage plugins: docs/plugins.md
      - Changelog: CHANGELOG.md
      - Development:
          - Contributing: CONTRIBUTING.md
          - Architecture: ARCHITECTURE.md
          - Design decisions: DESIGN.md
          - Benchmarks: bench/README.md
          - Security model: SECURITY.md
