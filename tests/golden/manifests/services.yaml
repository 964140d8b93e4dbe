# vipcast manifest services --addressRange 192.168.0.200-192.168.0.220
apiVersion: v1
kind: ServiceAccount
metadata:
  name: vipcast-services
  namespace: kube-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: vipcast-services-leases
  namespace: kube-system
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
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: vipcast-services-leases
  namespace: kube-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: vipcast-services-leases
subjects:
- kind: ServiceAccount
  name: vipcast-services
  namespace: kube-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: vipcast-services
rules:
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
- apiGroups:
  - ""
  resources:
  - events
  verbs:
  - create
- apiGroups:
  - ""
  resourceNames:
  - cilium-config
  resources:
  - configmaps
  verbs:
  - get
- apiGroups:
  - networking.k8s.io
  resources:
  - servicecidrs
  verbs:
  - list
  - watch
- apiGroups:
  - coordination.k8s.io
  resources:
  - leases
  verbs:
  - list
  - watch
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
  - vipcast-pool
  resources:
  - configmaps
  verbs:
  - list
  - watch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: vipcast-services
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: vipcast-services
subjects:
- kind: ServiceAccount
  name: vipcast-services
  namespace: kube-system
---
apiVersion: v1
kind: ConfigMap
data:
  range-global: 192.168.0.200-192.168.0.220
metadata:
  name: vipcast-pool
  namespace: kube-system
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  labels:
    app.kubernetes.io/name: vipcast-services
    app.kubernetes.io/version: "0.1.0"
  name: vipcast-services
  namespace: kube-system
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: vipcast-services
  template:
    metadata:
      labels:
        app.kubernetes.io/name: vipcast-services
        app.kubernetes.io/version: "0.1.0"
    spec:
      containers:
      - args:
        - manager
        env:
        - name: vip_arp
          value: "true"
        - name: port
          value: "6443"
        - name: vip_nodename
          valueFrom:
            fieldRef:
              fieldPath: spec.nodeName
        - name: vip_servicesinterface
          value: auto
        - name: svc_enable
          value: "true"
        - name: svc_leasename
          value: plndr-svcs-lock
        - name: prometheus_server
          value: ":2113"
        - name: control_socket
          value: /run/vipcast/services.sock
        - name: svc_pool
          value: vipcast-pool
        image: vipcast:0.1.0
        imagePullPolicy: IfNotPresent
        livenessProbe:
          exec:
            command:
            - /vipcast
            - --log=8
            - status
          failureThreshold: 6
          initialDelaySeconds: 10
          periodSeconds: 10
          timeoutSeconds: 6
        name: kube-vip
        readinessProbe:
          exec:
            command:
            - /vipcast
            - --log=8
            - status
            - --ready
          periodSeconds: 5
          timeoutSeconds: 6
        resources:
          requests:
            cpu: 50m
            memory: 32Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            add:
            - NET_ADMIN
            - NET_RAW
            drop:
            - ALL
          readOnlyRootFilesystem: true
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /run/vipcast
          name: control
      hostNetwork: true
      priorityClassName: system-node-critical
      serviceAccountName: vipcast-services
      terminationGracePeriodSeconds: 30
      tolerations:
      - effect: NoSchedule
        operator: Exists
      - effect: NoExecute
        operator: Exists
      volumes:
      - hostPath:
          path: /run/vipcast
          type: DirectoryOrCreate
        name: control
