#!/bin/sh
# Prints the RBAC objects and control-plane DaemonSet for the server/manifests directory of k3s or RKE2.
# Arguments are passed to `vipcast manifest`. The interface lo selects BGP; any other selects ARP:
#   vipAddress=10.88.0.40 vipInterface=lo sh k3s.sh --localAS 65000 --bgppeers 10.77.0.1:65001 --bgpPeerOptions '*;bfd'
#   vipAddress=192.168.0.75 vipInterface=ens192 sh k3s.sh
#
# The default lease does not outlast an election in their etcd. The pods therefore get the timers for slow disks, unless
# you set a lease timer or turn heartbeats off. See docs/install/other-platforms.md#failover-on-k3s-and-rke2.
set -eu
: "${vipAddress:?set it to the VIP}" "${vipInterface:?set it to the LAN interface, or to lo for BGP}"
mode=--arp
[ "$vipInterface" != lo ] || mode=--bgp

# Find the user's timers. As in vipcast, a variable takes precedence over a flag.
own_timers=${vip_leaseduration:-}${vip_renewdeadline:-}${vip_retryperiod:-}
heartbeat=${vip_heartbeat_interval:-}
file=${config_file:-}
previous=
for argument in "$@"; do
    case $previous in --heartbeatInterval | --config-file) argument=$previous=$argument ;; esac
    case $argument in
        --leaseDuration* | --leaseRenewDuration* | --leaseRetry*) own_timers=yes ;;
        --heartbeatInterval=*) heartbeat=${vip_heartbeat_interval:-${argument#*=}} ;;
        --config-file=*) file=${config_file:-${argument#*=}} ;;
    esac
    previous=$argument
done
# Flags would override the file's timers, and a file that exists only on the nodes may have some.
if [ -n "$file" ]; then
    keys='leaseDuration|renewDeadline|retryPeriod|heartbeatMilliseconds'
    if [ ! -r "$file" ] || grep -v '^[[:space:]]*#' "$file" | grep -Eiq "$keys"; then own_timers=yes; fi
fi

if [ -z "$own_timers" ] && [ "$heartbeat" != 0 ]; then
    set -- --leaseDuration 15 --leaseRenewDuration 10 --leaseRetry 2 "$@"
    [ -n "$heartbeat" ] || set -- --heartbeatInterval 100 "$@"
fi

rbac=$(vipcast manifest rbac "$@")
daemonset=$(vipcast manifest daemonset --inCluster --taint --controlplane $mode --leaderElection \
    --address "$vipAddress" --interface "$vipInterface" "$@")
printf '%s\n---\n%s\n' "$rbac" "$daemonset"
