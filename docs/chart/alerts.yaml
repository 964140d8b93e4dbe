# Prometheus alert rules; see docs/operate/monitoring.md. They expect a job named vipcast that scrapes every node,
# and a cluster label if Prometheus monitors several clusters.
groups:
  - name: vipcast
    rules:
      - alert: VipcastGone
        expr: up{job="vipcast"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "vipcast on {{ $labels.instance }} is unreachable"
          description: 'Check that the node is up, then check the pod and its log: `kubectl get pods -A -o wide`.'
      - alert: VipcastVirtualIPDown
        # For a control-plane VIP, suppressed if the followers report a leader that Prometheus cannot scrape.
        expr: >-
          max by (cluster, address) (vipcast_virtual_ip_served) == 0
          unless on (cluster, address) (
            label_replace(vipcast_virtual_ip_why_not{reason=~".+ holds the lease"}, "node", "$1", "reason", "(.+) holds the lease")
            unless on (cluster, node) kube_vip_build_info)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "no node serves {{ $labels.address }}"
          description: 'The VIP is down. Run `sudo vipcast status` on each node to find the cause.'
      - alert: VipcastNoHolder
        expr: >-
          count by (cluster, lease) (vipcast_lease_fit_others) unless on (cluster, lease) (vipcast_lease_term or vipcast_lease_holder)
          or max by (cluster, port) (label_replace(up{job="vipcast"}, "port", "$1", "instance", ".*:(.+)")) == 0
          or absent(up{job="vipcast"})
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ with $labels.lease }}no node holds the lease {{ . }}: its virtual IPs are down{{ else }}no vipcast instance is reachable{{ with $labels.port }} on port {{ . }}{{ end }}{{ end }}"
          description: 'No leader is elected, or vipcast is not running. Run `vipcast check` in a pod to verify permissions, API access and node health.'
      - alert: VipcastVirtualIPIncomplete
        expr: vipcast_virtual_ip_incomplete == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.address }} is degraded or down: {{ $labels.instance }} does not announce it to all peers, or has an address conflict"
          description: 'Run `sudo vipcast status` on the node to identify the peer or the conflicting host.'
      - alert: VipcastSessionDown
        # While the node has a session, peers that never came up are ignored. A restart of vipcast hides a lost peer only after a day.
        expr: >-
          kube_vip_manager_bgp_session_info{state="ESTABLISHED"} == 0
          unless on (cluster, instance, peer) (
            max_over_time(vipcast_bgp_sessions_total[1d]) == 0
            and on (cluster, instance) kube_vip_manager_bgp_session_info{state="ESTABLISHED"} == 1)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "no BGP session between {{ $labels.instance }} and {{ $labels.peer }}"
          description: 'Run `sudo vipcast status` on the node to see the last error for this peer.'
      - alert: VipcastSessionFlaps
        expr: increase(vipcast_bgp_sessions_total[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "the BGP session between {{ $labels.instance }} and {{ $labels.peer }} is flapping"
          description: 'Run `sudo vipcast status` on the node and read the "last down" line for this peer.'
      - alert: VipcastNodeUnfit
        expr: vipcast_node_state{state!~"fit|unchecked|services-only|drained"} == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is {{ $labels.state }} and cannot serve VIPs"
          description: 'The health check fails, no BGP session is established, or startup is blocked. See the health line of `sudo vipcast status`.'
      - alert: VipcastNoSuccessor
        # Per-Service leases are excluded, because they often have only one candidate.
        expr: >-
          label_replace(vipcast_lease_fit_others{lease!~".*/kubevip-.*"} == 0 and on (cluster, instance, lease) vipcast_lease_term,
            "port", "$1", "instance", ".*:(.+)")
          and on (cluster, port) count by (cluster, port) (label_replace(up{job="vipcast"}, "port", "$1", "instance", ".*:(.+)")) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "no other node can take over the lease {{ $labels.lease }} from {{ $labels.instance }}"
          description: 'The VIPs have no failover target. Check whether the other nodes are down, unhealthy or drained.'
      - alert: VipcastFailoverDegraded
        # A node without healthy candidates raises VipcastNoSuccessor instead.
        expr: vipcast_failover_degraded == 1 and on (cluster, instance) vipcast_lease_fit_others > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "failover from {{ $labels.instance }} waits for the lease timer"
          description: 'No successor monitors the node by heartbeats. See the failover line of `sudo vipcast status`.'
      - alert: VipcastHoldover
        expr: vipcast_holdover == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} serves addresses without a valid lease"
          description: 'The node cannot reach the lease store, and does not see changes to Services. Check the API servers and etcd.'
      - alert: VipcastHookFailing
        expr: vipcast_hooks_failing > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "a hook keeps failing on {{ $labels.instance }}"
          description: 'A floating IP may point at another node. See the hooks lines of `sudo vipcast status`.'
      - alert: VipcastEgressBlocked
        expr: vipcast_egress_pods{state="blocked"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "pods{{ with $labels.service }} of {{ . }}{{ end }} on {{ $labels.instance }} cannot leave with {{ $labels.address }}"
          description: 'The owner does not answer through the egress tunnel. Allow its UDP port, 7480 by default, between the nodes.'
      - alert: VipcastPoolExhausted
        # A pool of one address is meant for one Service.
        expr: >-
          max by (cluster, pool, family) (vipcast_pool_addresses_assigned / (vipcast_pool_addresses > 1)) >= 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the pool {{ $labels.pool }} has no free {{ $labels.family }} address"
          description: 'New Services get no address from it. Extend the pool, or delete unused Services.'
      - alert: VipcastPoolNearlyFull
        expr: >-
          max by (cluster, pool, family) (vipcast_pool_addresses_assigned / vipcast_pool_addresses) >= 0.9 < 1
        for: 10m
        labels: {severity: info}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the {{ $labels.family }} addresses in the pool {{ $labels.pool }} are assigned"
          description: 'Extend the pool before it runs out. `vipcast status --cluster` shows its usage.'
      - alert: VipcastConfigurationRefused
        expr: vipcast_configuration_refused == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "configuration reload failed on {{ $labels.instance }}"
          description: 'The previous configuration is still active. Run `sudo vipcast status` on the node to list the errors.'
      - alert: VipcastFinding
        expr: max by (cluster, code, severity) (vipcast_findings unless vipcast_findings{code=~"kernel_old|peer_unreachable",severity="warning"}) > 0
        for: 10m
        labels: {severity: '{{ if eq $labels.severity "error" }}warning{{ else }}info{{ end }}'}
        annotations:
          summary: "vipcast reports {{ $labels.code }}"
          description: '`vipcast status --cluster` shows the object, the cause and the remedy.'
