#!/usr/bin/env bash
# Stands in for a load balancer in the clients' network namespace of ansible.sh. While a node is
# drained, new connections to its PostgreSQL port are refused, so the clients use another node.
#
#   balancer.sh drain|activate ADDRESS
set -euo pipefail

address=${2:?the address of a node}
if [ "$1" = activate ]; then
    exec ip netns exec depctl nft delete table ip balancer
fi
ip netns exec depctl nft --file - << RULES
table ip balancer {
    chain output {
        type filter hook output priority 0
        ip daddr $address tcp dport 7432 tcp flags syn reject with tcp reset
    }
}
RULES
for _ in $(seq 300); do
    [ -n "$(ip netns exec depctl ss --no-header --tcp state connected exclude time-wait \
        dst "$address:7432")" ] || exit 0
    sleep 0.1
done
echo "the connections to $address have not ended" >&2
exit 1
