name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      all:
        description: Include the longest runs.
        type: boolean
        default: false

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    # As root on Debian, xtask installs the tools that it needs. The tests create namespaces and
    # start a Docker daemon, which needs the privileges.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged
    steps:
      # The upgrade and API checks build the last release from the history.
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      # It installs Helm and a Kubernetes API server for the tests of the chart.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/cache@v4
        with:
          path: |
            target/cargo-semver-checks-*
            target/released
            target/rocksdb
          key: tools-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml', '.cargo/c++', 'crates/tools/xtask/src/upgrade/release.rs') }}
      - run: cargo xtask test ${{ inputs.all && '--all' || '' }}
