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

# Smoke-test a running cluster (--own: start a new one)
smoke *addrs:
    scripts/smoke "$@"

# Demo: hinted handoff delivers missed writes to a restarted node
demo-hints:
    scripts/demo-hints

# Demo: default requests need a majority of the owners, and plain ones succeed on fallbacks
demo-sloppy:
    scripts/demo-sloppy

# Demo: a restarted node does not restore a deleted key
demo-tombstone:
    scripts/demo-tombstone

# Demo: anti-entropy repairs a stale replica
demo-anti-entropy:
    scripts/demo-anti-entropy

# Demo: acknowledged writes survive a crash of all nodes
demo-restart:
    scripts/demo-restart

# Demo: a shopping cart keeps the changes from both sides of a partition
demo-cart:
    scripts/demo-cart

# Demo: a Redis client counts and takes locks while nodes are killed
demo-redis:
    scripts/demo-redis

# Demo: the workers of three job queues keep running while a node is killed
demo-queues:
    scripts/demo-queues

# Demo: transfers keep the total of all accounts while nodes are killed
demo-bank:
    scripts/demo-bank

# Demo: local requests continue in a region that is cut off
demo-regions:
    scripts/demo-regions

# Run both tiers of tests, or those of a crate, real clusters, the second tier or the simulator (CRATE, cluster, slow, sim)
test *args:
    scripts/test "$@"

# Run all benchmarks
bench *args:
    cargo bench --package quorate-benches "$@"

# Simulate clusters under faults: all fixed seeds, or one seed with its trace
sim *args:
    scripts/sim "$@"

# Fuzz the decoders and parsers: all targets or one, for a given number of seconds
fuzz *args:
    scripts/check/fuzz "$@"

# Simulate power failures on a disk under load (Linux, root)
torture-power *args:
    scripts/check/torture-power "$@"

# Run five real nodes under faults, and check the clients' history
torture *args:
    scripts/check/torture "$@"

# Run a measurement, or list them (--small NAME: only check that it works)
measure *args:
    benches/measure/run "$@"

# Compare the store with redb, sled, fjall and RocksDB: see benches/peers/README.md
peers *args:
    cd benches/peers && cargo run --release -- "$@"

# Build release archives of the static binary, with man pages and shell completions
dist *targets:
    scripts/dist "$@"

# Build the manual and rustdoc as a site in target/site, and check its links
docs:
    scripts/docs

# Check formatting, clippy lints and documentation
lint:
    scripts/check/lint

# Run formatting, clippy and the unit tests, as before a commit
check:
    scripts/check/quick

# Run everything that must pass before a merge (PART..., or full for the long runs too)
ci *parts:
    .ci/run "$@"

# Run everything that must pass before a release (STEP..., --from STEP, --list)
release-check *args:
    scripts/check/release "$@"

# Generate the options in docs/reference/commands.md from the help texts
commands:
    UPDATE_REFERENCE=1 scripts/test cli --lib args::reference

# Generate the Kubernetes manifests in deploy/ from the Helm chart
manifests:
    scripts/check/helm --update

# Update the seeds that find the planted bugs
seeds:
    found=$(scripts/sim bug-seeds) && echo "$found" | LC_ALL=C sort >crates/internal/sim/bug-seeds.txt

# Compare the instructions per request with their budget (--update: accept them)
instructions *args:
    scripts/check/instruction-budget.py "$@"

# Update the table of round trips, syncs and peer bytes per request
costs:
    table=$(scripts/sim costs) && echo "$table" >crates/internal/sim/costs.txt
