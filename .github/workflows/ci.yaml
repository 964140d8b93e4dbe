name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        # A change gets the gate, a release the full suite, and the nightly run also the soak tests and the fuzzers.
        command: >-
          ${{ fromJSON(
            (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch')
              && '["test --all", "soak 30 --mode arp", "soak 30 --mode bgp", "fuzz"]'
            || startsWith(github.ref, 'refs/tags/v') && '["test --all"]'
            || '["test"]') }}
    # Pinned: the AppArmor profiles of Ubuntu 26.04 are reported to keep bgpd out of the testbed's temporary directory.
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.command == 'test' && 90 || 180 }}
    # The testbed needs Debian's packages, network namespaces and cgroups. Its
    # containerd cannot keep snapshots on the container's own overlay file system.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --cgroupns=host
      volumes: [/tmp]
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade scenarios build the latest release.
          fetch-depth: 0
      - uses: actions/setup-go@v5
        with:
          go-version: "1.26"
          cache-dependency-path: gobgp-testbed/programs/*.sum
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: rustup component add rustfmt clippy
      - run: gobgp-testbed/run ${{ matrix.command }}

  release:
    if: github.event_name == 'push' && startsWith(github.ref, 'refs/tags/v')
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    permissions:
      contents: write
      packages: write
    # The image scenarios run containerd, as the tests do.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --cgroupns=host
      volumes: [/tmp]
    env:
      REPOSITORY: ghcr.io/${{ github.repository }}
    steps:
      - uses: actions/checkout@v4
        with:
          # Only the last step may write, not the build scripts of dependencies.
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version: "1.26"
          cache-dependency-path: gobgp-testbed/programs/*.sum
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: gobgp-testbed/run release "$REPOSITORY"
      - uses: actions/upload-artifact@v4
        with:
          name: vipcast-${{ github.ref_name }}
          path: target/release-*/
          if-no-files-found: error
          overwrite: true
      - run: gobgp-testbed/run publish "$REPOSITORY"
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
          REGISTRY_USER: ${{ github.actor }}
