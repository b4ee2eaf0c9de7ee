#!/usr/bin/env bash
# Tests the Debian package and its unit under a real systemd, on a minimal Debian without the
# checkout: installation, start-up, hardening, recovery from a kill, upgrade and removal.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR source=lib.sh
. "$(dirname "$0")/lib.sh"

program=$(program) || skip_all 'package: no binary found; run cargo build'
for tool in dpkg-deb dpkg-shlibdeps debootstrap systemd-nspawn ip ssh; do
    has "$tool" || skip_all "package: $tool is not installed"
done
ip netns add depprobe 2> /dev/null || skip_all 'package: not permitted to create network namespaces'
ip netns del depprobe

work=$(mktemp -d)
hosts=$root/deploy/test/hosts.sh
trap '"$hosts" "$work" down; rm -rf "$work"' EXIT
on() { "$hosts" "$work" ssh 1 "$@"; }
sql() { on alluvium sql --format json -e "\"$1\""; }

say 'build'
export DEB_COMPRESSION=gzip
mkdir -p "$work/repository/target/debug"
cp -r "$root/deploy" "$work/repository/"
cp -p "$program" "$work/repository/target/debug/alluvium"
cd "$work/repository"
walk 'deploy/debian/build.sh target/debug/alluvium .'
package=$(find "$work/repository" -maxdepth 1 -name '*.deb')
again=$(deploy/debian/build.sh target/debug/alluvium again)
cmp "$package" "$again" || fail 'the package is not reproducible'
pass "$(basename "$package"), $(($(stat --format %s "$package") / 1000000)) MB, reproducible"
depends=$(dpkg-deb --field "$package" Depends)
[[ $depends == *'libc6 (>= '*'libstdc++6 (>= '* ]] || fail "linked libraries are missing: $depends"
pass "depends on $depends"
deploy/release.sh target/debug/alluvium handed-out scratch > "$work/release.log" 2>&1 \
    || { tail -20 "$work/release.log"; fail 'deploy/release.sh'; }
(cd handed-out && sha256sum --check --quiet SHA256SUMS) || fail 'SHA256SUMS does not match'
tar --list --gzip --file handed-out/alluvium-*-"$(uname -m)".tar.gz | grep 'usr/bin/alluvium$' > /dev/null \
    || fail 'the archive lacks the binary'
pass "release: $(wc -l < handed-out/SHA256SUMS) files"
if has lintian; then
    lintian --allow-root --fail-on error --suppress-tags no-changelog "$package" > "$work/lintian" \
        || { cat "$work/lintian"; fail 'lintian'; }
    pass 'lintian finds no error'
fi

say 'a host'
"$hosts" "$work" up 1
cp "$package" "$work/host1/tree/var/tmp/alluvium.deb"
# The documented commands run on the host, in the directory with the package.
cp "$package" "$work/host1/tree/var/tmp/alluvium_0.2.0_amd64.deb"
sudo() { on "cd /var/tmp && sudo $*"; }
alluvium() { on alluvium "$@"; }
walk 'sudo dpkg --install ./alluvium_0.2.0_amd64.deb' > /dev/null
on systemctl --quiet is-active alluvium && fail 'the package starts a node'
[ "$(on stat --format %U:%G:%a /etc/alluvium/alluvium.toml)" = root:alluvium:640 ] \
    || fail 'the configuration has the wrong owner or mode'
pass 'installed; nothing runs'
on test -s /usr/share/bash-completion/completions/alluvium || fail 'the bash completion is missing'
on "zcat /usr/share/man/man1/alluvium-node.1.gz | grep --quiet decommission" \
    || fail 'the man page for alluvium node is missing'
on alluvium generate systemd | on cmp - /lib/systemd/system/alluvium.service \
    || fail 'the binary generates a different unit than the package contains'
on alluvium check --data-dir /var/tmp/none -o json | grep --quiet '"fit":true' \
    || fail 'alluvium check fails on a fresh machine'
pass 'completions, man pages and unit are installed, and alluvium check passes'

say 'start'
walk 'sudo systemctl enable --now alluvium' > "$work/start.log" 2>&1 || { on journalctl --no-pager -u alluvium; fail start; }
on /usr/bin/python3 -c "'
import urllib.request
assert urllib.request.urlopen(\"http://127.0.0.1:7402/readyz\").status == 200'" \
    || fail 'systemctl start returned before the node was ready'
pass 'systemctl start returns when the node is ready'
walk 'alluvium status' | grep --quiet '^node ' || fail 'alluvium status lists no node'
sql 'CREATE STREAM s (n BIGINT NOT NULL)' > /dev/null
sql 'INSERT INTO s VALUES (1), (2), (3)' > /dev/null
[ "$(sql 'SELECT count(*) AS c FROM s')" = '[{"c":3}]' ] || fail 'the query returns a wrong count'
pass 'the node serves SQL under its hardened unit'
pid=$(on systemctl show --property MainPID --value alluvium)
niceness=$(on "cat /proc/$pid/task/*/stat" | awk '$2 == "(segment-cut)" { print $19 }')
[ "$niceness" = 10 ] || fail "the unit blocks priority changes: seal thread at nice $niceness"
exposure=$(on systemd-analyze security --no-pager alluvium | sed -n 's/.*Overall.*: \([0-9.]*\).*/\1/p')
on systemd-analyze security --threshold=15 --no-pager alluvium > /dev/null \
    || fail "the unit's exposure score is $exposure, above 1.5"
pass "exposure $exposure"
owner=$(on stat --format %U:%a /var/lib/alluvium)
[ "$owner" = alluvium:700 ] || fail "the data directory is $owner"

say 'kill -9'
pid=$(on systemctl show --property MainPID --value alluvium)
on kill -9 "$pid"
back() {
    [ "$(on systemctl show --property NRestarts --value alluvium)" = 1 ] \
        && on systemctl --quiet is-active alluvium
}
eventually 30 back
[ "$(sql 'SELECT count(*) AS c FROM s')" = '[{"c":3}]' ] || fail 'events are gone'
pass 'systemd restarts the node and its events survive'

say 'upgrade, stop, purge'
pid=$(on systemctl show --property MainPID --value alluvium)
on dpkg --install /var/tmp/alluvium.deb > /dev/null
[ "$(on systemctl show --property MainPID --value alluvium)" = "$pid" ] \
    || fail 'an upgrade of the package restarted the node'
on systemctl stop alluvium
result=$(on systemctl show --property Result,ExecMainStatus alluvium | tr '\n' ' ')
[ "$result" = 'Result=success ExecMainStatus=0 ' ] || fail "unclean stop: $result"
on dpkg --purge alluvium > /dev/null 2>&1
on test -d /var/lib/alluvium/segments || fail 'purging the package removed events'
on test ! -e /etc/alluvium/alluvium.toml || fail 'purging the package left its configuration'
pass 'an upgrade does not restart, a stop is clean, a purge keeps the events'
[ "$(on systemctl --failed --no-legend | wc -l)" = 0 ] || fail 'the host has failed units'
finish
