{{- with .Values.addressRange }}
{{- if include "vipcast.metallbNamespace" $ }}
{{- fail "addressRange and metallb.namespace are both set; put the addresses in an IPAddressPool" }}
{{- end }}
{{- $ranges := regexSplit `[,\s]+` (regexReplaceAll `[ \t]*-[ \t]*` (join "," .) "-") -1 | compact }}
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
