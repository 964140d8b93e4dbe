{{- $config := .Values.config | default dict }}
{{- if and .Values.staticPodVIP $config.vips }}
{{- fail "staticPodVIP and config.vips are both set; remove config.vips if static pods serve the control-plane VIP" }}
{{- end }}
{{- if and .Values.staticPodVIP (not (include "vipcast.isEnabled" $config.services)) }}
{{- fail "staticPodVIP is set and config.services is disabled, so the pods would have nothing to serve; enable config.services" }}
{{- end }}
{{- with include "vipcast.metallbNamespace" . }}
{{- if not (include "vipcast.isEnabled" $config.services) }}
{{- fail "metallb.namespace is set and config.services is disabled; enable config.services" }}
{{- end }}
{{- $config = deepCopy $config }}
{{- $_ := set $config.services "metallbNamespace" . }}
{{- /* MetalLB's objects choose the mode of Services, so the default mode is only for a control-plane VIP. */}}
{{- if not (or $config.vips $config.arp) }}
{{- $_ := unset $config "arp" }}
{{- end }}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: vipcast
  namespace: {{ .Release.Namespace }}
data:
  config.yaml: |
    apiVersion: vipcast.io/v1alpha1
    kind: Config
    {{- with $config }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
