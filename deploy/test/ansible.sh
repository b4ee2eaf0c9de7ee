#!/usr/bin/env bash
# Tests the Ansible collection on hosts that run systemd. Three hosts form a cluster and are
# restarted and upgraded under load, with tables, views, a source and a Kafka group. A fourth joins,
# one loses power and one is decommissioned. Finally a backup is restored into a cluster with TLS.
#
#   ansible.sh lint        only lints the collection, which takes seconds
#   ansible.sh [PREVIOUS]  the binary to upgrade from; defaults to the binary under test
set -euo pipefail
# shellcheck source-path=SCRIPTDIR source=lib.sh
. "$(dirname "$0")/lib.sh"

previous=${1:+$(realpath "$1")}
environment=$(venv ansible) || skip_all 'ansible: ansible-core could not be installed'
export PATH=$environment/bin:$PATH NO_COLOR=1 ANSIBLE_NOCOLOR=1
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export ANSIBLE_HOME=$work/home ANSIBLE_LOCAL_TEMP=$work/home/tmp

say 'lint'
# Work on a copy, because the linter writes files into the collection.
mkdir -p "$work/alluvium"
cp -r "$root/ansible" "$work/alluvium/cluster"
cd "$work/alluvium/cluster"
ansible-lint --offline --nocolor . > "$work/lint.log" 2>&1 || { cat "$work/lint.log"; fail lint; }
pass 'ansible-lint, profile production'
ansible-galaxy collection build --output-path "$work" . > /dev/null
ansible-galaxy collection install --offline --collections-path "$work/collections" \
    "$work"/alluvium-cluster-*.tar.gz > /dev/null 2>&1
