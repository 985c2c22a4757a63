name: soak
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
env: # the checkout belongs to another user than the container's
  GIT_CONFIG_COUNT: 1
  GIT_CONFIG_KEY_0: safe.directory
  GIT_CONFIG_VALUE_0: "*"
jobs:
  list:
    outputs:
      shards: ${{ steps.list.outputs.shards }}
    runs-on: ubuntu-latest
    container: golang:1.26-bookworm
    steps:
      - uses: actions/checkout@v4
      - id: list # These runners have no cluster for the shard kubernetes.
        run: .ci/soak --names | sed 's/ kubernetes / /; s/ /","/g; s/.*/shards=["&"]/' >>"$GITHUB_OUTPUT"
  soak:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        shard: ${{ fromJSON(needs.list.outputs.shards) }}
    runs-on: ubuntu-latest
    timeout-minutes: 90
    # The scripts install Debian's packages, and some tests create namespaces.
    container:
      image: golang:1.26-bookworm
      options: --init --privileged
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: .ci/soak ${{ matrix.shard }}
  vulnerabilities:
    runs-on: ubuntu-latest
    container: golang:1.26-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: .ci/vulncheck
