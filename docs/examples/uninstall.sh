#!/bin/sh
# Removes one part of an installation; see docs/operate/upgrading.md#uninstalling. `static-pod` and `node` need root.
#
# Delete these yourself:
# - Pool ConfigMaps and password Secrets that you have created, and the objects of `vipcast manifest viewer`
# - Leases outside kube-system, such as the `kubevip` Leases that --servicesElection has left beside the Services
# - MetalLB's CRDs, unless MetalLB is to run. All pools, advertisements and peers go with them.
# - On a member, /etc/vipcast.yaml and /etc/vipcast.key. On a witness, also /var/lib/vipcast and
#   /etc/systemd/system/vipcast.service.d.
# - The images, with `ctr -n k8s.io images rm`, and the programs vipcast, vipcast-check and kubectl-vipcast
# - Unless you reboot: VLAN interfaces, the addresses of a killed process, and the tunnel for open connections. That is
#   the interface vipcast-relay, the `ip` and `ip6` tables whose names start with it, and the rules of priority 1177.
set -eu

die() {
    echo "$0: $*" >&2
    exit 1
}

# Each removal from the cluster starts with a read that fails if it is repeated, so that the backups stay.
remove_release() {
    helm status vipcast --namespace kube-system >/dev/null
    helm get values vipcast --namespace kube-system -o yaml >vipcast-values.yaml
    kubectl -n kube-system get configmap vipcast-pool --ignore-not-found -o yaml >vipcast-pool.yaml
    helm uninstall vipcast --namespace kube-system --cascade foreground --wait
}

# services FILE: FILE is the output of `vipcast manifest services`. The pods need their account until they have stopped.
remove_services() {
    kubectl -n kube-system get daemonset vipcast-services
    kubectl get --ignore-not-found -f "$1" -o yaml >vipcast-backup.yaml
    kubectl -n kube-system delete daemonset vipcast-services --cascade=foreground
    kubectl delete --ignore-not-found -f "$1"
}

# daemonset FILE: FILE is the output of `vipcast manifest rbac`.
remove_daemonset() {
    kubectl -n kube-system get daemonset kube-vip-ds
    kubectl -n kube-system get daemonset kube-vip-ds -o yaml >kube-vip-backup.yaml
    kubectl -n kube-system delete daemonset kube-vip-ds --cascade=foreground
    kubectl delete --ignore-not-found -f "$1"
}

remove_metallb_access() {
    left=$(kubectl -n kube-system get daemonsets,configmaps kube-vip-ds vipcast vipcast-services --ignore-not-found -o yaml)
    ! echo "$left" | grep metallb-system || die "vipcast still uses MetalLB's objects; remove its DaemonSet first"
    kubectl -n metallb-system delete roles,rolebindings kube-vip-metallb vipcast-services-metallb --ignore-not-found
    kubectl -n metallb-system delete servicel2statuses,servicebgpstatuses -l app.kubernetes.io/managed-by=vipcast
}

# static-pod VIP
remove_static_pod() {
    servers=$(grep -H server: /etc/kubernetes/*.conf)
    ! echo "$servers" | grep -Fw "$1" ||
        die "these kubeconfigs use $1; change them, or move the manifest yourself if something else provides that address"
    mv --backup=numbered /etc/kubernetes/manifests/kube-vip.yaml /etc/kubernetes/kube-vip.yaml.old
}

# kube-vip uses the same names.
remove_leases() {
    containers=$(kubectl get pods --all-namespaces -o 'jsonpath={.items[*].spec.containers[*].name}')
    ! echo "$containers" | tr ' ' '\n' | grep -x kube-vip || die "a pod of vipcast or kube-vip remains; remove it first"
    kubectl -n kube-system get leases -o name | grep /plndr- | xargs -r kubectl -n kube-system delete
}

clean_node() {
    timeout 60 sh -c 'while grep -qsxE "vipcast|kube-vip" /proc/[0-9]*/comm; do sleep 1; done' ||
        die "vipcast or kube-vip still runs on this node; remove it first"
    rm -rf /run/vipcast /etc/kubernetes/vipcast /etc/kubernetes/vipcast-backups
    nft list tables inet | sed -n '/ vipcast-/s/^/delete /p' | nft -f -
}

case "${1:-} $#" in
    "helm 1") remove_release ;;
    "services 2") remove_services "$2" ;;
    "daemonset 2") remove_daemonset "$2" ;;
    "metallb 1") remove_metallb_access ;;
    "static-pod 2") remove_static_pod "$2" ;;
    "leases 1") remove_leases ;;
    "node 1") clean_node ;;
    *) die "usage: helm | services FILE | daemonset FILE | metallb | static-pod VIP | leases | node" ;;
esac
