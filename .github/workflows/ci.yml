# The checks that fit a hosted runner. The gate, .ci/run, needs root on Debian 12; see docs/internals/testing.md.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    # Advisories appear without a commit.
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: "0"

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - run: .ci/select-rust --component clippy,rustfmt
      - run: sudo apt-get update && sudo apt-get install --yes curl iproute2 nftables procps strace xz-utils
      # The cluster tests run in user namespaces, which Ubuntu denies to ordinary users.
      - run: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/hosted

  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    env:
      RUSTUP_TOOLCHAIN: stable
    steps:
      - uses: actions/checkout@v7
      - run: cargo install --locked cargo-audit
      - run: cargo audit

  packages:
    if: github.ref_type == 'tag' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      matrix:
        arch: [x86_64, aarch64]
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v7
      - uses: mamba-org/setup-micromamba@v3
      - run: .ci/select-rust --target "$ARCH-unknown-linux-gnu"
      - run: sudo apt-get update && sudo apt-get install --yes qemu-user
      - run: cargo install --locked cargo-deb cargo-generate-rpm
      - run: packaging/build
      - uses: actions/upload-artifact@v7
        with:
          name: pkgctl-${{ matrix.arch }}
          path: target/artifacts/${{ matrix.arch }}
