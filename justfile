# Each recipe calls a script or cargo, which also work without just.

set positional-arguments

_default:
    @just --list --unsorted

# Run a cluster in the foreground until Ctrl-C
cluster *args:
    cargo run --release -- cluster "$@"

# Start the nodes of nodes.json in the background
up:
    scripts/up

# Stop the nodes that `up` started
down:
    scripts/down

# Show the state of the nodes
ps:
    scripts/ps

# Follow the logs of the nodes
logs *id:
    scripts/logs "$@"

# Kill a node
kill id:
    scripts/kill "$1"

# Start a node that is down
start id:
    scripts/start "$1"

# Check a running cluster (--own: a new one)
smoke *addrs:
    scripts/smoke "$@"

# Demo: hints bring missed writes to a restarted node
demo-hints:
    scripts/demo-hints

# Demo: a restarted node does not restore a deleted key
demo-tombstone:
    scripts/demo-tombstone

# Demo: anti-entropy repairs a stale replica
demo-anti-entropy:
    scripts/demo-anti-entropy

# Demo: acknowledged writes survive a crash of all nodes
demo-restart:
    scripts/demo-restart

# All tests
test *args:
    cargo test --workspace "$@"

# All benches
bench *args:
    cargo bench --package quorate-benches "$@"

# Simulate clusters with faults: all seeds of CI, or one seed with its trace
sim *args:
    scripts/sim "$@"

# Fuzz the decoders and parsers: every target or one, with a number of executions
fuzz *args:
    scripts/fuzz "$@"

# Simulate power failures of a disk under load (Linux, root)
torture-power *args:
    scripts/torture-power "$@"

# Run five real nodes under faults, and check the history of their clients
torture *args:
    scripts/torture "$@"

# Measure three nodes of 256 MiB at ten times their peak load, and with one suspended (memory limits: Linux, root)
overload *args:
    scripts/overload "$@"

# Measure the CPU time of 30 idle nodes (Linux)
idle *args:
    scripts/idle "$@"

# Measure a node with a blocked log or a full disk at half of the peak load (full disk: Linux, root)
survive *args:
    scripts/survive "$@"

# Measure the recovery of a node that missed 200,000 writes, under load
catch-up *args:
    scripts/catch-up "$@"

# Measure the purge of 100,000 tombstones
forget *args:
    scripts/forget "$@"

# Compare the store with redb, sled, fjall and RocksDB: see benches/peers/README.md
peers *args:
    cd benches/peers && cargo run --release -- "$@"

# Static archives with man pages and completions
dist *targets:
    scripts/dist "$@"

# Check the format, clippy and the documentation
lint:
    scripts/lint

# All checks before a commit
check: lint test
