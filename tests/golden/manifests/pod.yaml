# vipcast manifest pod --interface lo --address 10.88.0.40 --controlplane --bgp --leaderElection --localAS 65000 --bgppeers 10.77.0.1:65001::false
apiVersion: v1
kind: Pod
metadata:
  name: kube-vip
  namespace: kube-system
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
      value: 10.77.0.1:65001::false
    - name: address
      value: "10.88.0.40"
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
