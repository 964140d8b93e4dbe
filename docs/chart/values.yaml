# vipcast configuration; see docs/configuration.md. Running pods reload it when it changes.
config:
  # Announce Services of type LoadBalancer with ARP and NDP. Helm merges your values with these defaults;
  # set `services: {enabled: false}` or `arp: {enabled: false}` to disable one.
  services: {}
  arp: {}

# If static pods serve the control-plane VIP, set this to that VIP. The chart's pods then serve only Services. They use
# port 2113 and their own control socket, and no Service can claim the VIP.
staticPodVIP: ""

metallb:
  # Serve Services from the MetalLB objects in this namespace; see docs/metallb.md. The chart does not install their CRDs.
  namespace: ""

# Container image. Defaults to vipcast:VERSION.
image: ""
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
  name: kube-vip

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
