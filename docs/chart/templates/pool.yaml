{{- with .Values.addressRange }}
{{- if include "vipcast.metallbNamespace" $ }}
{{- fail "addressRange and metallb.namespace are both set; put the addresses in an IPAddressPool" }}
{{- end }}
{{- $ranges := list }}
{{- range regexSplit `[,\s]+` (regexReplaceAll `[ \t]*[-\x{2010}-\x{2014}\x{2212}][ \t]*` (join "," .) "-") -1 | compact }}
{{- /* The end of a range may be only its last octet or group. */}}
{{- $ranges = append $ranges (regexReplaceAll `^(([^-]*[.:])[[:xdigit:]]*)-([[:xdigit:]]+)$` . "${1}-${2}${3}") }}
{{- end }}
{{- range $ranges | default (list "") }}
{{- include "vipcast.checkRange" . }}
{{- end }}
{{- $pool := include "vipcast.pool" $ }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ base $pool | quote }}
  namespace: {{ contains "/" $pool | ternary (dir $pool) "kube-system" | quote }}
data:
  range-global: {{ join "," $ranges | quote }}
{{- end }}
