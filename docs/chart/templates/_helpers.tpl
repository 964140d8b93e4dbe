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

{{/* "true" if a DaemonSet's variables show that it serves Services. */}}
{{- define "vipcast.servesServices" -}}
{{- $variables := dict }}
{{- range (first .spec.template.spec.containers).env }}
{{- $_ := set $variables .name (.value | default "" | lower) }}
{{- end }}
{{- $isOn := has (get $variables "svc_enable") (list "true" "t" "1") }}
{{- if or $isOn $variables.metallb_namespace (eq (get $variables "control_socket") "/run/vipcast/services.sock") }}true{{ end }}
{{- end }}

{{/*
"true" if the objects are named vipcast-services, so that they replace none of the control-plane VIP's. Without
`servicesOnly`, an installed release keeps its names, and so does a DaemonSet for Services that it takes over.
*/}}
{{- define "vipcast.hasOwnNames" -}}
{{- $found := .Values.servicesOnly }}
{{- if not (kindIs "bool" $found) }}
{{- $found = not (include "vipcast.hasControlPlane" .) }}
{{- range $name := list "kube-vip-ds" "vipcast-services" }}
{{- with lookup "apps/v1" "DaemonSet" $.Release.Namespace $name }}
{{- if eq (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $.Release.Name }}
{{- $found = eq $name "vipcast-services" }}
{{- else if and (eq $name "kube-vip-ds") (include "vipcast.servesServices" .) }}
{{- $found = false }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- if $found }}true{{ end }}
{{- end }}

{{/* An object's name. Takes a list of the root context, the name from kube-vip, and the suffix for vipcast-services. */}}
{{- define "vipcast.name" -}}
{{- if include "vipcast.hasOwnNames" (first .) }}vipcast-services{{ last . }}{{ else }}{{ index . 1 }}{{ end }}
{{- end }}

{{- define "vipcast.daemonSet" -}}
{{- include "vipcast.name" (list . "kube-vip-ds" "") }}
{{- end }}

{{- define "vipcast.serviceAccount" -}}
{{- $isForeign := not (or .Values.servicesOnly (dig "serviceAccount" "create" true .Values.AsMap)) }}
{{- (.Values.serviceAccount).name | default (ternary "kube-vip" (include "vipcast.name" (list . "kube-vip" "")) $isForeign) }}
{{- end }}

{{- define "vipcast.image" -}}
{{- $image := .Values.image | default dict }}
{{- if kindIs "string" $image }}
{{- $image }}
{{- else }}
{{- $repository := $image.repository | default "vipcast" }}
{{- if regexMatch "[:@]" (base $repository) }}
{{- fail (printf "image.repository is %q; move the tag to image.tag, or set image to the whole reference" $repository) }}
{{- end }}
{{- if kindIs "float64" $image.tag }}
{{- fail (printf "image.tag is the number %v, which may have lost digits; put it in quotes" $image.tag) }}
{{- end }}
{{- $repository }}:{{ $image.tag | default .Chart.AppVersion }}
{{- end }}
{{- end }}

{{/* "true" if any node may serve a control-plane VIP. */}}
{{- define "vipcast.hasControlPlane" -}}
{{- $found := or (.Values.config).vips (include "vipcast.mayBeOn" (list . "cp_enable")) (not (include "vipcast.readsServices" .)) }}
{{- range (.Values.config).overrides }}
{{- $found = or $found .vips }}
{{- end }}
{{- if $found }}true{{ end }}
{{- end }}

{{/* "true" if any node may use a mode. Takes a list of the root context, the mode's variable and its section. */}}
{{- define "vipcast.hasMode" -}}
{{- $config := (first .).Values.config | default dict }}
{{- $found := include "vipcast.mayBeOn" (initial .) }}
{{- range prepend ($config.overrides | default list) $config }}
{{- $found = or $found (include "vipcast.isEnabled" (get . (last $))) }}
{{- end }}
{{- $found }}
{{- end }}

{{/* "true" if the pods leave port 2112 to a control-plane process. A probe or an override that relies on it keeps it. */}}
{{- define "vipcast.yieldsPort" -}}
{{- $keeps := or (include "vipcast.hasControlPlane" .) (list .Values.livenessProbe .Values.readinessProbe | toJson | contains "2112") }}
{{- range (.Values.config).overrides }}
{{- $keeps = or $keeps (hasKey (.control | default dict) "http") }}
{{- end }}
{{- if or .Values.staticPodVIP (not $keeps) }}true{{ end }}
{{- end }}