export ANSIBLE_COLLECTIONS_PATH=$work/collections
for playbook in playbooks/*.yml; do
    ansible-playbook --inventory inventory.example.yml --syntax-check "$playbook" > /dev/null 2>&1
    ansible-playbook --inventory inventory.example.yml --syntax-check \
        "alluvium.cluster.$(basename "$playbook" .yml)" > /dev/null 2>&1 \
        || fail "$playbook cannot be run from the installed collection"
done
pass "$(find playbooks -name "*.yml" | wc -l) playbooks, as files and from the installed collection"
molecule syntax > "$work/molecule.log" 2>&1 || { cat "$work/molecule.log"; fail 'molecule syntax'; }
pass 'the molecule scenario passes its syntax check'
if [ "${1:-}" = lint ]; then
    finish
    exit 0
fi

program=$(program) || skip_all 'ansible: no binary found; run cargo build'
for tool in dpkg-deb dpkg-shlibdeps debootstrap systemd-nspawn ip nft ss ssh; do
    has "$tool" || skip_all "ansible: $tool is not installed"
done
clients_python=${XDG_CACHE_HOME:-$HOME/.cache}/alluvium/clients-venv/bin/python
[ -x "$clients_python" ] || skip_all 'ansible: the clients are not installed; run cargo xtask setup'
ip netns add depprobe 2> /dev/null || skip_all 'ansible: not permitted to create network namespaces'
ip netns del depprobe
hosts=$root/deploy/test/hosts.sh
trap 'jobs -p | xargs --no-run-if-empty kill || true; "$hosts" "$work" down; rm -rf "$work"' EXIT
on() { "$hosts" "$work" ssh "$@"; }

say 'hosts'
export DEB_COMPRESSION=gzip
package=$("$root/deploy/debian/build.sh" "${previous:-$program}" "$work/package")
next=$(DEB_REVISION=+next "$root/deploy/debian/build.sh" "$program" "$work/package")
"$hosts" "$work" up 4
export ANSIBLE_PRIVATE_KEY_FILE=$work/id ANSIBLE_HOST_KEY_CHECKING=false
security='node_insecure: true'
balancer=''
inventory() {
    {
        printf 'node:\n  hosts:\n'
        for n in "$@"; do
            printf '    host%s: { ansible_host: 10.98.0.%s, node_zone: rack%s }\n' \
                "$n" $((10 + n)) "$n"
        done
        printf '  vars: { ansible_user: root, node_package: %s, %s' "$package" "$security"
        printf ', node_kafka_port: 9092, node_connect_allow: ["10.98.0.1:5432"]'
        printf '%s' "$balancer"
        printf ', node_secret_key: 0123456789abcdef0123456789abcdef'
        printf ', node_memory: 64MB, node_ready_seconds: 60 }\n'
    } > "$work/inventory.yml"
}
play() {
    local playbook=$1
    shift
    "$hosts" "$work" run ansible-playbook --inventory inventory.yml \
        "ansible/playbooks/$playbook.yml" "$@" > "$work/$playbook.log" 2>&1
}
# The documented commands run in the directory with the inventory and the collection.
cd "$work"
cp -r "$root/ansible" "$work/ansible-of-the-repository"
ln -s ansible-of-the-repository ansible
cp "$next" next.deb
ansible-playbook() { "$hosts" "$work" run ansible-playbook "$@"; }
must() { "$@" > "$work/walk.log" 2>&1 || { tail -60 "$work/walk.log"; fail "$*"; }; }
must_play() { play "$@" || { tail -60 "$work/$1.log"; fail "$1"; }; }
changes() { sed -n 's/^host.* changed=\([0-9]*\) .*/\1/p' "$work/$1.log" | paste -sd+ | bc; }
sql() { on "$1" alluvium sql --format json -e "\"$2\""; }
pids() { for n in "$@"; do on "$n" systemctl show --property MainPID --value alluvium; done; }
# Runs the molecule scenario: converge, check idempotence, verify the cluster.
scenario() {
    (cd "$work/ansible" && ALLUVIUM_INVENTORY=$work/inventory.yml "$hosts" "$work" run \
        molecule test --destroy never) > "$work/molecule.log" 2>&1 \
        || { tail -60 "$work/molecule.log"; fail molecule; }
}
# under_load ADDRESSES STEP [ADDRESSES_THAT_THE_STEP_STOPS]
under_load() {
    local addresses=$1 step=$2 stopped=${3:-}
    # shellcheck disable=SC2086
    STOPPED=$stopped "$hosts" "$work" run python3 "$root/deploy/test/load.py" "$program" load 3600 \
        $addresses > "$work/load.json" 2> "$work/load.err" &
    local load=$!
    "$step"
    # Each wrapper script execs the next, so this is the process id of load.py.
    kill -TERM "$load"
    wait "$load" || { cat "$work/load.err" "$work/load.json"; fail 'the load generator reported failures'; }
    cat "$work/load.json"
}
three='10.98.0.11:7400 10.98.0.12:7400 10.98.0.13:7400'

say 'preflight'
inventory 1 2 3
play site -e node_insecure=false && fail 'site.yml succeeds without node_insecure'
grep --quiet 'set node_insecure: true in the inventory' "$work/site.log" \
    || { tail -30 "$work/site.log"; fail 'the error message names no remedy'; }
play site -e node_memory_min_mb=999999999 && fail 'site.yml succeeds with too little memory'
play site -e node_client_port=high && fail 'a non-numeric port is accepted'
pass 'preflight checks fail before anything is changed'

say 'install'
must walk 'ansible-playbook --inventory inventory.yml ansible/playbooks/site.yml'
cp "$work/walk.log" "$work/site.log"
pass "three nodes installed with $(changes site) changes"
sql 1 'CREATE STREAM load (n BIGINT NOT NULL) PARTITION BY (n) WITH (partitions = 4)' > /dev/null
# A stream that is configured with one replica must not block restarts.
sql 1 'CREATE STREAM alone (n BIGINT NOT NULL) PARTITION BY (n)
    WITH (partitions = 1, replicas = 1)' > /dev/null
