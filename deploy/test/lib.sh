# Helper functions that the scripts in this directory source.
#
# Anything slow to create (tools, Python environments, a bootable Debian) is cached outside the
# repository. All other files go into a temporary directory that the script removes on exit.
# shellcheck shell=bash

set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
cache=${ALLUVIUM_DEPLOY_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/alluvium/deploy}
started=$SECONDS
passed=0
mkdir -p "$cache"
# Turns off Terraform's update check and telemetry. Helm, OpenTofu and kubectl have neither.
export CHECKPOINT_DISABLE=1

say() { printf '\n-- %s [%s s]\n' "$*" "$((SECONDS - started))"; }

# Records a check that passed.
pass() {
    passed=$((passed + 1))
    printf 'ok    %s\n' "$*"
}

fail() {
    printf 'FAIL  %s\n' "$*" >&2
    exit 1
}

# Ends the script successfully because this machine lacks a prerequisite. `cargo xtask test` counts
# the `skipped:` line, and fails on it in CI.
skip_all() {
    printf 'skipped: %s\n' "$*"
    finish
    exit 0
}

# Prints a summary in the format of Rust's test harness, which `cargo xtask test` parses.
finish() {
    printf 'test result: ok. %s passed; 0 failed; 0 ignored; finished in %s s\n' \
        "$passed" "$((SECONDS - started))"
}

has() { command -v "$1" > /dev/null; }

# Runs a command until it succeeds: eventually SECONDS COMMAND…
eventually() {
    local end=$((SECONDS + $1))
    shift
    until "$@" > /dev/null 2>&1; do
        [ "$SECONDS" -lt "$end" ] || fail "timed out waiting for: $*"
        sleep 0.3
    done
}

# Creates a virtual environment from requirements-NAME.txt if necessary, and prints its path.
venv() {
    local name=$1 wanted
    wanted=$root/deploy/test/requirements-$name.txt
    local dir=$cache/venv-$name
    if ! cmp -s "$wanted" "$dir/installed.txt"; then
        rm -rf "$dir"
        python3 -m venv "$dir" 1>&2
        "$dir/bin/pip" install --quiet --disable-pip-version-check --prefer-binary \
            -r "$wanted" 1>&2 || return 1
        cp "$wanted" "$dir/installed.txt"
    fi
    printf '%s\n' "$dir"
}

# The conda-forge package and version that provide each tool.
declare -A conda_packages=(
    [helm]=kubernetes-helm=4.2.0
    [kubectl]=kubernetes-client=1.34.3
    [tofu]=opentofu=1.11.5
)

# Makes a tool available on PATH. A tool that is missing is installed into the cache.
install_tool() {
    has "$1" && return
    local package=${conda_packages[$1]:-}
    [ -n "$package" ] || return 1
    local prefix=$cache/conda/${package/=/-}
    if [ ! -e "$prefix/installed" ]; then
        local environment
        environment=$(venv conda) || return 1
        "$environment/bin/python" "$root/deploy/test/conda_install.py" "$prefix" "$package" 1>&2 \
            || return 1
        touch "$prefix/installed"
    fi
    export PATH=$PATH:$prefix/bin
}

# Installs a tool, or else skips the suite: require_tool SUITE TOOL.
require_tool() {
    install_tool "$2" || skip_all "$1: $2 is not installed, and could not be fetched from conda-forge"
}

# Defines `terraform` as OpenTofu, or as the command in ALLUVIUM_TERRAFORM: require_terraform SUITE.
require_terraform() {
    terraform_command=${ALLUVIUM_TERRAFORM:-tofu}
    require_tool "$1" "$terraform_command"
    export TF_IN_AUTOMATION=1 TF_CLI_ARGS=-no-color
    # The timeout keeps a hung provider stub from blocking the run.
    # shellcheck disable=SC2317
    terraform() { timeout 300 "$terraform_command" "$@" < /dev/null; }
}

# Prints the path of a stripped copy of the binary under test: ALLUVIUM_PROGRAM, or else the newest
# one in cargo's target directory. Debug symbols would be two thirds of an image or a package.
program() {
    local found=${ALLUVIUM_PROGRAM:-} built
    if [ -z "$found" ]; then
        for built in "${CARGO_TARGET_DIR:-$root/target}"/{release,debug}/alluvium; do
            if [ -x "$built" ] && { [ -z "$found" ] || [ "$built" -nt "$found" ]; }; then
                found=$built
            fi
        done
    fi
    [ -n "$found" ] || return 1
    local kept=$cache/program/alluvium lock
    # Scripts run side by side, and only one of them may write the copy.
    exec {lock}> "$cache/program.lock"
    flock "$lock"
    if [ "$(stat --format '%n %Y %s' "$found")" != "$(cat "$kept.from" 2> /dev/null)" ]; then
        mkdir -p "$cache/program"
        strip -o "$kept.new" "$found"
        mv "$kept.new" "$kept"
        stat --format '%n %Y %s' "$found" > "$kept.from"
    fi
    exec {lock}>&-
    printf '%s\n' "$kept"
}

# Prints the version that a binary reports.
version_of() { "$1" version | sed -n 's/^alluvium \([0-9][^ ]*\).*/\1/p'; }

# Runs a command from docs/DEPLOY.md verbatim in the current directory. Write each call on one line
# with single quotes, because documents.sh searches for that form.
walk() {
    grep --quiet --fixed-strings --line-regexp -- "$1" "$root/docs/DEPLOY.md" \
        || fail "docs/DEPLOY.md does not contain: $1"
    printf '+ %s\n' "$1"
    eval "$1"
}
