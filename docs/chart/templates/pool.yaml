{{- with .Values.addressRange }}
{{- if include "vipcast.metallbNamespace" $ }}
{{- fail "addressRange and metallb.namespace are both set; put the addresses in an IPAddressPool" }}
{{- end }}
{{- $ranges := regexSplit `[,\s]+` (regexReplaceAll `[ \t]*-[ \t]*` (join "," .) "-") -1 | compact }}
{{- $ipv4 := `((25[0-5]|(2[0-4]|1\d|[1-9])?\d)\.){3}(25[0-5]|(2[0-4]|1\d|[1-9])?\d)` }}
{{- $ipv6 := `([[:xdigit:]]{0,4}:){2,7}[[:xdigit:]]{0,4}` }}
{{- range $ranges | default (list "") }}
{{- if not (regexMatch (printf `^(%s(-%s|/(3[0-2]|[12]?\d))?|%s(-%s|/\d{1,3})?)$` $ipv4 $ipv4 $ipv6 $ipv6) .) }}
{{- fail (printf "addressRange: %q is not valid; expected a value such as 10.0.0.10-10.0.0.20 or 10.0.0.0/28" .) }}
{{- end }}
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
