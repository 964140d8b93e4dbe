#!/bin/sh
# The steps of docs/install/from-metallb.md. Each stops at its first failure, and otherwise prints "done".
# Needs kubectl, jq, Helm and vipcast, and `helm repo add metallb https://metallb.github.io/metallb`.
#
#   FLAGS              further flags of vipcast, the same for every step
#   IMAGE              vipcast's image, if it is not the default
#   METALLB_NAMESPACE  MetalLB's namespace
#   IGNORE_UNREADY=1   hands addresses over although a pod is not ready, as when a node is down
#
# The names below are those of the Helm release "metallb". With the plain manifest, change them to "controller", "speaker"
# and "component=speaker". Do not delete that manifest as a whole, because it includes the CRDs and the namespace.
# In place of remove-metallb, delete its workloads, and run the last command of that step.
set -eu

readonly CONTROLLER=metallb-controller SPEAKER=metallb-speaker SPEAKER_LABEL=app.kubernetes.io/component=speaker
# Long enough for all nodes to see one change before the next. Otherwise a node closes its sessions in between.
readonly SETTLE_SECONDS=20

namespace=${METALLB_NAMESPACE:-metallb-system}
flags="--metallbNamespace $namespace ${FLAGS-}"
# The flags are split into words, but a peer option such as '*;bfd' is no file pattern.
set -f

die() {
    echo "$0: $*" >&2
    exit 1
}

handover() {
    sh "$(dirname "$0")/metallb-handover.sh" "$@"
}

# require_ready NAMESPACE DAEMONSET
require_ready() {
    [ -z "${IGNORE_UNREADY-}" ] || return 0
    kubectl -n "$1" get daemonset "$2" -o json | jq -en 'input.status | .numberReady == .desiredNumberScheduled' >/dev/null ||
        die "not all pods of $2 are ready"
}

# require_handed_over OPERATOR SELECTOR: all L2Advertisements have this operator for vipcast's label, and in a cluster
# with BGP no node matches the selector.
require_handed_over() {
    kubectl -n "$namespace" get l2advertisements -o json | jq -en --arg operator "$1" 'all(input.items[];
        .spec | contains({nodeSelectors: [{matchExpressions: [{key: "vipcast.io/speaker", $operator}]}]}))' >/dev/null ||
        die "the L2 addresses are not handed over"
    peers=$(kubectl -n "$namespace" get bgppeers.metallb.io -o name)
    nodes=$(kubectl get nodes -l "$2" -o name)
    [ -z "$peers" ] || [ -z "$nodes" ] || die "the BGP sessions of these nodes are not handed over: $nodes"
}

require_chart() {
    helm show chart metallb/metallb --version "$1" >/dev/null
}

# Only one program may allocate addresses. Without the controller, its webhook would refuse every edit.
stop_controller() {
    kubectl get validatingwebhookconfiguration metallb-webhook-configuration
    kubectl -n "$namespace" scale deployment $CONTROLLER --replicas 0
    kubectl delete validatingwebhookconfiguration metallb-webhook-configuration
}

# This DaemonSet tolerates all taints. One that is installed in another way needs the speakers' tolerations.
install_vipcast() {
    old=$(kubectl -n kube-system get daemonset kube-vip-ds --ignore-not-found -o yaml)
    ! echo "$old" | grep -q config_file || die "kube-vip-ds reads a configuration file; change it the way you installed it"
    vipcast manifest daemonset $flags --inCluster ${IMAGE:+--image "$IMAGE"} >vipcast-ds.yaml
    if echo "$old" | grep -q cp_enable; then
        grep -q cp_enable vipcast-ds.yaml || die "kube-vip-ds serves the control-plane VIP; add its flags to FLAGS"
    fi
    handover l2advertisements metallb
    handover bgppeers by-node
    vipcast manifest rbac $flags | kubectl apply -f -
    kubectl apply -f vipcast-ds.yaml
}

l2_to_vipcast() {
    require_ready kube-system kube-vip-ds
    vipcast check $flags --k8sConfigPath "${KUBECONFIG:-$HOME/.kube/config}" || [ $? = 2 ]
    handover l2advertisements vipcast
}

