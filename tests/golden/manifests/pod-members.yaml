# vipcast manifest pod --interface ens192 --vip 192.168.0.75 --arp --localPeer server1:192.168.0.70:10000 --remotePeers server2:192.168.0.71:10000,server3:192.168.0.72:10000 --memberKeyFile /etc/vipcast.key --loadBalancers 443;backends=192.168.0.70:6443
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
      value: "true"
    - name: port
      value: "6443"
    - name: vip_nodename
      valueFrom:
        fieldRef:
          fieldPath: spec.nodeName
    - name: vip_interface
      value: ens192
    - name: cp_enable
      value: "true"
    - name: cp_namespace
      value: kube-system
    - name: vip_address
      value: "192.168.0.75"
    - name: vip_localpeer
      value: server1:192.168.0.70:10000
    - name: vip_peers
      value: server2:192.168.0.71:10000,server3:192.168.0.72:10000
    - name: member_key_file
      value: /etc/vipcast.key
    - name: load_balancers
      value: 443;backends=192.168.0.70:6443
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
        - NET_BIND_SERVICE
        - NET_RAW
        drop:
        - ALL
      readOnlyRootFilesystem: true
    terminationMessagePolicy: FallbackToLogsOnError
    volumeMounts:
    - mountPath: /run/vipcast
      name: control
    - mountPath: /etc/vipcast.key
      name: file-memberkeyfile
      readOnly: true
  hostAliases:
  - hostnames:
    - kubernetes
    ip: "127.0.0.1"
  hostNetwork: true
  priorityClassName: system-node-critical
  terminationGracePeriodSeconds: 30
  volumes:
  - hostPath:
      path: /run/vipcast
      type: DirectoryOrCreate
    name: control
  - hostPath:
      path: /etc/vipcast.key
      type: File
    name: file-memberkeyfile
