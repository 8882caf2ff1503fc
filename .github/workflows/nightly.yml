# What `.ci/run` leaves out, the coverage floor, and the simulation and the chaos run at their full sizes.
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
        target: [nightly, coverage, simulate, chaos]
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      image: python:3.15-bookworm # the targets install their servers from Debian
      options: --init --privileged # the tests create network namespaces
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # some tests run earlier releases, which they take from the history
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
      - run: make ${{ matrix.target }}
