# See docs/configuration.md for all keys.
apiVersion: vipcast.io/v1alpha1
kind: Config

# Announce Services of type LoadBalancer with ARP and NDP.
services: {}
arp: {}