declare -A views=(
    [by_rest]='SELECT n % 7 AS rest, count(*) AS c, min(n) AS low, max(n) AS high FROM load GROUP BY n % 7'
    [by_size]='SELECT n % 2 AS rest, count(*) AS c, sum(n % 1000) AS s FROM load WHERE n % 3 = 0 GROUP BY n % 2'
)
for view in "${!views[@]}"; do
    sql 1 "CREATE MATERIALIZED VIEW $view AS ${views[$view]}" > /dev/null
done
[ "$(sql 3 'SELECT count(*) AS c FROM system.nodes WHERE alive')" = '[{"c":3}]' ] \
    || fail 'the nodes did not form a cluster of three'
before=$(pids 1 2 3)
must_play site
[ "$(changes site)" = 0 ] || { cat "$work/site.log"; fail 'a second run changes something'; }
[ "$(pids 1 2 3)" = "$before" ] || fail 'a second run restarts nodes'
pass 'a second run changes nothing'
scenario
pass 'molecule confirms idempotence and cluster membership'
mapfile -t before < <(pids 1 2 3)
must_play site -e '{"node_log": "info,alluvium=info"}' --limit host2
mapfile -t after < <(pids 1 2 3)
[ "${before[0]} ${before[2]}" = "${after[0]} ${after[2]}" ] || fail 'other nodes were restarted'
[ "${before[1]}" != "${after[1]}" ] || fail 'a changed configuration did not restart its node'
must_play site
pass 'only the node whose configuration changed is restarted'

say 'rolling restart under load'
mapfile -t before < <(pids 1 2 3)
restart_all() {
    must walk 'ansible-playbook --inventory inventory.yml ansible/playbooks/rolling_restart.yml'
}
under_load "$three" restart_all "$three"
mapfile -t after < <(pids 1 2 3)
for n in 0 1 2; do
    [ "${before[$n]}" != "${after[$n]}" ] || fail "host$((n + 1)) was not restarted"
done
pass 'every node restarted, no request failed, no acknowledged event lost'

say 'rolling upgrade under load'
# A node of the previous release fails the PostgreSQL statements that are running when it stops.
balancer=", node_drain_command: [$root/deploy/test/balancer.sh, drain]"
balancer="$balancer, node_activate_command: [$root/deploy/test/balancer.sh, activate]"
inventory 1 2 3
upgrade_all() {
    must walk 'ansible-playbook --inventory inventory.yml ansible/playbooks/upgrade.yml -e node_package=next.deb'
}
PYTHONPATH=$root/cluster-tests/e2e "$hosts" "$work" run "$clients_python" -B -m upgrades.application \
    --own-host 10.98.0.1 --ready-file "$work/application.ready" 10.98.0.1{1,2,3} &
application=$!
eventually 120 test -e "$work/application.ready"
under_load "$three" upgrade_all "$three"
has_new_version() {
    [ "$(sql 1 'SELECT min(cluster_version) > 10 AS new FROM system.nodes')" = '[{"new":true}]' ]
}
eventually 60 has_new_version
kill -TERM "$application" || fail 'the application has ended early'
wait "$application" || fail 'a request of the application failed'
pass 'tables, views, a source and a Kafka group went on, and none of their requests failed'
for n in 1 2 3; do
    # shellcheck disable=SC2016
    version=$(on "$n" dpkg-query --show --showformat '\${Version}' alluvium)
    case $version in *+next) ;; *) fail "host$n has $version" ;; esac
    on "$n" readlink "/proc/$(pids "$n")/exe" | grep --quiet deleted && fail "host$n runs the old binary"
done
pass 'every node runs the new package, no request failed, no acknowledged event lost'
play site && fail 'site.yml installs the former package again'
grep --quiet 'is installed. An older release' "$work/site.log" \
    || { tail -30 "$work/site.log"; fail 'site.yml does not say that the package is older'; }
