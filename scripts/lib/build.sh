# Builds of the working tree and of earlier releases, and the tools that checks need.
# shellcheck shell=bash

# shellcheck source=scripts/lib/shell.sh
. "$(dirname "${BASH_SOURCE[0]}")/shell.sh"

# The released commits, oldest first.
releases=(4f40c55 567621f 4e5f0e99 d44a1a17 68f9dd63 2c88607b 22931176 a48e57c3)
# shellcheck disable=SC2034
latest_release=${releases[${#releases[@]} - 1]}

# Prints the full hash of commit $1. A shallow clone fetches its history first if necessary.
resolve_commit() {
    if ! git -C "$root" cat-file -e "$1^{commit}" 2>/dev/null && [[ $(git -C "$root" rev-parse --is-shallow-repository) == true ]]; then
        git -C "$root" fetch --quiet --unshallow >&2
    fi
    git -C "$root" rev-parse --quiet --verify "$1^{commit}" || fail "commit $1 is not in this clone"
}

# Copies the working tree, including uncommitted changes, to the directory $1.
copy_working_tree() {
    git -C "$root" ls-files --cached --others --exclude-standard |
        while read -r path; do [[ ! -e $root/$path ]] || say "$path"; done | tar -c -C "$root" -T - | tar -x -C "$1"
}

# tag_version MANIFEST TAG: appends +TAG to the version of a copy of the workspace. Cargo identifies workspace crates by relative
# path and version, so in a shared build directory it would otherwise confuse the crates of the copy and of the working tree.
tag_version() {
    sed -i.orig -E "s/^(version = \"[0-9.]+)\"/\1+$2\"/" "$1"
    grep -qF "+$2" "$1" || fail "$1 has no workspace version"
}

# The profile that the binary is built with; scripts that measure set `dist`.
profile=release

# Prints the path of the binary: QUORATE_BIN if set, otherwise one that it builds.
program() {
    if [[ -z ${QUORATE_BIN:-} ]]; then
        cargo build --quiet --profile "$profile" --package quorate --manifest-path "$root/Cargo.toml" >&2 || exit
        QUORATE_BIN=${CARGO_TARGET_DIR:-$root/target}/$profile/quorate
    fi
    printf '%s' "$QUORATE_BIN"
}

# The rustc flags that link a binary statically with glibc. The linker is a C compiler, so it compiles static-nss.c itself.
# That file comes last, so libc follows it again; `-lc` would select the shared library there.
# shellcheck disable=SC2034
static_glibc_flags=(-Ctarget-feature=+crt-static -Clink-arg=-fPIE "-Clink-arg=$root/scripts/static-nss.c" -Clink-arg=-l:libc.a)

# Whether scripts/check/lookups.py can run here. If not, this says so.
can_check_lookups() {
    command -v python3 >/dev/null && unshare --map-root-user --net true 2>/dev/null && return
    say "skipped: the name lookups of the static binary, which need python3 and user namespaces"
    return 1
}

# python_with NAME PACKAGE...: prints the bin directory of a Python environment with these packages in target/tools.
python_with() {
    local place=${CARGO_TARGET_DIR:-$root/target}/tools/$1
    shift
    if [[ $(cat "$place/packages" 2>/dev/null) != "$*" ]]; then
        rm -rf "$place"
        {
            python3 -m venv "$place" && "$place/bin/pip" install --quiet --disable-pip-version-check "$@"
        } >&2 || fail "Python 3.10 or newer, its module venv and these packages are needed: $*"
        printf '%s' "$*" >"$place/packages"
    fi
    printf '%s' "$place/bin"
}

# The oldest Node.js that the checks and demos support.
node_major=26

has_current_node() { command -v npm >/dev/null && (($(node --print 'parseInt(process.versions.node)') >= node_major)); }

# node_with NAME PACKAGE...: prints the node_modules directory with these packages in target/tools.
node_with() {
    local place=${CARGO_TARGET_DIR:-$root/target}/tools/$1
    shift
    if [[ $(cat "$place/packages" 2>/dev/null) != "$*" ]]; then
        rm -rf "$place"
        mkdir -p "$place"
        {
            has_current_node && npm install --prefix "$place" --save-exact --ignore-scripts --no-audit --no-fund --loglevel error "$@"
        } >&2 || fail "Node.js $node_major or newer and these packages are needed: $*"
        printf '%s' "$*" >"$place/packages"
    fi
    (cd "$place/node_modules" && pwd)
}

# conda_install DIRECTORY PACKAGE: replaces the directory with an environment that has the package from conda-forge.
conda_install() {
    rm -rf "$1"
    micromamba create --quiet --yes --prefix "$1" --override-channels --channel conda-forge "$2" >&2
}

# conda_path BINARY PACKAGE: prints the binary's path. If it is not on the PATH, micromamba installs it from conda-forge in target/tools.
conda_path() {
    local place package=$2
    type -P "$1" && return
    place=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}/tools/$1")
    if [[ $(cat "$place/packages" 2>/dev/null) != "$package" ]]; then
        conda_install "$place" "$package" || fail "$1 is needed, or micromamba to install it"
        printf '%s' "$package" >"$place/packages"
    fi
    say "$place/bin/$1"
}

minio_path() { conda_path minio minio-server=2025.01.20.14.49.07; }

# Fails unless a doctest of the workspace in the current directory includes the Markdown file $1.
expect_doctest() {
    grep -rqE "include_str!\(\"[./]*($1|$(basename "$1"))\"\)" "$(dirname "$1")/src" tests/src/lib.rs 2>/dev/null ||
        fail "$1 has Rust snippets that no doctest includes"
}

# Runs the examples of the workspace in the current directory that need no cluster. $1 is the path of their
# binaries, up to the name.
run_examples() {
    local path arguments output
    for path in crates/{,internal/}*/examples/*.rs; do
        arguments=()
        case $path in
        # These need a cluster, and the one at their default addresses may be in use.
        crates/client/* | crates/internal/load/* | crates/kv/examples/member.rs) continue ;;
        crates/storage/examples/torture_power.rs) continue ;; # needs a disk of its own: scripts/check/torture-power
        crates/internal/lua/examples/speed.rs) continue ;; # a benchmark, which needs an optimized build
        crates/hints/examples/a_million.rs) arguments=(10000) ;;
        esac
        output=$("$1$(basename "$path" .rs)" "${arguments[@]}" 2>&1) || fail "$path: $output"
        say "$path: $(wc -l <<<"$output") lines"
    done
}

# Sets the options for builds that run once. Checks that use the same options share their compiled crates.
use_ci_build_options() {
    local linker
    if [[ -z ${RUSTFLAGS:-} && $(uname) == Linux ]]; then
        for linker in mold lld; do
            command -v "$linker" "ld.$linker" >/dev/null || continue
            export RUSTFLAGS="-C link-arg=-fuse-ld=$linker"
            break
        done
    fi
    # Incremental compilation adds a fifth to the build time on a fresh machine, which never reuses its results.
    export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}
    # This takes a third less CPU time, and other checks keep the other cores busy.
    export CARGO_PROFILE_SIM_CODEGEN_UNITS=${CARGO_PROFILE_SIM_CODEGEN_UNITS:-1}
}

# Selects the simulator. All commands use the same features, so that it is built once.
# shellcheck disable=SC2034
simulator_packages=(--package quorate-simulator --package quorate-sim --features 'buggify,planted-bugs')

# cluster_tests [ARGUMENT...]: runs the tests in tests/it, and passes the arguments to the test harness.
cluster_tests() { "$root/scripts/test" cluster -- "$@"; }
