apiVersion: apps/v1
kind: DaemonSet
metadata:
  labels:
    app.kubernetes.io/name: kube-vip-ds
    app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  name: kube-vip-ds
  namespace: {{ .Release.Namespace }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: kube-vip-ds
  {{- with .Values.updateStrategy }}
  updateStrategy:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  template:
    metadata:
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      labels:
        {{- $labels := dict "app.kubernetes.io/name" "kube-vip-ds" "app.kubernetes.io/version" .Chart.AppVersion }}
        {{- toYaml (merge $labels (.Values.podLabels | default dict)) | nindent 8 }}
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
        {{- with .Values.staticPodVIP }}
        - name: address
          value: {{ . | quote }}
        - name: control_socket
          value: /run/vipcast/services.sock
        - name: prometheus_server
          value: {{ include "vipcast.http" $ | quote }}
        {{- end }}
        {{- with .Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        image: {{ .Values.image | default (printf "vipcast:%s" .Chart.AppVersion) | quote }}
        imagePullPolicy: {{ .Values.imagePullPolicy | default "IfNotPresent" }}
        name: kube-vip
        {{- if (.Values.podMonitor).enabled }}
        ports:
        - name: metrics
          containerPort: {{ include "vipcast.http" . | splitList ":" | last }}
        {{- end }}
        {{- $liveness := .Values.livenessProbe | default dict }}
        {{- if dig "enabled" (not (include "vipcast.mayWait" .)) $liveness }}
        livenessProbe:
          {{- $probe := dict "initialDelaySeconds" 10 "periodSeconds" 10 "timeoutSeconds" 6 "failureThreshold" 6 }}
          {{- $_ := set $probe "exec" (dict "command" (list "/vipcast" "status")) }}
          {{- include "vipcast.probe" (list $probe $liveness) | nindent 10 }}
        {{- end }}
        {{- $readiness := .Values.readinessProbe | default dict }}
        {{- if dig "enabled" true $readiness }}
        readinessProbe:
          {{- $probe := dict "periodSeconds" 5 "timeoutSeconds" 6 }}
          {{- $_ := set $probe "exec" (dict "command" (list "/vipcast" "status" "--ready")) }}
          {{- include "vipcast.probe" (list $probe $readiness) | nindent 10 }}
        {{- end }}
        {{- with .Values.resources }}
        resources:
          {{- toYaml . | nindent 10 }}
        {{- end }}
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
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      hostNetwork: true
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if .Values.affinity }}
      affinity:
        {{- toYaml .Values.affinity | nindent 8 }}
      {{- else if and (include "vipcast.needsAPIServer" .) (not (include "vipcast.selectsNodes" .)) }}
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
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      priorityClassName: {{ dig "priorityClassName" "system-node-critical" .Values.AsMap | quote }}
      serviceAccountName: {{ include "vipcast.serviceAccount" . }}
      terminationGracePeriodSeconds: 80
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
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
      {{- with .Values.extraVolumes }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
