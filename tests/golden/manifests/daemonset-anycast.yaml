# vipcast manifest daemonset --address 10.88.0.40,fd88::40 --bgp --bgppeers 10.77.0.1:65001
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
        - name: cp_enable
          value: "true"
        - name: cp_namespace
          value: kube-system
        - name: bgp_enable
          value: "true"
        - name: bgp_as
          value: "65000"
        - name: bgp_peers
          value: 10.77.0.1:65001
        - name: address
          value: 10.88.0.40,fd88::40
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
            drop:
            - ALL
          readOnlyRootFilesystem: true
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /etc/kubernetes/admin.conf
          name: kubeconfig
          readOnly: true
        - mountPath: /run/vipcast
          name: control
      hostAliases:
      - hostnames:
        - kubernetes
        ip: "127.0.0.1"
      hostNetwork: true
      priorityClassName: system-node-critical
      terminationGracePeriodSeconds: 30
      volumes:
      - hostPath:
          path: /etc/kubernetes/admin.conf
          type: File
        name: kubeconfig
      - hostPath:
          path: /run/vipcast
          type: DirectoryOrCreate
        name: control
