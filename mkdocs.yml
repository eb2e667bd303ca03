# The manual as a site. `make docs` copies the pages to build/pages, and has Zensical build them into build/site.
site_name: twistedkv
docs_dir: build/pages
site_dir: build/site
use_directory_urls: false
theme:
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
      - Tutorial: docs/tutorial.md
      - Concepts: docs/concepts.md
      - Installation: docs/install.md
  - Using it:
      - Command line: docs/cli.md
      - Console: docs/console.md
      - Python client: docs/client.md
      - Python recipes: docs/recipes.md
      - HTTP API: docs/http.md
      - Service discovery: docs/services.md
      - Files and variables: docs/settings.md
      - SQL: docs/sql.md
      - Testing: docs/testing.md
  - Operating it:
      - Clusters and certificates: docs/certificates.md
      - Users and audit trail: docs/security.md
      - Backup and restore: docs/backup.md
      - Encryption: docs/encryption.md
      - Monitoring: docs/monitoring.md
      - Quotas: docs/quotas.md
      - Replicas: docs/replicas.md
      - Database servers: docs/database-servers.md
      - PostgreSQL: docs/postgresql.md
      - MySQL and MariaDB: docs/mysql.md
      - Helm chart: docs/helm.md
      - Upgrading: docs/upgrading.md
      - Troubleshooting: docs/troubleshooting.md
  - Instead of etcd:
      - Replacing etcd: docs/from-etcd.md
      - Differences: docs/differences.md
      - Kubernetes: docs/kubernetes.md
  - Extending it:
      - Embedding: docs/embedding.md
      - Storage plugins: docs/plugins.md
  - Reference:
      - Commands: docs/reference/commands.md
      - Server options: docs/configuration.md
      - Python: docs/reference/python.md
      - HTTP: docs/reference/http.md
      - Alerts and metrics: docs/reference/monitoring.md
      - Limits: docs/limits.md
      - Performance: docs/performance.md
  - The project:
      - Changelog: CHANGELOG.md
      - Contributing: CONTRIBUTING.md
      - Architecture: ARCHITECTURE.md
      - Design: DESIGN.md
      - Security model: SECURITY.md
