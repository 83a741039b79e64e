name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  all-tests:
    uses: ./.github/workflows/test.yml
    with:
      all: true

  search:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo xtask search --minutes 180

  seeds:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        include:
          # Without a filter, so that no seeded test depends on its name to run.
          - { crate: leveret-node, test: "", seeds: 2000 }
          - { crate: leveret-cluster, test: delivered_despite_faults, seeds: 10000 }
          - { crate: leveret-cluster, test: members_agree, seeds: 100 }
    env:
      LEVERET_SEEDS: ${{ matrix.seeds }}
      LEVERET_SIMULATION_SEEDS: ${{ matrix.seeds }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The tests of these crates link RocksDB; this checks for the tools that build it.
      - run: cargo xtask rocksdb
      # Each run continues where the previous one ended.
      - name: Run new seeds
        shell: bash
        run: |
          first=$((GITHUB_RUN_NUMBER * LEVERET_SEEDS))
          echo "$LEVERET_SEEDS seeds from $first"
          export LEVERET_SEED=$first LEVERET_SIMULATION_FROM=$first
          cargo test --locked --package ${{ matrix.crate }} --lib ${{ matrix.test }} -- --nocapture | tee log
          # Cargo also succeeds if the filter selects no test.
          grep -E '^test result: ok\. [1-9]' log

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo xtask deny --advisories
