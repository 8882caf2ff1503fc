# The documentation as a site: `make docs`. Pages have their paths in this repository; docs/pages.py says how.
# Material for MkDocs is maintained until May 2027. Its successor, Zensical, reads this file, too.
site_name: politics
site_description: Leader election and cluster coordination for Python daemons
use_directory_urls: false  # so that you can also read it from the disk
strict: true
hooks: [docs/pages.py]

nav:
  - Start: README.md
  - Tutorial: docs/quickstart.md
  - Run work once:
      - Do I need something else?: docs/comparison.md
      - One daemon works: docs/token-worker.md
      - Schedules: docs/schedules.md
      - Many jobs: docs/scheduler.md
      - Cron: docs/cron.md
      - Locks: docs/locks.md
      - Leading in a program of your own: docs/asyncio.md
      - Celery, Django, RQ, Huey: docs/recipes.md
  - Let all work:
      - Which one do I need?: docs/distributing-work.md
      - Buckets: docs/buckets.md
      - Feeds: docs/feeds.md
      - Shared objects: docs/shared-objects.md
      - Shards: docs/shards.md
      - Jobs: docs/jobs.md
      - Tasks: docs/tasks.md
      - RabbitMQ: docs/rabbitmq.md
      - Services by name: docs/registry.md
      - Borrowing: docs/borrowing.md
      - Networks without multicast: docs/no-multicast.md
      - mDNS and DNS-SD: docs/mdns.md
      - Remote objects: docs/remote-objects.md
      - Tuples: docs/tuples.md
      - Rings: docs/rings.md
  - Run it:
      - Stores: docs/stores.md
      - Deployment: docs/deployment.md
      - Peer discovery: docs/peers.md
      - When something is wrong: docs/troubleshooting.md
      - Monitoring: docs/monitoring.md
      - The live page: docs/dashboard.md
      - Upgrades: docs/upgrades.md
      - Costs: docs/performance.md
      - Platforms: docs/platforms.md
      - Security: docs/security.md
      - Testing: docs/testing.md
      - Examples: examples/README.md
  - Reference:
      - The command line: docs/cli.md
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
      - docs/reference/discovery.beacon.md
      - docs/reference/discovery.errors.md
  - Explanation:
      - What a lease promises: docs/leases.md
      - Why there are never two leaders: docs/proof.md
      - How we try to break the promise: docs/safety.md
      - How we attack what others reach: tests/security/README.md
      - The design: docs/design.md
      - Coming from Ruby: docs/coming-from-ruby.md
      - Changes: CHANGELOG.md
      - Contributing: CONTRIBUTING.md
      - Reporting a vulnerability: SECURITY.md

validation:
  nav: {omitted_files: warn, not_found: warn, absolute_links: warn}
  links: {not_found: warn, anchors: warn, absolute_links: warn, unrecognized_links: warn}

theme:
  name: material
  font: false  # those of the reader's machine: the site loads nothing from elsewhere
  icon: {logo: material/vote}
  features:
    - navigation.tabs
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
      toggle: {icon: material/brightness-4, name: Use the colours of the system}

extra_css: [wide.css]

extra:
  polyfills: [iframe-worker.js]  # the search, where the site is read from the disk

markdown_extensions:
  - tables
  - sane_lists
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}  # the anchors of other viewers
  - pymdownx.highlight
  - pymdownx.superfences

plugins:
  - search
  - offline
  - autorefs: {resolve_closest: true}
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            preload_modules: [election, discovery, politics]
            extensions: [unpack_typeddict]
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
