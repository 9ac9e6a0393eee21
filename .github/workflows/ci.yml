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
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # The builds of actions/setup-python need a newer C library than this image has.
      - run: micromamba create -y -p "$RUNNER_TEMP/python" -c conda-forge python=3.15 && ln -s "$RUNNER_TEMP/python/bin/python3" /usr/local/bin/python3
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - name: Install Maven 3.10
        run: |
          curl -fsSL https://archive.apache.org/dist/maven/maven-3/3.10.3/binaries/apache-maven-3.10.3-bin.tar.gz | tar -xz -C /usr/local
          echo /usr/local/apache-maven-3.10.3/bin >> "$GITHUB_PATH"
      # With Debian's headers and libraries, instead of those of conda-forge.
      - name: Install GCC 16
        run: |
          micromamba create -y -q -p /usr/local/gcc-16 -c conda-forge gcc_impl_linux-64=16 gxx_impl_linux-64=16
          for name in cc gcc c++ g++; do
            printf '#!/bin/sh\nexec /usr/local/gcc-16/bin/x86_64-conda-linux-gnu-%s --sysroot=/ "$@"\n' "$name" > "/usr/local/bin/$name"
            chmod +x "/usr/local/bin/$name"
          done
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - run: .ci/run
