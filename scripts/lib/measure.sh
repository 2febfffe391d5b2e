# Sizes, figures and limits, for the shell scripts in benches/measure. measurement.py is the equivalent for Python.
# shellcheck shell=bash

# shellcheck source=scripts/lib/nodes.sh
. "$(dirname "${BASH_SOURCE[0]}")/nodes.sh"

require_linux "it needs bash 5, the GNU tools and /proc"
require_tools curl jq
export LC_ALL=C # for a decimal point in EPOCHREALTIME
profile=dist

# Whether this run only checks that the script works.
is_small() { [[ ${MEASURE_SMALL:-} == true ]]; }

# size FULL SMALL: prints the size that applies to this run.
size() { if is_small; then say "$2"; else say "$1"; fi; }

# The field $2 of the store statistics of node $1.
persisted_at() { node_field "$1" /debug/persist "$2"; }

# The seconds since $1, an earlier value of EPOCHREALTIME, in thousandths.
seconds_since() { jq -n "($EPOCHREALTIME - $1) * 1000 | floor / 1000"; }

missed=0
# check WHAT FIGURE OPERATOR LIMIT: prints a figure and whether it is within its limit.
check() {
    local verdict=ok
    [[ $2 =~ ^-?[0-9] ]] || fail "$1: '$2' is not a number"
    awk -v a="$2" -v b="$4" "BEGIN {exit !(a $3 b)}" || verdict=${if_missed:-MISSED}
    [[ $verdict != MISSED ]] || missed=1
    printf '  %-62s %12s  %s %-10s %s\n' "$1" "$2" "$3" "$4" "$verdict"
}

# Like check, for a figure that depends on the machine's speed or on the full size. A small run does not enforce the limit.
check_performance() { if_missed=$(size MISSED ignored) check "$@"; }

fail_if_missed() { ((missed == 0)) || fail "a figure exceeds its limit"; }
