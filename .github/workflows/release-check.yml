name: Release check
on:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:
  workflow_call:
permissions:
  contents: read
jobs:
  check:
    runs-on: ubuntu-latest
    timeout-minutes: 360
    # The checks install Debian's packages, and create network and mount namespaces.
    container:
      image: rust:1-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # The released versions are built from the history.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # Debian 12 has no package for it.
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: Swatinem/rust-cache@v2
        with:
          cache-directories: ~/.cache/quorate
          cache-on-failure: true
      # A second attempt continues with the steps that have not passed.
      - uses: actions/cache/restore@v4
        with:
          path: target/release-check/results.json
          key: release-check-${{ github.sha }}-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: release-check-${{ github.sha }}-
      - run: .ci/release-check
        timeout-minutes: 345
      - uses: actions/cache/save@v4
        if: always()
        with:
          path: target/release-check/results.json
          key: release-check-${{ github.sha }}-${{ github.run_id }}-${{ github.run_attempt }}
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: release-check-${{ github.run_attempt }}
          path: target/release-check/