package=$next
balancer=''
inventory 1 2 3
pass 'an inventory with the former package does not undo the upgrade'
for view in "${!views[@]}"; do
    expected=$(sql 1 "${views[$view]} ORDER BY rest")
    [ "$expected" != '[]' ] || fail "the query of $view has no rows"
    for n in 1 2 3; do
        found=$(sql "$n" "SELECT * FROM $view ORDER BY rest")
        [ "$found" = "$expected" ] || fail "$view on host$n is $found, not $expected"
    done
done
pass 'on every node, every view equals its query'

say 'metrics and Kafka ports, tiered storage, allowed connections and scheduled backups'
# shellcheck disable=SC2016
features='{"node_metrics_port": 7403, "node_connect_allow": ["127.0.0.1:5432"],
    "node_tier_url": "s3://events/tier", "node_backup_url": "/srv/backups",
    "node_backup_schedule": "minutely", "node_environment": {"EXAMPLE": "a \"b\" $c",
    "AWS_ENDPOINT_URL": "http://127.0.0.1:9", "AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"}}'
on 1 install -d -o alluvium /srv/backups
must_play site -e "$features"
"$hosts" "$work" run curl -fs http://10.98.0.12:7403/readyz > /dev/null || fail 'no metrics port'
"$hosts" "$work" run python3 "$root/deploy/test/brokers.py" 10.98.0.1{1,2,3}:9092 \
    || fail 'the Kafka ports'
on 2 "tr '\\0' '\\n' < /proc/$(pids 2)/environ" | grep --line-regexp --fixed-strings \
    "EXAMPLE=a \"b\" \$c" > /dev/null || fail 'the node lacks its environment'
backed_up() { on 1 alluvium backup list --verify /srv/backups | grep backup-; }
eventually 150 backed_up
on 2 systemctl is-active --quiet alluvium-backup.timer && fail 'two hosts take backups'
must_play site -e "$features"
[ "$(changes site)" = 0 ] || { cat "$work/site.log"; fail 'a second run changes something'; }
must_play site
on 1 systemctl is-active --quiet alluvium-backup.timer && fail 'the timer outlives its setting'
pass 'the nodes start with the settings, and the timer takes a backup'

say 'waiting for new machines'
mkdir -p terraform/examples/cloud
cp inventory.yml terraform/examples/cloud/
cd terraform/examples/cloud
must walk 'ansible-playbook --inventory inventory.yml ../../../ansible/playbooks/wait.yml'
cd "$work"
on 2 'echo the package is for another processor > /var/log/alluvium-install.failed'
play wait && fail 'wait.yml passes although an installation failed'
grep --quiet 'is not ready.*for another processor' "$work/wait.log" \
    || { tail -30 "$work/wait.log"; fail 'wait.yml gives no reason'; }
grep --quiet 'host[13] is not ready' "$work/wait.log" && fail 'wait.yml blames a healthy node'
on 2 rm /var/log/alluvium-install.failed
pass 'wait.yml passes on a healthy cluster, and reports a failed installation'

say 'scale out'
inventory 1 2 3 4
mapfile -t before < <(pids 1 2 3)
add_one() {
    must walk 'ansible-playbook --inventory inventory.yml ansible/playbooks/scale_out.yml'
}
under_load "$three" add_one
mapfile -t after < <(pids 1 2 3)
[ "${before[*]}" = "${after[*]}" ] || fail 'the other nodes were restarted'
held=$(sql 1 "SELECT replicas FROM system.nodes WHERE name = 'host4' AND alive")
[ "$held" != '[{"replicas":0}]' ] || fail 'the fourth node holds no replicas'
must_play site
[ "$(changes site)" = 0 ] || { cat "$work/site.log"; fail 'site.yml changes the grown cluster'; }
pass "the fourth node has its share of replicas: $held"

