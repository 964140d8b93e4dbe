{{- $namespace := include "vipcast.metallbNamespace" . }}
{{- if and $namespace (dig "rbac" "create" true .Values.AsMap) }}
# These rules include Secrets, so they are not part of the ClusterRole.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "vipcast.name" (list $ "kube-vip-metallb" "-metallb") }}
  namespace: {{ $namespace | quote }}
rules:
- apiGroups: [metallb.io]
  resources: [ipaddresspools, l2advertisements, bgpadvertisements, bgppeers, bfdprofiles, communities]
  verbs: [list, watch]
- apiGroups: [""]
  resources: [secrets]
  verbs: [list, watch]
- apiGroups: [metallb.io]
  resources: [servicel2statuses, servicebgpstatuses]
  verbs: [list, create, delete]
- apiGroups: [metallb.io]
  resources: [ipaddresspools/status, servicel2statuses/status, servicebgpstatuses/status]
  verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "vipcast.name" (list $ "kube-vip-metallb" "-metallb") }}
  namespace: {{ $namespace | quote }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "vipcast.name" (list $ "kube-vip-metallb" "-metallb") }}
subjects:
- kind: ServiceAccount
  name: {{ include "vipcast.serviceAccount" . }}
  namespace: {{ .Release.Namespace }}
{{- end }}
