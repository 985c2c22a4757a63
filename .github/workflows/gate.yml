name: gate
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
env: # the checkout belongs to another user than the container's
  GIT_CONFIG_COUNT: 1
  GIT_CONFIG_KEY_0: safe.directory
  GIT_CONFIG_VALUE_0: "*"
jobs:
  gate:
    strategy:
      fail-fast: false
      matrix:
        stage: [lint, test, race, clients]
    runs-on: ubuntu-latest
    timeout-minutes: 90
    # The scripts install Debian's packages, and some tests create namespaces.
    container:
      image: golang:1.27-bookworm
      options: --init --privileged
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/languages
      - run: .ci/run ${{ matrix.stage }}
