name: soak
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
defaults:
  run:
    shell: bash # with pipefail, so that tee hides no failure
env: # the checkout belongs to another user than the container's
  GIT_CONFIG_COUNT: 1
  GIT_CONFIG_KEY_0: safe.directory
  GIT_CONFIG_VALUE_0: "*"
  SOAK_RECORD: /tmp/soak/record
jobs:
  list:
    outputs:
      shards: ${{ steps.list.outputs.shards }}
    runs-on: ubuntu-latest
    container: golang:1.27-bookworm
    steps:
      - uses: actions/checkout@v4
      - id: list # The shard kubernetes has a job of its own.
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
      image: golang:1.27-bookworm
      options: --init --privileged
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/languages
      - run: mkdir /tmp/soak && JAVA8_HOME=${JAVA_HOME_8_X64:-} .ci/soak ${{ matrix.shard }} 2>&1 | tee /tmp/soak/output
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.shard }}
          path: |
            /tmp/soak
            /tmp/muster-tests.*/*.json
  kubernetes:
    runs-on: ubuntu-latest # which has Docker, kind and kubectl
    timeout-minutes: 90
    env:
      MUSTER_TEST_KUBECONFIG: /tmp/muster.kubeconfig
      MUSTER_TEST_LOAD_IMAGE: kind load image-archive --name muster
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version: "1.27"
          check-latest: true
      - run: sudo apt-get update -q && sudo apt-get install -q -y busybox-static
      - run: sudo sysctl fs.inotify.max_user_instances=1024 # the default is too low for six nodes
      - run: kind create cluster --name muster --kubeconfig "$MUSTER_TEST_KUBECONFIG" --config .ci/kind.yaml --wait 5m
      - run: mkdir /tmp/soak && .ci/soak kubernetes 2>&1 | tee /tmp/soak/output
      - if: failure()
        run: kind export logs --name muster /tmp/soak/cluster
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: kubernetes
          path: |
            /tmp/soak
            /tmp/muster-tests.*/*.json
  vulnerabilities:
    runs-on: ubuntu-latest
    container: golang:1.27-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: .ci/vulncheck
  report:
    needs: [list, soak, kubernetes, vulnerabilities]
    # A job that runs out of time counts as cancelled.
    if: always() && (contains(needs.*.result, 'failure') || contains(needs.*.result, 'cancelled'))
    runs-on: ubuntu-latest
    permissions:
      actions: read
      issues: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
      TITLE: The nightly soak run fails
    steps:
      - name: Open an issue, or add to the open one
        run: |
          {
            echo "These jobs have not passed on $GITHUB_SHA. [The run]($GITHUB_SERVER_URL/$GH_REPO/actions/runs/$GITHUB_RUN_ID) keeps their output."
            gh run view "$GITHUB_RUN_ID" --json jobs --jq '.jobs[] | select(.status == "completed" and .conclusion != "success") | "- [\(.name)](\(.url))"'
          } >body.md
          open=$(gh issue list --search "\"$TITLE\" in:title" --json number --jq '.[0].number // empty')
          if [[ -n $open ]]; then gh issue comment "$open" --body-file body.md; else gh issue create --title "$TITLE" --body-file body.md; fi
