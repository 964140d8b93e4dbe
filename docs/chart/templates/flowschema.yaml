{{- $kubernetes := .Capabilities.KubeVersion.Version }}
{{- $version := "v1beta1" }}
{{- if semverCompare ">=1.29-0" $kubernetes }}
{{- $version = "v1" }}
{{- else if semverCompare ">=1.26-0" $kubernetes }}
{{- $version = "v1beta3" }}
{{- else if semverCompare ">=1.23-0" $kubernetes }}
{{- $version = "v1beta2" }}
{{- end }}
{{- $api := print "flowcontrol.apiserver.k8s.io/" $version }}
{{- $isWanted := and (dig "rbac" "create" true .Values.AsMap) (dig "rbac" "flowSchema" true .Values.AsMap) }}
{{- /* A removed beta API blocks `helm upgrade`, and before 1.29 only an account outside kube-system needs the schema. */}}
{{- $isNeeded := or (eq $version "v1") (ne .Release.Namespace "kube-system") }}
{{- if and $isWanted $isNeeded (.Capabilities.APIVersions.Has $api) }}
apiVersion: {{ $api }}
kind: FlowSchema
metadata:
  name: {{ include "vipcast.name" (list $ "kube-vip-leases" "-leases") }}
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
        name: {{ include "vipcast.serviceAccount" . }}
        namespace: {{ .Release.Namespace }}
    # Static pods use kubeadm's admin.conf.
    - kind: Group
      group:
        name: kubeadm:cluster-admins
{{- end }}
