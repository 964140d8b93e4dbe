# The part of a Cluster API template that runs vipcast on the control-plane nodes. See docs/install/other-platforms.md#cluster-api.
# The pod is the output of `vipcast manifest pod --interface INTERFACE --vip ADDRESS --arp --leaderElection`.
apiVersion: controlplane.cluster.x-k8s.io/v1beta2
kind: KubeadmControlPlane
metadata:
  name: ${CLUSTER_NAME}
spec:
  kubeadmConfigSpec:
    files:
    - path: /etc/kubernetes/manifests/kube-vip.yaml
      owner: root:root
      permissions: "0600"
      content: |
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
              value: ${VIP_NETWORK_INTERFACE:=""}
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
            - name: address
              value: "${CONTROL_PLANE_ENDPOINT_IP}"
            image: ${VIPCAST_IMAGE}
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
