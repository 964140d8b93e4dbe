# The addresses for Services: a range such as 192.168.0.200-192.168.0.220, a CIDR, or a list of them.
addressRange: ""

# true names the objects vipcast-services, and false kube-vip-ds, like those of a control-plane VIP. If it is unset, a
# release without config.vips gets the first name, and an installed release keeps its own.
# servicesOnly: true

# How long the open TCP connections of Services outlast a planned move. 0 resets them; see docs/configure/services.md#open-connections.
keepConnectionsSeconds: 0

# vipcast configuration; see docs/configuration.md. The pods reload a change, or are replaced if it needs a restart.
config:
  # Announce Services of type LoadBalancer with ARP and NDP. Helm merges your values with these defaults;
  # set `services: {enabled: false}` or `arp: {enabled: false}` to disable one.
  services: {}
  arp: {}

# A control-plane VIP that no Service may claim. Those of vipcast's own pods are reserved without it.
staticPodVIP: ""

metallb:
  # Serve Services from the MetalLB objects in this namespace; see docs/configure/pools.md#metallbs-objects. The chart does not install their CRDs.
  namespace: ""

# A string with the whole reference works too. The tag defaults to the chart's appVersion.
image:
  repository: vipcast
  tag: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# Label the release's namespace with pod-security.kubernetes.io/enforce=privileged. See README.md.
labelNamespace: false

# The permissions follow `config` and `extraEnv`.
rbac:
  create: true
  # Give Lease renewals the API priority of leader elections.
  flowSchema: true
  # Grant access to Leases in exactly these namespaces, instead of those that the settings imply.
  leaseNamespaces: []
serviceAccount:
  create: true
  # Defaults to kube-vip, or to vipcast-services if the other objects have that name.
  name: ""

resources:
  requests:
    cpu: 50m
    memory: 32Mi
priorityClassName: system-node-critical
updateStrategy: {}
podAnnotations: {}
podLabels: {}

# Without Services, the pods run only on control-plane nodes, unless one of these two selects other nodes.
affinity: {}
nodeSelector: {}
tolerations:
- effect: NoSchedule
  operator: Exists
- effect: NoExecute
  operator: Exists

# Fields such as periodSeconds override those of the built-in probes. `enabled: false` removes a probe.
livenessProbe: {}
readinessProbe: {}

# Added to the container and the pod. An environment variable takes precedence over `config`.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# Objects for the Prometheus Operator. Set the labels that your Prometheus selects.
podMonitor:
  enabled: false
  labels: {}
  interval: ""
prometheusRule:
  enabled: false
  labels: {}