# remove_metallb VERSION: the upgrade takes the CRDs out of the release. The annotation alone does not protect them.
remove_metallb() {
    require_ready kube-system kube-vip-ds
    require_handed_over Exists 'vipcast.io/handover!=vipcast'
    require_chart "$1"
    [ -s metallb-values.yaml ] || helm -n "$namespace" get values metallb -o yaml >metallb-values.yaml
    crds=$(kubectl get crd -o name | grep -E '/[a-z0-9]+\.metallb\.io$')
    kubectl annotate --overwrite $crds helm.sh/resource-policy=keep
    helm -n "$namespace" upgrade metallb metallb/metallb --version "$1" --reuse-values --set crds.enabled=false
    helm -n "$namespace" uninstall metallb
    kubectl patch crd bgppeers.metallb.io --type merge -p '{"spec":{"conversion":{"strategy":"None","webhook":null}}}'
}

restore_selectors() {
    left=$(kubectl -n "$namespace" get daemonsets,pods -l $SPEAKER_LABEL -o name)
    [ -z "$left" ] || die "MetalLB's speakers remain: $left"
    handover l2advertisements reset
    handover bgppeers reset
    sleep $SETTLE_SECONDS
    kubectl label nodes --all vipcast.io/handover-
}

# install_metallb VERSION: reserves all announcements for vipcast first.
install_metallb() {
    [ -e metallb-values.yaml ] || die "metallb-values.yaml, which remove-metallb has written, is not in this directory"
    require_chart "$1"
    handover l2advertisements vipcast
    kubectl label --overwrite nodes --all vipcast.io/handover=vipcast
    sleep $SETTLE_SECONDS
    handover bgppeers by-node
    helm -n "$namespace" install metallb metallb/metallb --version "$1" -f metallb-values.yaml
}

remove_vipcast() {
    require_handed_over DoesNotExist vipcast.io/handover
    old=$(kubectl -n kube-system get daemonset kube-vip-ds -o yaml)
    ! echo "$old" | grep -Eq 'cp_enable|config_file' ||
        die "kube-vip-ds may serve the control-plane VIP; remove only MetalLB's namespace from its settings"
    kubectl -n kube-system delete daemonset kube-vip-ds
}

# restore_controller VERSION: also removes vipcast's annotation, so that a later migration probes the addresses again.
restore_controller() {
    left=$(kubectl -n kube-system get daemonsets,pods -l app.kubernetes.io/name=kube-vip-ds -o yaml)
    chart=$(kubectl -n kube-system get configmaps vipcast vipcast-services --ignore-not-found -o yaml)
    ! echo "$left $chart" | grep -qF "$namespace" || die "vipcast still reads MetalLB's objects"
    require_chart "$1"
    handover l2advertisements reset
    handover bgppeers reset
    kubectl annotate services --all --all-namespaces kube-vip.io/vipHost-
    helm -n "$namespace" upgrade metallb metallb/metallb --version "$1" --reuse-values
    kubectl -n "$namespace" scale deployment $CONTROLLER --replicas 1
}

case "${1:-} $#" in
    "stop-controller 1") stop_controller ;;
    "install-vipcast 1") install_vipcast ;;
    "l2-to-vipcast 1") l2_to_vipcast ;;
    "bgp-to-vipcast 2")
        require_ready kube-system kube-vip-ds
        handover node "$2" vipcast
        ;;
    "remove-metallb 2") remove_metallb "$2" ;;
    "restore-selectors 1") restore_selectors ;;
    "install-metallb 2") install_metallb "$2" ;;
    "l2-to-metallb 1")
        require_ready "$namespace" $SPEAKER
        handover l2advertisements back
        ;;
    "bgp-to-metallb 2")
        require_ready "$namespace" $SPEAKER
        handover node "$2" back
        ;;
    "remove-vipcast 1") remove_vipcast ;;
    "restore-controller 2") restore_controller "$2" ;;
    *) die "expected one step of docs/install/from-metallb.md, with its argument" ;;
esac
echo "done"
