{{/*
`extraEnv`. The kubelet replaces $(NAME) by a variable and $$ by $, so passwords, tokens, hooks and commands are escaped.
A reference to an earlier entry with `valueFrom` stays, because only that can put a Secret into a longer value.
*/}}
{{- define "vipcast.extraEnv" -}}
{{- $literal := list "bgp_peerpass" "metal_key" "PACKET_AUTH_TOKEN" "control_plane_health_check_command" "gain_hook_command" "gain_hook_url" "gain_hook_body" "loss_hook_command" "loss_hook_url" "loss_hook_body" }}
{{- $entries := deepCopy .Values.extraEnv }}
{{- $references := list }}
{{- range $entries }}
{{- if .valueFrom }}
{{- $references = append $references (printf "$(%s)" .name) }}
{{- else if not (kindIs "string" .value) }}
{{- else if has .name $literal }}
{{- $_ := set . "value" (include "vipcast.escape" (list .value $references)) }}
{{- else if eq .name "bgp_peers" }}
{{- $_ := set . "value" (include "vipcast.escapePasswords" (list .value $references)) }}
{{- end }}
{{- end }}
{{- toYaml $entries }}
{{- end }}

{{/*
"true" if `extraEnv` replaces one of the chart's variables, which is then omitted, because server-side apply refuses a
duplicate. The chart's value stays if an entry has referred to it by then. Takes a list of the root context and the name.
*/}}
{{- define "vipcast.isReplaced" -}}
{{- $isUsed := false }}
{{- $isReplaced := false }}
{{- range (first .).Values.extraEnv }}
{{- $isUsed = or $isUsed (contains (printf "$(%s)" (last $)) (toString .value)) }}
{{- $isReplaced = or $isReplaced (and (eq .name (last $)) (not $isUsed)) }}
{{- end }}
{{- if $isReplaced }}
{{- /* A client-side upgrade that removes one of two entries deletes both, so an installed duplicate stays. */}}
{{- $installed := 0 }}
{{- with lookup "apps/v1" "DaemonSet" (first .).Release.Namespace (include "vipcast.daemonSet" (first .)) }}
{{- range (first .spec.template.spec.containers).env }}
{{- if eq .name (last $) }}
{{- $installed = add1 $installed }}
{{- end }}
{{- end }}
{{- end }}
{{- if lt $installed 2 }}true{{ end }}
{{- end }}
{{- end }}

{{/* Escapes $$, and $ before ( or a non-ASCII character. Any other may belong to a template. Takes a list of the text and the references to keep. */}}
{{- define "vipcast.escape" -}}
{{- $parts := list }}
{{- range splitList "$$" (first .) }}
{{- $parts = append $parts (regexReplaceAll `\$(\(|[^[:ascii:]])` . "$$$$${1}") }}
{{- end }}
{{- $text := join "$$$$" $parts }}
{{- range last . }}
{{- $text = replace (print "$" .) . $text }}
{{- end }}
{{- $text }}
{{- end }}

{{/* Escapes only the passwords in a list of HOST:AS:PASSWORD:.... Takes the arguments of "vipcast.escape". */}}
{{- define "vipcast.escapePasswords" -}}
{{- range $peer := regexFindAll `[^,\n]+|[,\n]` (first .) -1 }}
{{- /* MP-BGP options in the older syntax follow a slash. */}}
{{- $body := splitList "/mpbgp_" $peer | first }}
{{- $host := regexFind `^\s*(unnumbered:[^:]*|\[[^\]]*\]|[^:]*)` $body }}
{{- $head := print $host (trimPrefix $host $body | regexFind `^:[^:]*:?`) }}
{{- $password := trimPrefix $head $body | regexFind `^[^:]*` }}
{{- $head }}{{ include "vipcast.escape" (list $password (last $)) }}{{ trimPrefix (print $head $password) $peer }}
{{- end }}
{{- end }}
