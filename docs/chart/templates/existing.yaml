{{- /* Renders nothing. Fails if the release would disturb a running DaemonSet. `lookup` needs a connection to the cluster. */}}
{{- $own := include "vipcast.daemonSet" . }}
{{- range $name := list "kube-vip-ds" "vipcast-services" }}
{{- with lookup "apps/v1" "DaemonSet" $.Release.Namespace $name }}
{{- $release := dig "annotations" "meta.helm.sh/release-name" "" .metadata }}
{{- $variables := dict }}
{{- range (first .spec.template.spec.containers).env }}
{{- if not (has (.value | default "" | lower) (list "" "false" "f" "0" "lo" "auto" "plndr-svcs-lock" "plndr-cp-lock" "kube-vip.io/kube-vip-class")) }}
{{- $_ := set $variables .name .value }}
{{- end }}
{{- end }}

{{- if ne $name $own }}
{{- if or (eq $release $.Release.Name) (and (include "vipcast.servesServices" .) (include "vipcast.readsServices" $)) }}
{{- fail (printf "the DaemonSet %s is already installed; set servicesOnly=%t to update it" $name (eq $name "vipcast-services")) }}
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
  (list "svc_election" "config.services.spread" ($config.services).spread)
  (list "svc_leasename" "config.services.leaseName" ($config.services).leaseName)
  (list "vip_leasename" "config.election.leaseName" ($config.election).leaseName)
  (list "svc_namespace" "config.services.namespace" ($config.services).namespace)
  (list "lb_class_name" "config.services.className" ($config.services).className)
  (list "lb_class_only" "config.services.classOnly" ($config.services).classOnly)
  (list "address" "config.vips, or staticPodVIP to reserve it" (or $config.vips $.Values.staticPodVIP))
  (list "metallb_namespace" "metallb.namespace" ($config.services).metallbNamespace)
}}
{{- if and (get $variables (first .)) (not (last .)) (not (include "vipcast.option" (list $ (first .)))) }}
{{- fail (printf "the DaemonSet %s has %s=%q, which these values would drop; set %s" $name (first .) (get $variables (first .)) (index . 1)) }}
{{- end }}
{{- end }}
{{- range $address := regexSplit "," (get $variables "address") -1 | compact }}
{{- if and $config.vips (not (contains (trim $address | splitList "/" | first | quote) (regexReplaceAll `/[0-9]+"` (toJson $config.vips) `"`))) }}
{{- fail (printf "the DaemonSet %s serves %s; add it to config.vips" $name $address) }}
{{- end }}
{{- end }}
{{- if and $variables.svc_pool $.Values.addressRange (ne (base (get $variables "svc_pool")) "vipcast-pool") }}
{{- fail (printf "the DaemonSet %s reads the pool %s, which addressRange would replace; omit it, and set config.services.pool" $name $variables.svc_pool) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
