# The slow stages of `.ci/run`, one job each.
name: Nightly

on:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  stage:
    name: make ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        target:
          - test-all
          - coverage
          - docs
          - minimum
          - pythons
          - conda
          - windows
          - mysql
          - kubernetes
          - simulate
          - chaos
          - bench-tiny
          - release
    runs-on: ubuntu-latest
    timeout-minutes: 60
    container:
      image: python:3.11-bookworm # the targets install their servers from Debian
      options: --init --privileged # the tests create network namespaces
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # some tests run earlier releases, which they take from the history
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
      - run: make ${{ matrix.target }}
