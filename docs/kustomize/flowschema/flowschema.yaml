apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata:
  name: kube-vip-leases
spec:
  distinguisherMethod:
    type: ByUser
  matchingPrecedence: 300
  priorityLevelConfiguration:
    name: leader-election
  rules:
  - resourceRules:
    - apiGroups: [coordination.k8s.io]
      namespaces: ["*"]
      resources: [leases]
      verbs: [get, create, update]
    subjects:
    - kind: ServiceAccount
      serviceAccount:
        name: kube-vip
        namespace: kube-system
    # Static pods use kubeadm's admin.conf.
    - kind: Group
      group:
        name: kubeadm:cluster-admins