say 'power loss of one host'
cut_and_boot() {
    "$hosts" "$work" cut 3
    # Stay down until the failure is detected, so that the load continues on new owners.
    eventually 60 sh -c "'$hosts' '$work' ssh 1 alluvium status --format json \
        | python3 -c 'import json, sys
sys.exit(all(node[\"alive\"] for node in json.load(sys.stdin)[\"nodes\"]))'"
    "$hosts" "$work" up 4
    must_play site
}
under_load "$three 10.98.0.14:7400" cut_and_boot 10.98.0.13:7400
pass 'the host reboots and its node rejoins; no acknowledged event lost'

say 'decommission'
play decommission -e leaving=nobody && fail 'an unknown host is accepted'
take_one() {
    must walk 'ansible-playbook --inventory inventory.yml ansible/playbooks/decommission.yml -e leaving=host2'
}
under_load '10.98.0.11:7400 10.98.0.13:7400 10.98.0.14:7400' take_one
names=$(sql 1 "SELECT string_agg(name, ' ' ORDER BY name) AS names FROM system.nodes")
[ "$names" = '[{"names":"host1 host3 host4"}]' ] || fail "the cluster has $names"
# A decommissioned node exits with an error, so its unit may be in either state.
state=$(on 2 'systemctl is-active alluvium; systemctl is-enabled alluvium' | paste -sd' ' || true)
case $state in
    'inactive disabled' | 'failed disabled') ;;
    *) fail "the unit of the decommissioned node is $state" ;;
esac
inventory 1 3 4
play decommission -e leaving=host3 && fail 'shrinking below three nodes needs no confirmation'
pass 'three of four remain'

say 'backup'
play backup && fail 'a backup without a destination is accepted'
must walk 'ansible-playbook --inventory inventory.yml ansible/playbooks/backup.yml -e backup_to=/var/backups/alluvium'
events=$(sql 1 'SELECT count(*) AS c, sum(CAST(n AS NUMERIC(38, 0))) AS s FROM load')
pass "backed up $events"

say 'uninstall'
play uninstall && fail 'uninstall needs no confirmation'
must walk 'ansible-playbook --inventory inventory.yml ansible/playbooks/uninstall.yml -e uninstall=yes'
on 1 test ! -e /usr/bin/alluvium || fail 'the binary is still installed'
on 1 test -d /var/lib/alluvium/segments || fail 'the events are gone'
pass 'the binary is removed and the events are kept'

say 'restore, with certificates'
play restore -e restore_from=/var/backups/alluvium && fail 'a restore overwrites existing data'
must_play uninstall -e uninstall=yes -e uninstall_events=yes
security="node_certs_dir: /etc/alluvium/certs, node_admin_password_file: /etc/alluvium/admin.password"
security="$security, node_certs_program: $program, node_certs_hosts: [events.example.org]"
inventory 1 3 4
must walk 'ansible-playbook --inventory inventory.yml ansible/playbooks/tls.yml'
openssl x509 -in certs/host1/node.crt -noout -text | grep DNS:events.example.org > /dev/null \
    || fail 'a certificate lacks the name from node_certs_hosts'
must_play tls
[ "$(changes tls)" = 0 ] || { cat "$work/tls.log"; fail 'a second run changes certificates'; }
must walk 'ansible-playbook --inventory inventory.yml ansible/playbooks/restore.yml -e restore_from=/var/backups/alluvium'
as_admin='ALLUVIUM_CERTS_DIR=/etc/alluvium/certs ALLUVIUM_USER=admin'
as_admin="$as_admin ALLUVIUM_PASSWORD_FILE=/etc/alluvium/admin.password"
restored=$(on 4 "$as_admin" alluvium sql --format json \
    -e "'SELECT count(*) AS c, sum(CAST(n AS NUMERIC(38, 0))) AS s FROM load'")
[ "$restored" = "$events" ] || fail "backed up $events but restored $restored"
scenario
pass "every event is restored: $restored"
finish
