# See docs/configuration.md for all keys.
apiVersion: vipcast.io/v1alpha1
kind: Config

# Announce Services of type LoadBalancer with ARP and NDP.
# To assign their addresses from the ConfigMap kubevip, write `services: {pool: kubevip}`. Do not if
# kube-vip-cloud-provider assigns them.
services: {}
arp: {}
