# Container image. Defaults to vipcast:VERSION.
image: ""

# vipcast configuration; see docs/configuration.md. Running pods reload it when it changes.
config:
  # Announce Services of type LoadBalancer with ARP and NDP. Helm merges your values with these defaults;
  # set `services: null` or `arp: null` to disable one.
  services: {}
  arp: {}

imagePullSecrets: []
resources:
  requests:
    cpu: 50m
    memory: 32Mi
affinity: {}
nodeSelector: {}
tolerations:
- effect: NoSchedule
  operator: Exists
- effect: NoExecute
  operator: Exists
