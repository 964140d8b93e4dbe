{{- /* Renders nothing. Fails if the release would disturb a running DaemonSet. `lookup` needs a connection to the cluster. */}}
{{- $own := include "vipcast.daemonSet" . }}
{{- range $name := list "kube-vip-ds" "vipcast-services" }}
{{- with lookup "apps/v1" "DaemonSet" $.Release.Namespace $name }}
{{- $release := dig "annotations" "meta.helm.sh/release-name" "" .metadata }}
{{- $variables := dict }}
{{- range (first .spec.template.spec.containers).env }}
{{- if not (has (.value | default "" | lower) (list "" "false" "f" "0" "lo" "auto")) }}
{{- $_ := set $variables .name .value }}
{{- end }}
{{- end }}

{{- if ne $name $own }}
{{- $hasServices := or $variables.svc_enable $variables.metallb_namespace (eq (get $variables "control_socket") "/run/vipcast/services.sock") }}
{{- if or (eq $release $.Release.Name) (and $hasServices (include "vipcast.readsServices" $)) }}
{{- fail (printf "the DaemonSet %s is already installed; set servicesOnly=%t to update it" $name (not $.Values.servicesOnly)) }}
{{- end }}

{{- else if not $release }}
{{- if and $variables.cp_enable (not (include "vipcast.hasControlPlane" $)) }}
{{- fail (printf "the DaemonSet %s serves the control-plane VIP; set servicesOnly=true to run beside it, or config.vips to replace it" $name) }}
{{- end }}
{{- $config := include "vipcast.config" $ | fromYaml }}
{{- /* Each variable that addresses depend on, the value that replaces it, and that value's content. */}}
{{- range list
  (list "bgp_enable" "config.bgp" (include "vipcast.hasMode" (list $ "bgp_enable" "bgp")))
  (list "vip_routingtable" "config.table" (include "vipcast.hasMode" (list $ "vip_routingtable" "table")))
  (list "vip_interface" "config.interface" (or $config.interface ($config.services).interface))
  (list "vip_servicesinterface" "config.services.interface" ($config.services).interface)
  (list "svc_pool" "addressRange or config.services.pool" ($config.services).pool)
  (list "metallb_namespace" "metallb.namespace" ($config.services).metallbNamespace)
}}
{{- if and (get $variables (first .)) (not (last .)) (not (include "vipcast.option" (list $ (first .)))) }}
{{- fail (printf "the DaemonSet %s has %s=%q, which these values would drop; set %s" $name (first .) (get $variables (first .)) (index . 1)) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
