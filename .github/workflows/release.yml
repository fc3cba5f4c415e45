name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  test:
    uses: ./.github/workflows/ci.yml
  check:
    uses: ./.github/workflows/release-check.yml
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    # The packages need the C library of this image, or a newer one.
    container: rust:1-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/package
      - name: Check that the tag names this version
        run: test "v$(target/dist/quorate --version | cut -d ' ' -f 2)" = "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/packages/
  publish:
    needs: [test, check, build]
    runs-on: ubuntu-latest
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: packages
      - run: |
          gh release view "$GITHUB_REF_NAME" >/dev/null ||
            gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes --notes "Before upgrading a cluster, read docs/upgrades.md."
          gh release upload "$GITHUB_REF_NAME" --clobber ./*
