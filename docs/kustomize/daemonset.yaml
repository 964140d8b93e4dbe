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
        - name: vip_nodename
          valueFrom:
            fieldRef:
              fieldPath: spec.nodeName
        - name: config_file
          value: /etc/vipcast/config.yaml
        image: vipcast:0.1.0
        imagePullPolicy: IfNotPresent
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
            - NET_BIND_SERVICE
            - NET_RAW
            - SYS_NICE
            drop:
            - ALL
          readOnlyRootFilesystem: true
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /run/vipcast
          name: control
        - mountPath: /etc/vipcast
          name: configuration
          readOnly: true
        - mountPath: /etc/vipcast-secrets
          name: secrets
          readOnly: true
      hostNetwork: true
      priorityClassName: system-node-critical
      serviceAccountName: kube-vip
      terminationGracePeriodSeconds: 80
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
      - configMap:
          name: vipcast
        name: configuration
      - name: secrets
        secret:
          optional: true
          secretName: vipcast
