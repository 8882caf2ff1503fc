#!/bin/sh
# Runs a command in a network namespace whose loopback silently drops mDNS, as some containers do.
rules='table inet no_mdns { chain input { type filter hook input priority 0; udp dport 5353 drop; }; }'
exec sh "$(dirname "$0")/isolated.sh" sh -c 'PATH=$PATH:/usr/sbin nft "$0" && exec "$@"' "$rules" "$@"
