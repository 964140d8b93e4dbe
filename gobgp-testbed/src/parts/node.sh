#!/bin/sh
# node.sh DIRECTORY HOSTNAME CGROUP: the init process of a Kubernetes node in the testbed. It sets up the node's private
# mounts under DIRECTORY and its cgroups, then runs containerd and the kubelet in place of systemd.
set -eu
dir=$1
node_name=$2
cgroup=$3
hostname "$node_name"

# Mount a sysfs that shows this node's network namespace. That hides the cgroup mounts, so save and restore them.
mkdir -p "$dir/groups" "$dir/containerd"
mount --rbind /sys/fs/cgroup "$dir/groups"
mount -t sysfs sysfs /sys
mount --rbind "$dir/groups" /sys/fs/cgroup
awk '$3 ~ /^cgroup/ && $2 ~ "^/sys/fs/cgroup" { print $2 }' /proc/mounts | while read -r hierarchy; do
    # In cgroup v2, a child has only the controllers that its parent enables for the subtree.
    controllers=$(cat "$hierarchy/cgroup.controllers" 2>/dev/null || true)
    for controller in $controllers; do
        # Ignore failures: the kubelet reports a missing controller if it needs one.
        echo "+$controller" >"$hierarchy/cgroup.subtree_control" || true
    done
    mkdir -p "$hierarchy/$cgroup"
done

# The kubelet sets these sysctls, which are global to the host. Cover them with files that already have the expected
# values, so that it changes nothing.
while read -r name value; do
    file=$dir/$(basename "$name")
    echo "$value" >"$file"
    mount --bind "$file" "/proc/sys/$name"
done <<SYSCTLS
kernel/keys/root_maxbytes 25000000
kernel/keys/root_maxkeys 1000000
kernel/panic 10
kernel/panic_on_oops 1
vm/overcommit_memory 1
vm/panic_on_oom 0
SYSCTLS

# Overlays keep the node's writes out of the host's directories.
for tree in etc opt var; do
    mkdir -p "$dir/$tree" "$dir/$tree.work"
    mount -t overlay "$tree" -o "lowerdir=/$tree,upperdir=$dir/$tree,workdir=$dir/$tree.work" "/$tree"
done
mount -t tmpfs run /run
rm -f /etc/resolv.conf
touch /etc/resolv.conf
# containerd would use a network of the host, such as podman's, for the pods.
rm -rf /etc/cni/net.d
echo 1 >/proc/sys/net/ipv4/ip_forward
cp "$dir/hosts" /etc/hosts
mkdir -p /etc/kubernetes/kubelet.d /var/lib/containerd /var/home
# containerd's overlay snapshots cannot be stored on /var, which is itself an overlay.
mount --bind "$dir/containerd" /var/lib/containerd

cat >/etc/containerd.toml <<CONTAINERD
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.k8s.io/pause"
# On some hosts, even root cannot lower oom_score_adj.
restrict_oom_score_adj = true
CONTAINERD
cat >/etc/kubernetes/kubelet.d/node.conf <<KUBELET
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
cgroupRoot: /$cgroup
failCgroupV1: false
failSwapOn: false
# Disable image garbage collection and eviction on a full disk, because a deleted image cannot be pulled again.
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 0%, nodefs.inodesFree: 0%, imagefs.available: 0%}
KUBELET
containerd --config /etc/containerd.toml &

# Like kubeadm's systemd unit, start the kubelet once kubeadm has written its configuration, and restart it if it exits.
while :; do
    while [ ! -s /var/lib/kubelet/config.yaml ] || [ ! -s /var/lib/kubelet/kubeadm-flags.env ]; do sleep 0.1; done
    # shellcheck source=/dev/null
    . /var/lib/kubelet/kubeadm-flags.env
    # shellcheck disable=SC2086 # the variable holds several arguments
    kubelet --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf \
        --config=/var/lib/kubelet/config.yaml --config-dir=/etc/kubernetes/kubelet.d $KUBELET_KUBEADM_ARGS || true
    sleep 1
done
