{{- if dig "serviceAccount" "create" true .Values.AsMap }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "vipcast.serviceAccount" . }}
  namespace: {{ .Release.Namespace }}
{{- end }}
{{- if dig "rbac" "create" true .Values.AsMap }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: system:kube-vip-role
rules:
- apiGroups:
  - coordination.k8s.io
  resources:
  - leases
  verbs:
  - get
  - list
  - watch
  - create
  - update
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices
  verbs:
  - list
- apiGroups:
  - ""
  resources:
  - nodes
  verbs:
  - get
  - list
  - watch
  - patch
- apiGroups:
  - ""
  resources:
  - events
  verbs:
  - create
{{- if include "vipcast.metallbNamespace" . }}
- apiGroups:
  - ""
  resources:
  - namespaces
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - ipaddresspools.metallb.io
  - l2advertisements.metallb.io
  - bgpadvertisements.metallb.io
  - bgppeers.metallb.io
  - bfdprofiles.metallb.io
  - communities.metallb.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
{{- end }}
- apiGroups:
  - ""
  resources:
  - services
  verbs:
  - get
  - list
  - watch
  - update
- apiGroups:
  - ""
  resources:
  - services/status
  verbs:
  - update
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices
  verbs:
  - list
  - watch
- apiGroups:
  - ""
  resourceNames:
  - {{ ((.Values.config).services).pool | default "kubevip" | base }}
  {{- range (.Values.config).overrides }}
  {{- with (.services).pool }}
  - {{ base . | quote }}
  {{- end }}
  {{- end }}
  resources:
  - configmaps
  verbs:
  - list
  - watch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: system:kube-vip-binding
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: system:kube-vip-role
subjects:
- kind: ServiceAccount
  name: {{ include "vipcast.serviceAccount" . }}
  namespace: {{ .Release.Namespace }}
{{- end }}
