# shellcheck shell=bash
# Functions shared by .ci/run and .ci/soak, which source this file in the root
# of the repository.

trap 'exit 130' INT # or Ctrl-C would only fail the current step
logs=$(mktemp -d "${TMPDIR:-/tmp}/muster-tests.XXXXXX")
report=$logs/testreport
jobs_started=()
go build -o "$report" ./internal/testkit/testreport

# step NAME COMMAND... runs a command and records its status and time. The run
# goes on after a failure. "set -e" does not apply inside the command.
step() {
  local step_name=$1 began=$SECONDS status=0 verdict=took
  shift
  echo "== $step_name: $*"
  "$@" || { status=$? verdict="FAILED after"; }
  echo "== $step_name $verdict $((SECONDS - began)) s"
  echo "$step_name $status $((SECONDS - began))" >>"$logs/steps"
}

# quiet_step is step for the background: it prints in one piece, at the end.
quiet_step() {
  step "$@" >"$logs/$1.log" 2>&1
  cat "$logs/$1.log"
}

# background COMMAND... runs a command at a low priority, so that it gets the
# processor time that tests leave while they wait. At the lowest, the TLS
# handshakes of its downloads time out on a busy machine.
background() {
  (
    trap 'exit 130' INT # a background job would ignore Ctrl-C
    renice -n 12 -p "$BASHPID" >/dev/null
    "$@"
  ) &
  jobs_started+=($!)
}

# await_background records a job that died, whose remaining steps never ran.
await_background() {
  local pid
  for pid in "${jobs_started[@]}"; do
    wait "$pid" || echo "background $? 0" >>"$logs/steps"
  done
  jobs_started=()
}

# go_test MODULE ARGUMENT... runs tests as the command of a step, with the tag integration
# unless an argument sets -tags. The gate has its own vet steps; vet here would analyze
# all dependencies once more. Without -count, a package whose code and inputs are
# unchanged has its result from Go's cache.
go_test() {
  go test -C "$1" -json -vet=off -tags=integration "${@:2}" | tee -a "$logs/$step_name.json" | "$report" follow
}

# finish prints the summary. After a failure it keeps the logs and exits with 1.
finish() {
  await_background
  echo "== $SECONDS s in all"
  if any_failed; then echo "== the full output of all tests is in $logs"; fi
  "$report" summary "$logs" || exit
  rm -r "$logs"
}

any_failed() { grep -qv '^[^ ]* 0 ' "$logs/steps"; }

missing=()

# need PROGRAM-OR-PATH PACKAGE notes a Debian package for install_missing.
need() { command -v "$1" >/dev/null || [[ $1 == /* && -e $1 ]] || missing+=("$2"); }

# The package has the server and its shell, and starts no service.
need_zookeeper() { need /usr/share/zookeeper/bin/zkCli.sh zookeeper; }

need_languages() {
  need javac default-jdk-headless
  need mvn maven
  need node nodejs
  need npm npm
  python3 -c 'import pip' 2>/dev/null || missing+=(python3-pip)
}

need_for_conformance() {
  # One test builds the released commit, and CI systems often clone without history.
  if [[ ${CI:-} == true && $(git rev-parse --is-shallow-repository) == true ]]; then git fetch -q --unshallow || true; fi
  need kcat kcat
  need etcdctl etcd-client
  need jq jq
  need_languages
  need chromium chromium
  need /usr/share/fonts/truetype/liberation fonts-liberation
  need_zookeeper
}

need_for_deploy() {
  need kcat kcat
  need ip iproute2
  need curl curl
  need make make
  need systemd-sysusers systemd
}

# unpack_prometheus PROGRAM puts it on the PATH. Installing Debian's package would start a server.
unpack_prometheus() {
  if command -v "$1" >/dev/null; then return; fi
  PATH=$PATH:$logs/prometheus/usr/bin
  (cd "$logs" && { apt-get download -q prometheus || { apt-get update -q && apt-get download -q prometheus; }; } &&
    dpkg-deb -x prometheus_*.deb prometheus)
}

install_missing() {
  if [[ ${#missing[@]} -eq 0 ]]; then
    return 0
  elif command -v apt-get >/dev/null && [[ $EUID -eq 0 ]]; then
    apt-get update -q && DEBIAN_FRONTEND=noninteractive apt-get install -q -y "${missing[@]}"
  elif [[ ${CI:-} == true ]]; then
    echo "cannot install ${missing[*]}"
    return 1
  else
    echo "cannot install ${missing[*]}; the checks that need them are skipped"
  fi
}
