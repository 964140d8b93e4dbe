#!/bin/sh
# Moves a node's pods and then its addresses, or lets it serve again; see docs/operate/operations.md#draining-a-node.
set -eu

# in_pods NODE COMMAND: runs `vipcast COMMAND` in each of the node's vipcast pods.
in_pods() {
    all=$(kubectl -n kube-system get pods --field-selector "spec.nodeName=$1" -o name)
    pods=$(echo "$all" | grep -E '/(vipcast|kube-vip)') || echo "$0: $1 has no pod of vipcast" >&2
    for pod in $pods; do
        kubectl -n kube-system exec "$pod" -- /vipcast "$2"
    done
}

case "${1:-} $#" in
    "--undo 2")
        in_pods "$2" undrain
        kubectl uncordon "$2"
        ;;
    [!-]*" 1")
        kubectl drain "$1" --ignore-daemonsets
        in_pods "$1" drain
        [ -n "$pods" ]
        ;;
    *) echo "usage: $0 [--undo] NODE" >&2 && exit 2 ;;
esac
