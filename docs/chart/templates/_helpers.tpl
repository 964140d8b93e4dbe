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

{{/*
The values of an option on all nodes, separated by spaces. Takes a list of the root context, the option's variable and,
if it has them, its section and key in `config`. A variable with `valueFrom` yields "?".
*/}}
{{- define "vipcast.option" -}}
{{- $values := (first .).Values }}
{{- $found := list }}
{{- if gt (len .) 2 }}
{{- $config := $values.config | default dict }}
{{- range prepend ($config.overrides | default list) $config }}
{{- $found = append $found (get (get . (index $ 2) | default dict) (index $ 3)) }}
{{- end }}
{{- end }}
{{- range $values.extraEnv }}
{{- if and (eq .name (index $ 1)) (or .value .valueFrom) }}
{{- $found = list (.value | default "?") }}
{{- end }}
{{- end }}
{{- compact $found | uniq | join " " }}
{{- end }}

{{/* "true" if a switch may be on for any node. Takes the arguments of "vipcast.option". */}}
{{- define "vipcast.mayBeOn" -}}
{{- if has (include "vipcast.option" . | lower) (list "true" "t" "1" "?") }}true{{ end }}
{{- end }}

{{/* "true" if the account needs access to Services. */}}
{{- define "vipcast.readsServices" -}}
{{- if or (include "vipcast.hasServices" .) (include "vipcast.mayBeOn" (list . "svc_enable")) (include "vipcast.option" (list . "metallb_namespace")) }}true{{ end }}
{{- end }}

{{/* The namespaces with vipcast's Leases, separated by spaces. Empty if they can be in any namespace. */}}
{{- define "vipcast.leaseNamespaces" -}}
{{- $names := include "vipcast.option" (list . "vip_leasename" "election" "leaseName") }}
{{- $hasServiceLeases := false }}
{{- if include "vipcast.readsServices" . }}
{{- $names = cat $names (include "vipcast.option" (list . "svc_leasename" "services" "leaseName")) }}
{{- $spreads := include "vipcast.mayBeOn" (list . "svc_election" "services" "spread") }}
{{- $hasServiceLeases = or $spreads (include "vipcast.mayBeOn" (list . "per_service_election_on_demand")) }}
{{- end }}
{{- $namespaces := list .Release.Namespace }}
{{- range splitList " " $names }}
{{- if contains "/" . }}
{{- $namespaces = append $namespaces (dir .) }}
{{- end }}
{{- end }}
{{- if (.Values.rbac).leaseNamespaces }}
{{- uniq .Values.rbac.leaseNamespaces | join " " }}
{{- else if not (or $hasServiceLeases (regexMatch "[?$]" $names)) }}
{{- uniq $namespaces | sortAlpha | join " " }}
{{- end }}
{{- end }}
