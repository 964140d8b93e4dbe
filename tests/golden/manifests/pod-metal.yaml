# vipcast manifest pod --interface lo --address 10.88.0.40 --controlplane --bgp --metal --metalKey Sesame-4 --metalProjectID 93125c2a-8b78-4d4f-a3c4-7367d6b7cca8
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
    - name: vip_packet
      value: "true"
    - name: vip_packetprojectid
      value: 93125c2a-8b78-4d4f-a3c4-7367d6b7cca8
    - name: bgp_enable
      value: "true"
    - name: address
      value: "10.88.0.40"
    - name: metal_key_file
      value: /etc/kubernetes/vipcast/metal-token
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
    - mountPath: /etc/kubernetes/vipcast
      name: vipcast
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
      path: /etc/kubernetes/admin.conf
      type: File
    name: kubeconfig
  - hostPath:
      path: /run/vipcast
      type: DirectoryOrCreate
    name: control
  - hostPath:
      path: /etc/kubernetes/vipcast
      type: Directory
    name: vipcast
