# Builds the files of a release and attaches them to the run. It publishes nothing.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  packages:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { architecture: x86_64, runner: ubuntu-24.04 }
          - { architecture: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    # The binary must not need a newer glibc than that of the image's base, Debian 12.
    container:
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # Without this, git refuses to name the commit for `leveret --version`.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Build
        env:
          TAG: ${{ github.ref_type == 'tag' && github.ref_name || '' }}
        run: cargo xtask release ${TAG:+--tag "$TAG"}
      - name: Pass a message through the tarball's broker
        run: |
          apt-get update
          apt-get install -y --no-install-recommends amqp-tools
          tar -C /usr/local --strip-components=1 -xzf target/xtask/release/*-"$(uname -m)".tar.gz
          rabbitmq-server -detached
          rabbitmqctl await_startup
          amqp-declare-queue -d -q smoke
          amqp-publish -p -r smoke -b hello
          test "$(amqp-get -q smoke)" = hello
          rabbitmqctl shutdown
      - uses: actions/upload-artifact@v4
        with:
          name: leveret-linux-${{ matrix.architecture }}
          path: target/xtask/release
          if-no-files-found: error

  manual:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo install --locked mdbook --version '^0.5'
      - run: cargo xtask book
      - uses: actions/upload-artifact@v4
        with:
          name: leveret-manual
          path: target/xtask/book
          if-no-files-found: error
