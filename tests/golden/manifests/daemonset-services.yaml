# vipcast manifest daemonset --services --inCluster --bgp --localAS 65000 --bgppeers 10.77.0.1:65001 --servicesPool kubevip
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
        - name: svc_enable
          value: "true"
        - name: svc_leasename
          value: plndr-svcs-lock
        - name: bgp_enable
          value: "true"
        - name: bgp_as
          value: "65000"
        - name: bgp_peers
          value: 10.77.0.1:65001
        - name: prometheus_server
          value: ":2113"
        - name: control_socket
          value: /run/vipcast/services.sock
        - name: svc_pool
          value: kubevip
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
      serviceAccountName: kube-vip
      terminationGracePeriodSeconds: 30
      volumes:
      - hostPath:
          path: /run/vipcast
          type: DirectoryOrCreate
        name: control
