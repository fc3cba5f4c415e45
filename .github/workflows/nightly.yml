name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  # All steps together exceed the time limit of one job, so each gets its own.
  list:
    runs-on: ubuntu-latest
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        run: echo "steps=$(.ci/nightly list | cut -d ' ' -f 1 | jq -cnR '[inputs]')" >>"$GITHUB_OUTPUT"
  step:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.steps) }}
    runs-on: ubuntu-latest
    timeout-minutes: 240
    # The checks install Debian's packages, and create network and mount namespaces.
    container:
      image: rust:1-bookworm
      options: --privileged --init
    env:
      STEP: ${{ matrix.step }}
    steps:
      - uses: actions/checkout@v4
        with:
          # The released versions are built from the history.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/tools
      - name: Build the program that the step names
        run: |
          for profile in release dist; do
            if .ci/nightly list | grep -q "^$STEP .*target/$profile/quorate"; then cargo build --profile "$profile"; fi
          done
      - run: .ci/nightly "$STEP"
