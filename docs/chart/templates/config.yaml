{{- $config := .Values.config | default dict }}
{{- if and .Values.staticPodVIP $config.vips }}
{{- fail "staticPodVIP and config.vips are both set; remove config.vips if static pods serve the control-plane VIP" }}
{{- end }}
{{- if and .Values.staticPodVIP (not (include "vipcast.isEnabled" $config.services)) }}
{{- fail "staticPodVIP is set and config.services is disabled, so the pods would have nothing to serve; enable config.services" }}
{{- end }}
{{- range $name, $value := dict "metallb.namespace" (include "vipcast.metallbNamespace" .) "addressRange" .Values.addressRange "servicesOnly" .Values.servicesOnly "keepConnectionsSeconds" .Values.keepConnectionsSeconds }}
{{- if and $value (not (include "vipcast.isEnabled" $config.services)) }}
{{- fail (printf "%s is set and config.services is disabled; enable config.services" $name) }}
{{- end }}
{{- end }}
{{- if and .Values.servicesOnly (include "vipcast.hasControlPlane" .) }}
{{- fail "servicesOnly is set together with a control-plane VIP; remove one of them" }}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "vipcast.name" (list $ "vipcast" "") }}
  namespace: {{ .Release.Namespace }}
data:
  config.yaml: |
    apiVersion: vipcast.io/v1alpha1
    kind: Config
    {{- with include "vipcast.config" . | fromYaml }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
