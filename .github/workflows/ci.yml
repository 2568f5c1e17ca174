# Runs the gate. For a version tag, it then attaches the files of .ci/package to a draft release, which
# the owner publishes. All steps are scripts in .ci, so that they also run on any Debian machine.
name: CI

on:
  push:
    branches: [main]
    tags: ["v[0-9]*"]
  pull_request:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  gate:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
      # The tests create network namespaces and loop devices, and need an init that reaps processes.
      options: --privileged --init --shm-size 6g
      volumes: ["/dev:/dev"]
    steps:
      - uses: actions/checkout@v7
        with:
          # The upgrade tests build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
      - run: git config --global --add safe.directory "$PWD"
      # It installs the other tools, among them a JDK, Maven and Go.
      - run: .ci/run

  release:
    if: github.ref_type == 'tag'
    needs: gate
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container: rust:1.100-bookworm
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
      - run: git config --global --add safe.directory "$PWD"
      - name: Check that the tag is the version in Cargo.toml
        run: grep -xF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: .ci/install-packages gh python3-venv
      - run: .ci/package
      - name: Attach the files to a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: >-
          gh release create "$GITHUB_REF_NAME" target/dist/* --draft --title "$GITHUB_REF_NAME"
          --notes "See docs/reference/changelog.md."
