#!/bin/sh
# kube-vip-daemonset.sh IMAGE: gives the DaemonSet kube-vip-ds vipcast's image, and waits for the rollout.
# See docs/install/from-kube-vip.md#daemonset.
set -eu

die() {
    echo "$0: $*" >&2
    exit 1
}

image=${1:?usage: $0 IMAGE}
container=$(kubectl -n kube-system get daemonset kube-vip-ds -o 'jsonpath={.spec.template.spec.containers[?(@.name=="kube-vip")]}')
[ -n "$container" ] || die "kube-vip-ds has no container named kube-vip"

# kube-vip has one Lease per Service, and vipcast records all owners in one. A mixed cluster would have two owners.
if echo "$container" | grep -Eiq '"svc_election","value":"[t1]|servicesElection("|=[t1])'; then
    die "with svc_election, all pods must be replaced at once; give the patch command of this script to rollout.sh all-at-once"
fi

# kube-vip's pull policy, Always, cannot start an imported image.
kubectl -n kube-system patch daemonset kube-vip-ds -p '{"spec": {"template": {"spec": {"containers": [
    {"name": "kube-vip", "image": "'"$image"'", "imagePullPolicy": "IfNotPresent"}]}}}}'
kubectl -n kube-system rollout status daemonset kube-vip-ds --timeout 10m
