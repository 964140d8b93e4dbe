#!/bin/sh
# Rolls out a DaemonSet of vipcast; see docs/operate/upgrading.md and docs/operate/changes.md.
set -eu

# Without a timeout, this waits for a rollout. With one, it fails if an earlier rollout has not finished.
rollout_status() {
    kubectl -n kube-system rollout status daemonset "$@"
}

# services FILE: applies the output of `vipcast manifest services`, unless more than the image would change.
upgrade_services() {
    rollout_status vipcast-services --timeout 30s
    image=$(kubectl -n kube-system get daemonset vipcast-services -o 'jsonpath={.spec.template.spec.containers[0].image}')
    version=$(kubectl -n kube-system get daemonset vipcast-services -o 'jsonpath={.metadata.labels.app\.kubernetes\.io/version}')
    sed -e "s,image: .*,image: $image," -e "s,\(app.kubernetes.io/version:\) .*,\1 \"$version\"," "$1" | kubectl diff -f -
    kubectl apply -f "$1"
    rollout_status vipcast-services
}

# kustomize DIRECTORY IMAGE: the previous DaemonSet remains as daemonset.yaml.old, also if this is repeated.
upgrade_kustomization() {
    rollout_status kube-vip-ds --timeout 30s
    grep -q "image: $2\$" "$1/daemonset.yaml" || sed -i.old "s,image: .*,image: $2," "$1/daemonset.yaml"
    kubectl apply -k "$1"
    rollout_status kube-vip-ds
}

set_max_unavailable() {
    kubectl -n kube-system patch daemonset "$name" -p '{"spec":{"updateStrategy":{"rollingUpdate":{"maxUnavailable":'"$1"'}}}}'
}

# all-at-once DAEMONSET COMMAND..: runs a command that changes the DaemonSet, while all its pods may be unavailable.
# Load the image on all nodes first. An applied manifest must have neither `updateStrategy` nor `resourceVersion`.
# If the last patch fails, repeat this, or every later rollout replaces all pods at once.
replace_all_at_once() {
    name=$1
    shift
    "$@" --dry-run=server
    trap 'set_max_unavailable 1' EXIT
    trap 'exit 1' HUP INT TERM
    set_max_unavailable '"100%"'
    "$@"
    rollout_status "$name" --timeout 5m
}

case "${1:-} $#" in
    "services 2") upgrade_services "$2" ;;
    "kustomize 3") upgrade_kustomization "$2" "$3" ;;
    "all-at-once "[3-9] | "all-at-once "??) shift && replace_all_at_once "$@" ;;
    *) echo "usage: $0 services FILE | kustomize DIRECTORY IMAGE | all-at-once DAEMONSET COMMAND.." >&2 && exit 2 ;;
esac
