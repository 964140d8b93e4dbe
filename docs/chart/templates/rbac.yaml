{{- if dig "serviceAccount" "create" true .Values.AsMap }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "vipcast.serviceAccount" . }}
  namespace: {{ .Release.Namespace }}
{{- end }}
{{- if dig "rbac" "create" true .Values.AsMap }}
{{- $leaseNamespaces := include "vipcast.leaseNamespaces" . | splitList " " | compact }}
{{- range $leaseNamespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "vipcast.name" (list $ "kube-vip-leases" "-leases") }}
  namespace: {{ quote . }}
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [get, list, watch, create, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "vipcast.name" (list $ "kube-vip-leases" "-leases") }}
  namespace: {{ quote . }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "vipcast.name" (list $ "kube-vip-leases" "-leases") }}
subjects:
- kind: ServiceAccount
  name: {{ include "vipcast.serviceAccount" $ }}
  namespace: {{ $.Release.Namespace }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "vipcast.name" (list $ "system:kube-vip-role" "") }}
rules:
{{- if not $leaseNamespaces }}
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [get, list, watch, create, update]
{{- end }}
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
  {{- if include "vipcast.mayBeOn" (list . "enable_node_labeling") }}
  - patch
  {{- end }}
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
{{- if include "vipcast.readsServices" . }}
- apiGroups: [""]
  resourceNames: [cilium-config]
  resources: [configmaps]
  verbs: [get]
- apiGroups: [networking.k8s.io]
  resources: [servicecidrs]
  verbs: [list, watch]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [list, watch]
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
{{- if include "vipcast.mayBeOn" (list . "enable_endpoints") }}
- apiGroups: [""]
  resources: [endpoints]
  verbs: [list, watch]
{{- end }}
{{- with cat (include "vipcast.option" (list . "svc_pool" "services" "pool")) (include "vipcast.pool" .) | trim }}
- apiGroups:
  - ""
  resourceNames:
  {{- range replace "?" "kubevip" . | splitList " " | uniq }}
  - {{ base . | quote }}
  {{- end }}
  resources:
  - configmaps
  verbs:
  - list
  - watch
{{- end }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ include "vipcast.name" (list $ "system:kube-vip-binding" "") }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ include "vipcast.name" (list $ "system:kube-vip-role" "") }}
subjects:
- kind: ServiceAccount
  name: {{ include "vipcast.serviceAccount" . }}
  namespace: {{ .Release.Namespace }}
{{- end }}
