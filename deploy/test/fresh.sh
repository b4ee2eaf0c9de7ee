#!/usr/bin/env bash
# Proves that xtask does its own set-up on a Debian 12 that has only Rust and the C linker that Rust
# requires. Each command runs as root in its own copy of a minimal root file system.
#
#   fresh.sh          the set-up of two demos and of the tests, and then the light tests
#   fresh.sh build    also the demo and all tests, which takes hours
#
# The package managers get this machine's settings, so that they use the same mirrors.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR source=lib.sh
. "$(dirname "$0")/lib.sh"

[ "$(id -u)" = 0 ] || skip_all 'fresh: a root file system needs root'
has debootstrap || skip_all 'fresh: debootstrap is not installed'
work=$(mktemp -d --tmpdir="$cache")
trap 'wait; rm -rf --one-file-system "$work"' EXIT
base=$work/base

say 'a minimal Debian 12 with Rust'
debian=$cache/minimal-debian
if [ ! -d "$debian" ]; then
    debootstrap --variant=minbase --include=gcc,libc6-dev,ca-certificates bookworm "$base" \
        > "$work/base.log" 2>&1 || { tail -30 "$work/base.log"; fail debootstrap; }
    mv "$base" "$debian"
fi
cp -a "$debian" "$base"
mkdir -p "$base/opt/rust" "$base/src" "$base$HOME/.cargo"
cp -a "$(rustc --print sysroot)"/{bin,lib} "$base/opt/rust"
git -C "$root" archive HEAD | tar -x -C "$base/src"
git init --quiet "$base/src"
for file in /etc/{hosts,resolv.conf,pip.conf} /etc/apt/apt.conf.d/*proxy* \
    /usr/local/share/ca-certificates "$HOME"/{.cargo/config.toml,.config/pip,.npmrc}; do
    [ ! -e "$file" ] || cp --recursive --dereference --parents "$file" "$base"
done
chroot "$base" update-ca-certificates > /dev/null
# Packages must not start their services, because the network is this machine's.
printf '#!/bin/sh\nexit 101\n' > "$base/usr/sbin/policy-rc.d"
chmod +x "$base/usr/sbin/policy-rc.d"
echo force-unsafe-io > "$base/etc/dpkg/dpkg.cfg.d/no-sync"
mapfile -t settings < <(env | grep -iE '^(\w+_proxy|pip_index_url|npm_config_registry)=')
for name in PIP_CERT SSL_CERT_FILE NODE_EXTRA_CA_CERTS; do
    settings+=("$name=/etc/ssl/certs/ca-certificates.crt")
done

new_tree() {
    tree=$work/$1
    cp -a "$base" "$tree"
}

# Runs a command in the tree's checkout. Its mounts and processes end with it.
inside() {
    # shellcheck disable=SC2016
    unshare --mount --pid --fork --kill-child sh -ec '
        mount --bind "$0" "$0"
        mount -t proc proc "$0/proc"
        mount --rbind /dev "$0/dev"
        mount --rbind /sys "$0/sys"
        exec chroot "$0" "$@"' "$tree" \
        env --ignore-environment --chdir=/src "HOME=$HOME" LANG=C.UTF-8 "${settings[@]}" \
        PATH=/opt/rust/bin:/usr/sbin:/usr/bin "$@" > "$tree.log" 2>&1 \
        || { tail -60 "$tree.log"; fail "$*"; }
}

set_up_demo() {
    new_tree "$1"
    inside cargo xtask setup --demo "$1"
    inside sh -c 'c++ --version && make --version && pkg-config --exists openssl zlib'
    inside env PYTHONPATH=cluster-tests/e2e "$HOME/.cache/alluvium/demo-venv/bin/python" \
        -c "import applications.demo, examples.$1.client"
}

set_up_tests() {
    new_tree tests
    inside cargo xtask setup
    if grep '^warning: \(tests\|packages\)' "$tree.log"; then
        fail 'the set-up is incomplete'
    fi
}

say 'xtask'
tree=$base
inside cargo build --locked --package xtask

say 'the set-up of two demos and of the tests, side by side'
declare -A pids
for demo in logs cost; do
    set_up_demo "$demo" &
    pids[$demo]=$!
done
set_up_tests
pass 'the set-up of the tests is complete'
for demo in logs cost; do
    wait "${pids[$demo]}"
    pass "$demo has its compilers and its Python packages"
done

say 'the light tests'
inside cargo xtask test --light
pass 'the light tests pass'

if [ "${1:-}" = build ]; then
    say 'the demo and all tests'
    new_tree build
    inside cargo xtask demo
    inside cargo xtask test
    pass 'the demo and all tests pass'
fi
finish
