{{/* An IP address as 8 or 32 hexadecimal digits, which sort like the address. Empty if it is invalid. */}}
{{- define "vipcast.addressDigits" -}}
{{- if regexMatch `^((25[0-5]|(2[0-4]|1\d|[1-9])?\d)\.){3}(25[0-5]|(2[0-4]|1\d|[1-9])?\d)$` . }}
{{- range splitList "." . }}{{ printf "%02x" (atoi .) }}{{ end }}
{{- else if regexMatch `^([[:xdigit:]]{1,4}:){7}[[:xdigit:]]{1,4}$` . }}
{{- range splitList ":" (lower .) }}{{ printf "%04s" . }}{{ end }}
{{- else if regexMatch `^(([[:xdigit:]]{1,4}:)*[[:xdigit:]]{1,4})?::(([[:xdigit:]]{1,4}:)*[[:xdigit:]]{1,4})?$` . }}
{{- $omitted := sub 8 (splitList ":" . | compact | len) | int }}
{{- if gt $omitted 0 }}
{{- include "vipcast.addressDigits" (replace "::" (print ":" (repeat $omitted "0:")) . | trimAll ":") }}
{{- end }}
{{- end }}
{{- end }}

{{/* Fails for an entry of `addressRange` that --addressRange refuses. */}}
{{- define "vipcast.checkRange" -}}
{{- $isValid := false }}
{{- if regexMatch `^[^/]+/\d{1,3}$` . }}
{{- $parts := splitList "/" . }}
{{- $bits := include "vipcast.addressDigits" (first $parts) | len | mul 4 | int }}
{{- $isValid = and (gt $bits 0) (le (atoi (last $parts)) $bits) }}
{{- else if regexMatch `^[^-]+(-[^-]+)?$` . }}
{{- $ends := splitList "-" . }}
{{- $first := include "vipcast.addressDigits" (first $ends) }}
{{- $last := include "vipcast.addressDigits" (last $ends) }}
{{- $isValid = and (ne $first "") (eq (len $first) (len $last)) }}
{{- if and $isValid (gt $first $last) }}
{{- fail (printf "addressRange: %q ends before it starts; write %s-%s" . (last $ends) (first $ends)) }}
{{- end }}
{{- end }}
{{- if not $isValid }}
{{- fail (printf "addressRange: %q is not valid; expected a value such as 10.0.0.10-10.0.0.20 or 10.0.0.0/28" .) }}
{{- end }}
{{- end }}
