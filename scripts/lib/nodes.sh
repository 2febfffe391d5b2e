# Starts and stops local nodes, and sends requests to them. Python scripts use this file through local_nodes.py.
# shellcheck shell=bash

# shellcheck source=scripts/lib/build.sh
. "$(dirname "${BASH_SOURCE[0]}")/build.sh"

config=${QUORATE_CONFIG:-$root/nodes.json}
data_dir=${QUORATE_DATA_DIR:-$root/data}

# Prints a line `id addr` for each node of the configuration.
nodes() { paste -d ' ' <(ids) <(json_field nodes.addr <"$config"); }

ids() { json_field nodes.id <"$config"; }

# The address of node $1.
addr_of() {
    local found
    found=$(nodes | sed -n "s/^$1 //p")
    [[ -n $found ]] || fail "$config has no node $1; it lists $(ids | tr '\n' ' ')"
    printf '%s' "$found"
}

# http METHOD ADDR PATH [BODY]: prints the status and the body on separate lines; 000 if there is no response. With
# with_receipt=true, the status is followed by the response's receipt.
http() {
    local method=$1 addr=$2 path=$3 body=${4-} status line
    local LC_ALL=C # so that ${#body} counts bytes
    {
        exec 3<>"/dev/tcp/${addr%:*}/${addr##*:}"
    } 2>/dev/null || {
        echo 000
        return
    }
    printf '%s %s HTTP/1.1\r\nHost: %s\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s' \
        "$method" "$path" "$addr" "${#body}" "$body" >&3 2>/dev/null || true
    read -r -t 10 _ status _ <&3 || status=000
    while read -r -t 10 line <&3 && [[ $line != $'\r' ]]; do
        if [[ ${with_receipt:-} == true && $line == Quorate-Receipt:* ]]; then status+=" ${line%$'\r'}"; fi
    done
    printf '%s\n' "$status"
    cat <&3 2>/dev/null || true
    exec 3>&-
}

status_of() { (http "$@") | sed -n 1p; }
body_of() { (http "$@") | tail -n +2; }

# expect STATUS METHOD ADDR PATH [BODY]: fails if the response has another status.
expect() {
    local expected=$1 status
    shift
    status=$(status_of "$@")
    [[ $status == "$expected" ]] || fail "$1 http://$2$3 returned $status, not $expected"
}

# show STATUS METHOD NODE PATH [BODY]: like expect, and prints the request as a curl command, followed by the status, the receipt
# and the value.
show() {
    local expected=$1 method=$2 addr response status
    addr=$(addr_of "$3")
    response=$(with_receipt=true http "$method" "$addr" "$4" "${5-}")
    status=${response%%$'\n'*}
    # shellcheck disable=SC2016 # the quotes are part of the printed command
    printf '  $ curl -X %s %s%s    # %s\n    %s\n' "$method" "${5:+--data-binary '$5' }" "'http://$addr$4'" "$3" "$status"
    [[ ${status%% *} == "$expected" ]] || fail "$method $4 returned ${status%% *}, not $expected"
    if [[ $expected == 200 ]]; then say "    ${response#*$'\n'}"; fi
}

# expect_body BODY ADDR PATH: fails if the response to a GET has another body.
expect_body() {
    local body
    expect 200 GET "$2" "$3"
    body=$(body_of GET "$2" "$3")
    [[ $body == "$1" ]] || fail "GET http://$2$3 returned '$body', not '$1'"
}

# Whether node $1 is ready. For a cluster with TLS, QUORATE_SCRIPT_CA names the CA certificate, and curl is required.
is_ready() {
    if [[ -n ${QUORATE_SCRIPT_CA:-} ]]; then
        curl --silent --fail --noproxy '*' --max-time 10 --cacert "$QUORATE_SCRIPT_CA" "https://$(addr_of "$1")/ready?strict=true" >/dev/null
    else
        [[ $(status_of GET "$(addr_of "$1")" '/ready?strict=true') == 200 ]]
    fi
}

# node_field ID PATH FIELD: prints a field of the node's JSON response to a GET; nothing if the request fails.
node_field() { body_of GET "$(addr_of "$1")" "$2" | json_field "$3"; }

hints_at() { node_field "$1" /debug/hints count; }

has_no_hints() { [[ $(hints_at "$1") == 0 ]]; }

# Whether the store of node $1 has a record of key $2: a live one, or with $3 = deleted a tombstone.
holds() {
    local deleted=false
    if [[ ${3:-} == deleted ]]; then deleted=true; fi
    [[ $(body_of POST "$(addr_of "$1")" /internal/get "{\"key\":\"$2\"}" | json_field record.deleted) == "$deleted" ]]
}

pid_file() { printf '%s/%s.pid' "$data_dir" "$1"; }

