apiVersion: v2
name: vipcast
description: Virtual IPs for bare-metal Kubernetes, using BGP or ARP
type: application
version: 0.1.0
appVersion: 0.1.0
keywords: [load-balancer, bgp, arp, bare-metal]
