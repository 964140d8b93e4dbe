{{- $name := include "vipcast.daemonSet" . -}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  labels:
    app.kubernetes.io/name: {{ $name }}
    app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ $name }}
  {{- with .Values.updateStrategy }}
  updateStrategy:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  template:
    metadata:
      annotations:
        {{- $annotations := dict "vipcast.io/config-checksum" (include "vipcast.restartChecksum" .) }}
        {{- toYaml (merge $annotations (.Values.podAnnotations | default dict)) | nindent 8 }}
      labels:
        {{- $labels := dict "app.kubernetes.io/name" $name "app.kubernetes.io/version" .Chart.AppVersion }}
        {{- toYaml (merge $labels (.Values.podLabels | default dict)) | nindent 8 }}
    spec:
      containers:
      - args:
        - manager
        {{- $extraEnv := dict }}
        {{- range .Values.extraEnv }}
        {{- $_ := set $extraEnv .name true }}
        {{- end }}
        {{- $choosesNodes := or .Values.affinity (include "vipcast.selectsNodes" .) $extraEnv.svc_prefer_workers (hasKey ((.Values.config).services | default dict) "preferWorkers") }}
        {{- if and .Values.servicesOnly (include "vipcast.hasMode" (list . "bgp_enable" "bgp")) (not $choosesNodes) }}
        - --servicesPreferWorkers=true
        {{- end }}
        env:
        {{- if not (include "vipcast.isReplaced" (list . "vip_nodename")) }}
        - name: vip_nodename
          valueFrom:
            fieldRef:
              fieldPath: spec.nodeName
        {{- end }}
        {{- if not (include "vipcast.isReplaced" (list . "config_file")) }}
        - name: config_file
          value: /etc/vipcast/config.yaml
        {{- end }}
        {{- if and .Values.staticPodVIP (not (include "vipcast.isReplaced" (list . "address"))) }}
        - name: address
          value: {{ .Values.staticPodVIP | quote }}
        {{- end }}
        {{- if and (or .Values.staticPodVIP (not (include "vipcast.hasControlPlane" .))) (not $extraEnv.control_socket) }}
        - name: control_socket
          value: /run/vipcast/services.sock
        {{- end }}
        {{- if and (include "vipcast.yieldsPort" .) (not $extraEnv.prometheus_server) }}
        - name: prometheus_server
          value: {{ include "vipcast.http" $ | quote }}
        {{- end }}
        {{- if .Values.extraEnv }}
        {{- include "vipcast.extraEnv" . | nindent 8 }}
        {{- end }}
        image: {{ include "vipcast.image" . | quote }}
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
          {{- $_ := set $probe "exec" (dict "command" (list "/vipcast" "--log=8" "status")) }}
          {{- include "vipcast.probe" (list $probe $liveness) | nindent 10 }}
        {{- end }}
        {{- $readiness := .Values.readinessProbe | default dict }}
        {{- if dig "enabled" true $readiness }}
        readinessProbe:
          {{- $probe := dict "periodSeconds" 5 "timeoutSeconds" 6 }}
          {{- $_ := set $probe "exec" (dict "command" (list "/vipcast" "--log=8" "status" "--ready")) }}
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
          name: {{ include "vipcast.name" (list $ "vipcast" "") }}
        name: configuration
      - name: secrets
        secret:
          optional: true
          secretName: vipcast
      {{- with .Values.extraVolumes }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