# The command line of process $1.
command_of() {
    if [[ -d /proc/self ]]; then
        tr '\0' ' ' <"/proc/$1/cmdline"
    else
        ps -ww -o args= -p "$1"
    fi 2>/dev/null || true
}

# The process id of node $1 if these scripts started it and it still runs. The check of the command line excludes
# another process that has reused the id.
pid_of() {
    local pid
    pid=$(cat "$(pid_file "$1")" 2>/dev/null) || return 1
    [[ $(command_of "$pid") == *" serve "*"--id $1 "* ]] || return 1
    printf '%s' "$pid"
}

# launch ID COMMAND...: runs COMMAND in the background, with the arguments that make it node ID. Output goes to a log file
# beside the data directory; stderr goes to the file $node_stderr if that is set.
launch() {
    if pid_of "$1" >/dev/null; then fail "$1 is already running"; fi
    mkdir -p "$data_dir"
    nohup "${@:2}" --id "$1" --config "$config" --data-dir "$data_dir/$1" \
        >>"$data_dir/$1.log" 2>>"${node_stderr:-$data_dir/$1.log}" </dev/null &
    echo $! >"$(pid_file "$1")"
    disown # so that bash does not report the end of the process
}

# start_node ID [OPTION...]: starts a node in the background, with these options for `quorate serve`.
start_node() {
    local bin
    bin=$(program)
    launch "$1" "$bin" serve "${@:2}"
}

# await_node ID [SECONDS]: waits until the node is ready (30 seconds at most), or fails with the reason.
await_node() {
    local end=$((SECONDS + ${2:-30}))
    until is_ready "$1"; do
        pid_of "$1" >/dev/null || fail "$1 has ended: $(tail -n 3 "$data_dir/$1.log")"
        ((SECONDS < end)) || fail "$1 is not ready: $(body_of GET "$(addr_of "$1")" '/ready?strict=true')"
        sleep 0.1
    done
}

# Starts all nodes that do not run, and waits until they are ready.
start_all() {
    local id
    for id in $(ids); do
        pid_of "$id" >/dev/null || start_node "$id"
    done
    for id in $(ids); do await_node "$id"; done
}

# stop_node ID SIGNAL: ends the process of the node, if there is one.
stop_node() {
    local pid end=$((SECONDS + 15))
    if pid=$(pid_of "$1"); then
        kill "-$2" "$pid" 2>/dev/null || true
        while pid_of "$1" >/dev/null; do
            ((SECONDS < end)) || kill -KILL "$pid" 2>/dev/null || true
            sleep 0.05
        done
    fi
    rm -f "$(pid_file "$1")"
}

# stop_all SIGNAL: ends the processes of all nodes.
stop_all() {
    local id
    for id in $(ids); do stop_node "$id" "$1"; done
}

# Ends the nodes of the script's own cluster, and removes their data.
end_own_cluster() {
    stop_all KILL
    rm -rf "$data_dir"
}

# Whether a socket uses port $1. Where the kernel lists its sockets, no other server is contacted.
is_port_used() {
    if [[ -r /proc/net/tcp ]]; then
        grep -qsE "^ *[0-9]+: [0-9A-F]+:$(printf %04X "$1") " /proc/net/tcp /proc/net/tcp6
    else
        (: <>"/dev/tcp/127.0.0.1/$1") 2>/dev/null
    fi
}

# Prints the first of $1 consecutive ports of 127.0.0.1 that are unused.
free_ports() {
    local port i j
    for ((i = 0; i < 50; i++)); do
        port=$((21000 + RANDOM % 10000))
        for ((j = 0; j < $1; j++)); do
            if is_port_used $((port + j)); then continue 2; fi
        done
        break
    done
    echo "$port"
}

# write_config COUNT [FIELDS]: writes the configuration of the nodes n1, n2, ... on unused ports. FIELDS are further members of
# its JSON object.
write_config() {
    local port i list=''
    port=$(free_ports "$1")
    for ((i = 1; i <= $1; i++)); do
        list+="${list:+,}{\"id\": \"n$i\", \"addr\": \"127.0.0.1:$((port + i - 1))\"}"
    done
    (umask 077 && say "{\"nodes\": [$list]${2:+, $2}}" >"$config") # it may contain tokens
}

# own_cluster [COUNT [FIELDS]]: starts a cluster of COUNT nodes (3) on unused ports, in a temporary directory. Both are removed
# when the script ends. FIELDS are added to its nodes.json.
own_cluster() {
    data_dir=$(mktemp -d)
    config=$data_dir/nodes.json
    write_config "${1:-3}" "${2:-}"
    trap end_own_cluster EXIT
    trap 'exit 130' INT TERM
    QUORATE_BIN=$(program)
    start_all
    say "nodes $(ids | paste -sd ' ') at $(addr_of n1) and the following ports"
}
