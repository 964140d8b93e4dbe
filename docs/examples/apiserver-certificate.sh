#!/bin/sh
# Adds a VIP to the API servers' certificates of a kubeadm cluster; see docs/install/control-plane.md. Run it as root.
set -eu

readonly PKI=/etc/kubernetes/pki
export KUBECONFIG=/etc/kubernetes/admin.conf

cluster_configuration() {
    kubectl -n kube-system get configmap kubeadm-config -o 'jsonpath={.data.ClusterConfiguration}'
}

# To undo this, run the last command with kubeadm.yaml.old.
edit() {
    cluster_configuration >kubeadm.yaml
    cp --backup=numbered kubeadm.yaml kubeadm.yaml.old
    ${EDITOR:-vi} kubeadm.yaml
    kubeadm init phase upload-config kubeadm --config kubeadm.yaml
}

# issue VIP: kubeadm writes into a new directory, so that a failure leaves the current certificate and key in place.
issue() {
    new=$(mktemp -d $PKI/new.XXXXXX)
    trap 'rm -r "$new"' EXIT
    cluster_configuration >"$new/kubeadm.yaml"
    sed -i "s,^certificatesDir:.*,certificatesDir: $new," "$new/kubeadm.yaml"
    ln -s $PKI/ca.crt $PKI/ca.key "$new"
    kubeadm init phase certs apiserver --config "$new/kubeadm.yaml"
    openssl verify -CAfile $PKI/ca.crt -verify_ip "$1" "$new/apiserver.crt"
    mv --backup=numbered "$new/apiserver.crt" "$new/apiserver.key" $PKI
}

case "${1:-} $#" in
    "edit 1") edit ;;
    "issue 2") issue "$2" ;;
    *) echo "usage: $0 edit | issue VIP" >&2 && exit 2 ;;
esac
