#!/usr/bin/env bash
# Installs the Python environments and the tools of the scripts in this directory into the cache.
# Each script also installs what it needs, but two that run at the same time must find it there.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR source=lib.sh
. "$(dirname "$0")/lib.sh"

status=0
for file in "$root"/deploy/test/requirements-*.txt; do
    name=$(basename "$file" .txt)
    venv "${name#requirements-}" > /dev/null || status=1
done
for tool in "${!conda_packages[@]}"; do
    if ! install_tool "$tool"; then
        printf '%s could not be fetched from conda-forge: put it on PATH\n' "$tool" >&2
        status=1
    fi
done
exit "$status"
