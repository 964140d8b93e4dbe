# vipcast manifest daemonset --interface lo --address 10.88.0.40 --controlplane --bgp --leaderElection --localAS 65000 --bgppeers 10.77.0.1:65001:x --inCluster --taint --image registry.example/net/vipcast
apiVersion: apps/v1
kind: DaemonSet
metadata:
  labels:
    app.kubernetes.io/name: kube-vip-ds
    app.kubernetes.io/version: "0.1.0"
  name: kube-vip-ds
  namespace: kube-system
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: kube-vip-ds
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kube-vip-ds
        app.kubernetes.io/version: "0.1.0"
    spec:
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: node-role.kubernetes.io/master
                operator: Exists
            - matchExpressions:
              - key: node-role.kubernetes.io/control-plane
                operator: Exists
      containers:
      - args:
        - manager
        env:
        - name: vip_arp
          value: "false"
        - name: port
          value: "6443"
        - name: vip_nodename
          valueFrom:
            fieldRef:
              fieldPath: spec.nodeName
        - name: vip_interface
          value: lo
        - name: cp_enable
          value: "true"
        - name: cp_namespace
          value: kube-system
        - name: vip_leaderelection
          value: "true"
        - name: vip_leasename
          value: plndr-cp-lock
        - name: vip_leaseduration
          value: "5"
        - name: vip_renewdeadline
          value: "3"
        - name: vip_retryperiod
          value: "1"
        - name: bgp_enable
          value: "true"
        - name: bgp_as
          value: "65000"
        - name: bgp_peers
          value: 10.77.0.1:65001
        - name: bgp_peer_options
          value: 10.77.0.1;password-file=/etc/kubernetes/vipcast/bgp-10.77.0.1
        - name: address
          value: "10.88.0.40"
        image: registry.example/net/vipcast:0.1.0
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
            drop:
            - ALL
          readOnlyRootFilesystem: true
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /run/vipcast
          name: control
        - mountPath: /etc/kubernetes/vipcast
          name: vipcast
          readOnly: true
      hostNetwork: true
      priorityClassName: system-node-critical
      serviceAccountName: kube-vip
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
      - name: vipcast
        secret:
          defaultMode: 256
          secretName: vipcast
