name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: write
jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: rustup toolchain install 1.100 --profile minimal --target aarch64-unknown-linux-gnu && rustup default 1.100
      - run: cargo xtask release --check --tag "$GITHUB_REF_NAME"
      # A person publishes the draft.
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file CHANGELOG.md target/release-files/*
        env:
          GH_TOKEN: ${{ github.token }}
