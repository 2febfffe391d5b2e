# Messages, requirements and timed steps, for all scripts.
# shellcheck shell=bash
set -euo pipefail

# shellcheck disable=SC2034
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)

say() { printf '%s\n' "$*"; }

fail() {
    printf 'FAILED: %s\n' "$*" >&2
    exit 1
}

# Reports that a check is skipped because a tool is not installed. With CI=true that is a failure.
skip() {
    [[ ${CI:-} != true ]] || fail "cannot skip with CI=true: $*"
    say "skipped: $*"
}

# require_linux REASON: fails on other systems.
require_linux() {
    [[ $(uname -s) == Linux ]] || fail "$(basename "$0") runs only on Linux, not on $(uname -s): $1"
}

# Fails unless these programs are installed.
require_tools() {
    local tool
    for tool; do command -v "$tool" >/dev/null || fail "$(basename "$0") needs $tool"; done
}

# within SECONDS WHAT COMMAND...: repeats COMMAND until it succeeds.
within() {
    local seconds=$1 what=$2 end
    shift 2
    end=$((SECONDS + seconds))
    until "$@"; do
        ((SECONDS < end)) || fail "$what: not within $seconds seconds"
        sleep 0.1
    done
}

# step COMMAND...: runs a command, and prints its elapsed and CPU time.
step() {
    local TIMEFORMAT="=== %0R s elapsed, %0U s user, %0S s system: ${*//%/%%}"
    say "=== $*"
    time "$@"
}

# json_field PATH: prints the scalars at a path such as `record.deleted` in the JSON on stdin, one per line. An array stands for
# each of its elements. Strings lose their quotes, but keep their escapes. It does not use jq, so that the demos need only bash.
json_field() {
    { LC_ALL=C grep -oE '"([^"\\]|\\.)*"( *:)?|//.*|[{}]|[-+.[:alnum:]]+' || true; } | awk -v wanted=".$1" '
        /^\/\// { next } # nodes.json may have comments
        $0 == "{" { depth++; next }
        $0 == "}" { depth--; next }
        /:$/ { gsub(/^"|" *:$/, ""); path[depth] = path[depth - 1] "." $0; next }
        path[depth] == wanted { gsub(/^"|"$/, ""); print }'
}
