# Installs the tools that .ci/run needs, and sets CI and PATH. It is sourced after build.sh.
# shellcheck shell=bash

component() {
    cargo "$2" --version >/dev/null 2>&1 && return
    echo "cargo $2 is missing; trying to add it"
    if ! rustup component add "$1"; then
        echo "FAILED: cargo $2 is missing and cannot be added: run 'rustup component add $1'" >&2
        exit 1
    fi
}

command -v cargo >/dev/null || {
    echo "FAILED: cargo is missing: install Rust 1.100 or newer" >&2
    exit 1
}

# With CI=true, a test fails if a tool that it needs is missing; otherwise it is skipped. CI
# defaults to true if this script can install packages.
can_install=false
if [[ $EUID == 0 ]] && command -v apt-get >/dev/null; then can_install=true; fi
export CI=${CI:-$can_install}
export PATH=$PATH:/usr/sbin # haproxy and nginx

missing=()
for program in haproxy:haproxy nginx:nginx-light chromium:chromium systemd-analyze:systemd git:git c++:g++ \
    ip:iproute2 useradd:passwd mount:mount unshare:util-linux setpriv:util-linux redis-server:redis-server \
    faketime:faketime shellcheck:shellcheck; do
    command -v "${program%:*}" >/dev/null || missing+=("${program#*:}")
done
docker compose version >/dev/null 2>&1 || command -v docker-compose >/dev/null || missing+=(docker-compose)
# scripts/check/deploy builds an image if scripts/dist has made an archive.
[[ ! -d ${CARGO_TARGET_DIR:-target}/archives ]] || command -v buildah >/dev/null || missing+=(buildah)
python3 -c 'import ensurepip' 2>/dev/null || missing+=(python3-venv)
if $can_install; then
    # scripts/check/deploy needs the package lists, too: it unpacks promtool from a package.
    apt-get update --quiet=2 >/dev/null || echo "the package lists cannot be updated"
fi
if ((${#missing[@]})); then
    echo "missing: ${missing[*]}"
    if ! { $can_install && apt-get install --quiet=2 --yes --no-install-recommends "${missing[@]}" >/dev/null; }; then
        if [[ $CI == true ]]; then
            echo "FAILED: cannot install ${missing[*]}; with CI=false the tests that need them are skipped" >&2
            exit 1
        fi
        echo "they cannot be installed; the tests that need them are skipped"
    fi
fi

if minio=$(minio_path); then
    PATH=$PATH:$(dirname "$minio")
elif [[ $CI == true ]]; then
    exit 1
fi

# Debian's Node.js is too old.
if ! has_current_node; then
    node=$(realpath -m "${CARGO_TARGET_DIR:-target}/tools/nodejs")
    PATH=$node/bin:$PATH
    # shellcheck disable=SC2154 # set by build.sh
    if ! has_current_node && ! conda_install "$node" "nodejs=$node_major" && [[ $CI == true ]]; then
        fail "Node.js $node_major is needed, or micromamba to install it"
    fi
fi

component rustfmt fmt
component clippy clippy