{{/* The listen address for metrics. */}}
{{- define "vipcast.http" -}}
{{- ((include "vipcast.config" . | fromYaml).control).http | default (include "vipcast.yieldsPort" . | empty | ternary ":2112" ":2113") }}
{{- end }}

{{/* `config` with the settings that the other values imply. */}}
{{- define "vipcast.config" -}}
{{- $config := deepCopy (.Values.config | default dict) }}
{{- /* Helm reads an unquoted `off` as false. */}}
{{- $mayBeOff := dict "bgp" "asPathFence" "control" "http" "election" "failbackDelaySeconds" "health" "url" "services" "kubeProxyHealthAddress" }}
{{- range $part := prepend ($config.overrides | default list) $config }}
{{- range $name, $key := $mayBeOff }}
{{- $section := get $part $name | default dict }}
{{- if kindIs "bool" (get $section $key) }}
{{- $_ := set $section $key "off" }}
{{- end }}
{{- end }}
{{- end }}
{{- if include "vipcast.isEnabled" $config.services }}
{{- with include "vipcast.metallbNamespace" . }}
{{- $_ := set $config.services "metallbNamespace" . }}
{{- /* MetalLB's objects choose the mode of Services, so the default mode is only for a control-plane VIP. */}}
{{- if not (or $config.vips $config.arp) }}
{{- $_ := unset $config "arp" }}
{{- end }}
{{- end }}
{{- if .Values.addressRange }}
{{- $_ := set $config.services "pool" (include "vipcast.pool" .) }}
{{- end }}
{{- with .Values.keepConnectionsSeconds }}
{{- $_ := set $config.services "keepConnectionsSeconds" (int .) }}
{{- end }}
{{- $hasInterface := or $config.interface $config.services.interface (include "vipcast.option" (list . "vip_interface")) }}
{{- range $config.overrides }}
{{- $hasInterface = or $hasInterface .interface }}
{{- end }}
{{- if and (or .Values.addressRange .Values.servicesOnly) (include "vipcast.isEnabled" $config.arp) (not $hasInterface) }}
{{- $_ := set $config.services "interface" "auto" }}
{{- end }}
{{- end }}
{{- toYaml $config }}
{{- end }}

{{/* The ConfigMap for `addressRange`, as [NAMESPACE/]NAME. */}}
{{- define "vipcast.pool" -}}
{{- if .Values.addressRange }}
{{- include "vipcast.option" (list . "svc_pool") | default ((.Values.config).services).pool | default (print .Release.Namespace "/vipcast-pool") }}
{{- end }}
{{- end }}

{{/* A hash of the settings that vipcast cannot reload. A key that is not listed here restarts the pods. */}}
{{- define "vipcast.restartChecksum" -}}
{{- $config := include "vipcast.config" . | fromYaml }}
{{- $parts := list }}
{{- range $index, $source := prepend ($config.overrides | default list) $config }}
{{- $part := omit . "overrides" "log" }}
{{- with omit (.log | default dict) "level" }}
{{- $_ := set $part "log" . }}
{{- end }}
{{- if .bgp }}
{{- $_ := set $part "bgp" (omit .bgp "peers" "peerDefaults" "routerID" "sourceAddress" "sourceInterface" "listenPort" "holdTimeSeconds" "keepaliveSeconds") }}
{{- /* Even an empty section enables BGP, unless it only overrides another. */}}
{{- if and $index $config.bgp (not $part.bgp) }}
{{- $_ := unset $part "bgp" }}
{{- end }}
{{- end }}
{{- /* Elastic IPs, DNS names, DHCP, separate leases and prefix lengths are set up at startup. */}}
{{- if and .vips (not $config.provider) (not (regexMatch `"lease":|"(0\.0\.0\.0|::)"` (toJson .vips))) }}
{{- $names := list }}
{{- range kindIs "slice" .vips | ternary .vips (list .vips) }}
{{- if and (kindIs "string" .) (not (regexMatch `^[0-9./]+$|:` (toString .))) }}
{{- $names = append $names . }}
{{- end }}
{{- end }}
{{- range without (regexFindAll `/[0-9]+"` (toJson .vips) -1) `/32"` `/128"` | uniq | sortAlpha }}
{{- $names = append $names . }}
{{- end }}
{{- $_ := set $part "vips" $names }}
{{- end }}
{{- if omit $part "nodes" }}
{{- $parts = append $parts $part }}
{{- end }}
{{- end }}
{{- toJson $parts | sha256sum }}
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
