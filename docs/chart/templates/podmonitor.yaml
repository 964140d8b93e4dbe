{{- if (.Values.podMonitor).enabled }}
{{- $http := include "vipcast.http" . }}
{{- if not (regexMatch ":[0-9]+$" $http) }}
{{- fail (printf "podMonitor.enabled needs a port to scrape, but config.control.http is %q; set it to [ADDRESS]:PORT" $http) }}
{{- end }}
{{- if regexMatch `^(127\.|\[::1\]:|localhost:)` $http }}
{{- fail (printf "podMonitor.enabled cannot scrape a loopback address, but config.control.http is %q; set it to :PORT" $http) }}
{{- end }}
{{- range .Values.extraEnv }}
{{- if eq .name "prometheus_server" }}
{{- fail "podMonitor.enabled cannot follow prometheus_server in extraEnv; set config.control.http instead" }}
{{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "vipcast.name" (list $ "vipcast" "") }}
  namespace: {{ .Release.Namespace }}
  {{- with .Values.podMonitor.labels }}
  labels:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ include "vipcast.daemonSet" . }}
  podMetricsEndpoints:
  - port: metrics
    # vipcast's own `namespace` and `service` labels name the Service that a series describes.
    honorLabels: true
    {{- with .Values.podMonitor.interval }}
    interval: {{ . }}
    {{- end }}
    # The alert rules expect this job name, and an instance of the form NODE:PORT.
    relabelings:
    - action: replace
      targetLabel: job
      replacement: vipcast
    - action: replace
      sourceLabels: [__meta_kubernetes_pod_node_name]
      targetLabel: instance
      replacement: "${1}:{{ splitList ":" $http | last }}"
{{- end }}
