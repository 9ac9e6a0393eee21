name: CI
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The checks install Debian's packages, and make network namespaces.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # The builds of actions/setup-python need a newer C library than this image has.
      - run: micromamba create -y -p "$RUNNER_TEMP/python" -c conda-forge python=3.15 && ln -s "$RUNNER_TEMP/python/bin/python3" /usr/local/bin/python3
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - run: apt-get update -qq && apt-get install -y -qq default-jdk-headless maven
      - run: .ci/run
