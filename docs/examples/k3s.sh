#!/bin/sh
# Prints the RBAC objects and control-plane DaemonSet for the server/manifests directory of k3s or RKE2.
# Arguments are passed to `vipcast manifest`. The interface lo selects BGP; any other selects ARP:
#   vipAddress=10.88.0.40 vipInterface=lo sh k3s.sh --localAS 65000 --bgppeers 10.77.0.1:65001 --bgpHoldTimer 9
#   vipAddress=192.168.0.75 vipInterface=ens192 sh k3s.sh
set -eu
: "${vipAddress:?set it to the VIP}" "${vipInterface:?set it to the LAN interface, or to lo for BGP}"
mode=--arp
[ "$vipInterface" != lo ] || mode=--bgp
rbac=$(vipcast manifest rbac "$@")
daemonset=$(vipcast manifest daemonset --inCluster --taint --controlplane $mode --leaderElection \
    --address "$vipAddress" --interface "$vipInterface" "$@")
printf '%s\n---\n%s\n' "$rbac" "$daemonset"
