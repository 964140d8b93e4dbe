{{/* `helm upgrade --reuse-values` omits the defaults of newer values, so every template tolerates missing ones. */}}

{{/* "true" if a mapping exists and does not have `enabled: false`, like a section of the configuration file. */}}
{{- define "vipcast.isEnabled" -}}
{{- if and (kindIs "map" .) (dig "enabled" true .) }}true{{ end }}
{{- end }}

{{/* "true" if any node may serve Services. */}}
{{- define "vipcast.hasServices" -}}
{{- $config := .Values.config | default dict }}
{{- $found := include "vipcast.isEnabled" $config.services }}
{{- range $config.overrides }}
{{- $found = or $found (include "vipcast.isEnabled" .services) }}
{{- end }}
{{- $found }}
{{- end }}

{{/* "true" if a worker could never become ready, because it has no API server and no Services to serve. */}}
{{- define "vipcast.needsAPIServer" -}}
{{- $config := .Values.config | default dict }}
{{- $health := $config.health | default dict }}
{{- if and $config.vips (not (include "vipcast.hasServices" .)) (include "vipcast.isEnabled" $health) (not $health.url) }}true{{ end }}
{{- end }}

{{/* "true" if `nodeSelector` selects by more than the platform, which workers share. */}}
{{- define "vipcast.selectsNodes" -}}
{{- if omit (.Values.nodeSelector | default dict) "kubernetes.io/os" "kubernetes.io/arch" }}true{{ end }}
{{- end }}

{{/* "true" if startup can wait for Node annotations, Node labels or a provider. The control socket opens afterwards. */}}
{{- define "vipcast.mayWait" -}}
{{- $config := .Values.config | default dict }}
{{- $found := $config.provider }}
{{- range $config.overrides }}
{{- $found = or $found .provider .nodeSelector }}
{{- end }}
{{- if $found }}true{{ end }}
{{- end }}

{{- define "vipcast.metallbNamespace" -}}
{{- (.Values.metallb).namespace | default ((.Values.config).services).metallbNamespace | default "" }}
{{- end }}

{{- define "vipcast.serviceAccount" -}}
{{- (.Values.serviceAccount).name | default "kube-vip" }}
{{- end }}

{{/* The listen address for metrics. Static pods use the default one. */}}
{{- define "vipcast.http" -}}
{{- ((.Values.config).control).http | default (empty .Values.staticPodVIP | ternary ":2112" ":2113") }}
{{- end }}

{{/* A probe. Takes a list of the built-in fields and the user's. */}}
{{- define "vipcast.probe" -}}
{{- $probe := omit (mergeOverwrite (first .) (last .)) "enabled" }}
{{- if or $probe.httpGet $probe.tcpSocket $probe.grpc }}
{{- $probe = omit $probe "exec" }}
{{- end }}
{{- toYaml $probe }}
{{- end }}
