# Runs the tests for every change, and publishes the release files for a tag such as v0.3.0. The published install script
# downloads from that release, or from the repository variable SHOAL_DOWNLOAD_URL.
# All suites of tests/release.sh run every night, and a tag publishes only after those of its gate.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
    inputs:
      suites:
        description: Suites of tests/release.sh, separated by spaces
        default: all

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The tests compare Shoal with Debian 12's dockerd, and their daemons need namespaces, cgroups, kernel modules and a
    # /tmp that is not an overlay.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns host --volume /tmp --volume /lib/modules:/lib/modules:ro
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - run: git config --global --add safe.directory "$PWD"
      - run: tests/run.sh

  # In the repository's settings, the source of Pages must be GitHub Actions.
  manual:
    if: github.event_name == 'push' && github.ref == 'refs/heads/main'
    needs: test
    runs-on: ubuntu-24.04
    concurrency: pages
    permissions:
      contents: read
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: tests/scripts/install-tools.sh
      - run: deploy/manual/build.py
      - uses: actions/upload-pages-artifact@v4
        with:
          path: target/manual
      - id: deploy
        uses: actions/deploy-pages@v4

  macos:
    runs-on: macos-15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: CARGO_PROFILE_RELEASE_STRIP=symbols cargo build --release --locked --package shoal
      - run: cp target/release/shoal shoal-macos-arm64 && ./shoal-macos-arm64 --version
      - uses: actions/upload-artifact@v5
        with:
          name: macos
          path: shoal-macos-arm64

  select:
    if: github.ref_type == 'tag' || github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    outputs:
      suites: ${{ steps.list.outputs.suites }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        # Naming the shell turns on pipefail.
        shell: bash
        run: |
          read -ra names <<<"$SUITES"
          suites=$(tests/release.sh --list "${names[@]}" | jq -Rnc '[inputs]')
          echo "suites=$suites" >>"$GITHUB_OUTPUT"
        env:
          SUITES: ${{ github.event_name == 'push' && 'gate' || inputs.suites || 'all' }}

  linux:
    needs: select
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --target aarch64-unknown-linux-gnu
      - run: sudo apt-get update && sudo apt-get install --yes rpm
      - uses: mamba-org/setup-micromamba@v2
      - run: tests/scripts/install-tools.sh
      - run: deploy/package.sh
        env:
          SHOAL_DOWNLOAD_URL: ${{ vars.SHOAL_DOWNLOAD_URL || format('{0}/{1}/releases/download/{2}', github.server_url, github.repository, github.ref_name) }}
      - run: sudo tests/release-files.sh
      - uses: actions/upload-artifact@v5
        with:
          name: linux
          path: target/dist

  suite:
    needs: [select, linux]
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.select.outputs.suites) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns host --shm-size 1g --volume /tmp --volume /lib/modules:/lib/modules:ro
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # Earlier releases are built from the history.
          fetch-depth: 0
      - if: matrix.suite == 'tools'
        uses: actions/checkout@v5
        with:
          persist-credentials: false
          repository: containrrr/shepherd
          ref: ee48ca158f842f3826931841c48bad322c7524ea # v1.8.1
          path: target/shepherd
      - uses: actions/download-artifact@v6
        with:
          name: linux
          path: target/dist
      # Artifacts do not keep file modes.
      - run: chmod +x target/dist/install-shoal.sh
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - run: git config --global --add safe.directory "$PWD"
      - run: tests/release.sh --release target/dist "$SUITE"
        env:
          SUITE: ${{ matrix.suite }}
          SHOAL_SHEPHERD: target/shepherd/shepherd
      - if: failure() && matrix.suite == 'fuzz'
        uses: actions/upload-artifact@v5
        with:
          name: fuzz-findings
          path: tests/fuzz/artifacts
      - if: failure() && matrix.suite == 'team'
        uses: actions/upload-artifact@v5
        with:
          name: team-logs
          path: target/team-logs

  publish:
    # A run that is started by hand chooses its own suites, so it must not publish.
    if: github.event_name == 'push' && github.ref_type == 'tag'
    needs: [test, macos, linux, suite]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v6
        with:
          merge-multiple: true
      - run: sha256sum shoal-macos-arm64 >>SHA256SUMS && sha256sum --check --strict SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --generate-notes ./*
        env:
          GH_TOKEN: ${{ github.token }}
