# Built by `make docs`. Page paths are relative to the repository root; see docs/tools/pages.py.
# Material for MkDocs is maintained until May 2027. Its successor, Zensical, reads this file, too.
site_name: politics
site_description: Leader election and service discovery for Python
use_directory_urls: false  # so the site also works from file://
strict: true
hooks: [docs/tools/pages.py]

nav:
  # The first section is the path from installation to production. Keep it short.
  - Start here:
      - Introduction: README.md
      - Installation: docs/installation.md
      - Quickstart: docs/quickstart.md
      - Schedule the shop's jobs: docs/tutorial-jobs.md
      - Add a service: docs/tutorial-service.md
      - Test the shop: docs/tutorial-tests.md
      - Deploy the shop: docs/tutorial-deploy.md
  - Guides:
      - Concepts: docs/concepts.md
      - Leader election:
          - TokenWorker: docs/token-worker.md
          - Scheduler: docs/scheduler.md
          - Web applications: docs/web-applications.md
          - Schedules: docs/schedules.md
          - Failures: docs/failures.md
          - Cron jobs: docs/cron.md
          - Locks: docs/locks.md
          - Leases and failover: docs/leases.md
          - Fencing and idempotency: docs/fencing.md
          - asyncio: docs/asyncio.md
          - Celery, APScheduler and others: docs/recipes.md
          - Testing: docs/testing.md
      - Service discovery:
          - Service registry: docs/registry.md
          - Peers and networks: docs/peers.md
          - HTTP clients: docs/http.md
          - Borrowing: docs/borrowing.md
      - Production:
          - Stores: docs/stores.md
          - Deployment: docs/deployment.md
          - Monitoring: docs/monitoring.md
  - Operations:
      - First-day problems: docs/first-day.md
      - Operating a store: docs/store-operations.md
      - Kubernetes: docs/kubernetes.md
      - Run history: docs/history.md
      - On call: docs/on-call.md
      - Security: docs/security.md
      - Upgrades: docs/upgrades.md
      - Platforms: docs/platforms.md
      - Performance: docs/performance.md
  - Advanced:
      - Shards and buckets: docs/distributing-work.md
      - Feeds: docs/feeds.md
      - Job queue and tasks: docs/jobs.md
      - RabbitMQ: docs/rabbitmq.md
      - Remote and shared objects: docs/remote-objects.md
      - Tuple spaces and rings: docs/tuples.md
  - Reference:
      - Command line: docs/cli.md
      - Worker reference: docs/worker-reference.md
      - Schedules reference: docs/schedules-reference.md
      - Failures reference: docs/failures-reference.md
      - Locks reference: docs/locks-reference.md
      - Leases reference: docs/leases-reference.md
      - asyncio reference: docs/asyncio-reference.md
      - Registry reference: docs/registry-reference.md
      - Store reference: docs/store-reference.md
      - Monitoring reference: docs/monitoring-reference.md
      - Network reference: docs/network-reference.md
      - Operations reference: docs/operations-reference.md
      - Python API:
          - docs/reference/politics.md
          - docs/reference/politics.leading.md
          - docs/reference/politics.sharing.feeds.md
          - docs/reference/politics.jobs.md
          - docs/reference/politics.integrations.md
          - docs/reference/politics.testing.md
          - docs/reference/election.md
          - docs/reference/election.testing.md
          - docs/reference/discovery.md
          - docs/reference/discovery.tuples.md
          - docs/reference/discovery.remote.md
          - docs/reference/discovery.rings.md
          - docs/reference/discovery.registry.md
          - docs/reference/discovery.http.md
          - docs/reference/discovery.beacon.md
          - docs/reference/discovery.errors.md
      - Examples: examples/README.md
  - Internals:
      - Design: docs/design.md
      - Proof: docs/proof.md
      - Quorum proof: docs/proof-quorum.md
      - Safety testing: docs/safety.md
      - Security testing: tests/security/README.md
      - Contributing: CONTRIBUTING.md
  - Project:
      - Comparison: docs/comparison.md
      - Changelog: CHANGELOG.md
      - Security policy: SECURITY.md
      - Coming from Ruby: docs/coming-from-ruby.md

validation:
  nav: {omitted_files: warn, not_found: warn, absolute_links: warn}
  links: {not_found: warn, anchors: warn, absolute_links: warn, unrecognized_links: warn}

theme:
  name: material
  font: false  # system fonts: the site makes no external requests
  icon: {logo: material/vote}
  features:
    - navigation.tabs
    - navigation.sections
    - navigation.footer
    - navigation.top
    - toc.follow
    - search.highlight
    - search.suggest
    - content.code.copy
  palette:
    - media: "(prefers-color-scheme)"
      toggle: {icon: material/brightness-auto, name: Switch to light colours}
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: indigo
      toggle: {icon: material/brightness-7, name: Switch to dark colours}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: indigo
      toggle: {icon: material/brightness-4, name: Use the system colours}

extra_css: [tools/wide.css]

extra:
  polyfills: [tools/iframe-worker.js]  # makes search work from file://

markdown_extensions:
  - tables
  - sane_lists
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}  # same anchors as GitHub
  - pymdownx.highlight
  - pymdownx.superfences

plugins:
  - search
  - offline
  - redirects:
      redirect_maps:  # pages of earlier releases, relative to docs/
        dashboard.md: monitoring.md#dashboard
        mdns.md: peers.md#mdns-and-dns-sd
        no-multicast.md: peers.md#networks-without-multicast
        preferred-leader.md: token-worker.md#preferring-a-leader
        providers.md: registry.md
        troubleshooting.md: on-call.md
  - autorefs: {resolve_closest: true}
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            preload_modules: [election, discovery, politics]
            extensions: [unpack_typeddict, docs/tools/api.py]
            filters: public
            inherited_members: true
            members_order: [__all__, source]
            summary: {attributes: true, functions: true, classes: true}
            show_source: false
            show_bases: false
            show_labels: false
            merge_init_into_class: true
            separate_signature: true
            show_signature_annotations: true
            signature_crossrefs: true
            line_length: 76
            docstring_section_style: list
            docstring_options: {warn_unknown_params: false, warn_missing_types: false, returns_multiple_items: false}
