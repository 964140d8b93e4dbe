# promtool tests for docs/alerts.yaml. The first has three clusters: one with a peer down, one with no leader, one unreachable.
evaluation_interval: 15s
tests:
  - interval: 15s
    input_series:
      - {series: 'up{job="vipcast", cluster="a", instance="n1"}', values: 1+0x9}
      - {series: 'vipcast_lease_fit_others{cluster="a", instance="n1", lease="kube-system/lock"}', values: 1+0x9}
      - {series: 'vipcast_lease_term{cluster="a", instance="n1", lease="kube-system/lock"}', values: 7+0x9}
      - {series: 'vipcast_virtual_ip_incomplete{cluster="a", instance="n1", address="10.88.0.40"}', values: 1+0x9}
      - {series: 'vipcast_virtual_ip_served{cluster="a", instance="n1", address="10.88.0.40"}', values: 1+0x9}
      - {series: 'vipcast_virtual_ip_served{cluster="a", instance="n2", address="10.88.0.40"}', values: 0+0x9}
      - {series: 'up{job="vipcast", cluster="b", instance="n1"}', values: 1+0x9}
      - {series: 'vipcast_lease_fit_others{cluster="b", instance="n1", lease="kube-system/lock"}', values: 0+0x9}
      - {series: 'vipcast_virtual_ip_served{cluster="b", instance="n1", address="10.88.0.40"}', values: 0+0x9}
      - {series: 'up{job="vipcast", cluster="c", instance="n1"}', values: 0+0x9}
    alert_rule_test:
      - eval_time: 2m
        alertname: VipcastVirtualIPDown
        exp_alerts:
          - exp_labels: {severity: critical, cluster: b, address: 10.88.0.40}
            exp_annotations:
              summary: no node serves 10.88.0.40
              description: 'The VIP is down. Run `sudo vipcast status` on each node to find the cause.'
      - eval_time: 2m
        alertname: VipcastNoHolder
        exp_alerts:
          - exp_labels: {severity: critical, cluster: b, lease: kube-system/lock}
            exp_annotations:
              summary: "no node holds the lease kube-system/lock: its virtual IPs are down"
              description: 'No leader is elected, or vipcast is not running. Run `vipcast check` in a pod to verify permissions, API access and node health.'
          - exp_labels: {severity: critical, cluster: c}
            exp_annotations:
              summary: no vipcast instance is reachable
              description: 'No leader is elected, or vipcast is not running. Run `vipcast check` in a pod to verify permissions, API access and node health.'
      - eval_time: 2m
        alertname: VipcastVirtualIPIncomplete
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a, instance: n1, address: 10.88.0.40}
            exp_annotations:
              summary: "10.88.0.40 is degraded or down: n1 does not announce it to all peers, or has an address conflict"
              description: 'Run `sudo vipcast status` on the node to identify the peer or the conflicting host.'
      - eval_time: 2m
        alertname: VipcastNoSuccessor
        exp_alerts: []
  # n1 never reaches one peer, and lost another before it restarted. n2 has never had a session.
  - interval: 15s
    input_series:
      - {series: 'kube_vip_manager_bgp_session_info{instance="n1", peer="up", state="ESTABLISHED"}', values: 1+0x9}
      - {series: 'vipcast_bgp_sessions_total{instance="n1", peer="up"}', values: 1+0x9}
      - {series: 'kube_vip_manager_bgp_session_info{instance="n1", peer="never", state="ESTABLISHED"}', values: 0+0x9}
      - {series: 'vipcast_bgp_sessions_total{instance="n1", peer="never"}', values: 0+0x9}
      - {series: 'kube_vip_manager_bgp_session_info{instance="n1", peer="lost", state="ESTABLISHED"}', values: 1 0+0x8}
      - {series: 'vipcast_bgp_sessions_total{instance="n1", peer="lost"}', values: 1 1 0+0x7}
      - {series: 'kube_vip_manager_bgp_session_info{instance="n2", peer="never", state="ESTABLISHED"}', values: 0+0x9}
      - {series: 'vipcast_bgp_sessions_total{instance="n2", peer="never"}', values: 0+0x9}
    promql_expr_test:
      - expr: 'count by (instance, peer) (ALERTS{alertstate="firing", alertname="VipcastSessionDown"})'
        eval_time: 2m
        exp_samples:
          - {labels: '{instance="n1", peer="lost"}', value: 1}
          - {labels: '{instance="n2", peer="never"}', value: 1}
  # Heartbeats to n1 are blocked, n2 is the only node of its cluster, and n3 is in holdover.
  - interval: 15s
    input_series:
      - {series: 'vipcast_failover_degraded{cluster="a", instance="n1"}', values: 1+0x60}
      - {series: 'vipcast_lease_fit_others{cluster="a", instance="n1", lease="kube-system/lock"}', values: 2+0x60}
      - {series: 'vipcast_failover_degraded{cluster="b", instance="n2"}', values: 1+0x60}
      - {series: 'vipcast_lease_fit_others{cluster="b", instance="n2", lease="kube-system/lock"}', values: 0+0x60}
      - {series: 'vipcast_holdover{cluster="c", instance="n3"}', values: 1+0x60}
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing", alertname=~"VipcastFailoverDegraded|VipcastHoldover"})'
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="VipcastFailoverDegraded", instance="n1"}', value: 1}
          - {labels: '{alertname="VipcastHoldover", instance="n3"}', value: 1}
  # A hook fails on n1 until it is fixed, and on n2 until a retry succeeds.
  - interval: 15s
    input_series:
      - {series: 'vipcast_hooks_failing{cluster="a", instance="n1"}', values: 1+0x20}
      - {series: 'vipcast_hooks_failing{cluster="a", instance="n2"}', values: '1+0x4 0+0x15'}
    promql_expr_test:
      - expr: 'count by (instance) (ALERTS{alertstate="firing", alertname="VipcastHookFailing"})'
        eval_time: 2m
        exp_samples: [{labels: '{instance="n1"}', value: 1}]
  # The control-plane instances are down; the Services instance is up.
  - interval: 15s
    input_series:
      - {series: 'up{job="vipcast", cluster="a", instance="n1:2112"}', values: '1+0x8 0+0x60'}
      - {series: 'up{job="vipcast", cluster="a", instance="n2:2112"}', values: '1+0x8 0+0x60'}
      - {series: 'up{job="vipcast", cluster="a", instance="w1:2113"}', values: '1+0x70'}
      - {series: 'vipcast_virtual_ip_served{cluster="a", instance="n1:2112", address="10.88.0.40"}', values: '1+0x8 stale'}
      - {series: 'vipcast_virtual_ip_served{cluster="a", instance="n2:2112", address="10.88.0.40"}', values: '0+0x8 stale'}
      - {series: 'vipcast_lease_fit_others{cluster="a", instance="n1:2112", lease="kube-system/lock"}', values: '1+0x8 stale'}
      - {series: 'vipcast_lease_term{cluster="a", instance="n1:2112", lease="kube-system/lock"}', values: '7+0x8 stale'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing",severity="critical"}) or vector(0)', eval_time: 15m, exp_samples: [{labels: '{}', value: 1}]}
  # Only the scrape of the leader fails.
  - interval: 15s
    input_series:
      - {series: 'up{job="vipcast", instance="n1:2112"}', values: '1+0x8 0+0x60'}
      - {series: 'up{job="vipcast", instance="n2:2112"}', values: '1+0x70'}
      - {series: 'vipcast_virtual_ip_served{instance="n1:2112", address="10.88.0.40"}', values: '1+0x8 stale'}
      - {series: 'vipcast_virtual_ip_served{instance="n2:2112", address="10.88.0.40"}', values: '0+0x70'}
      - {series: 'vipcast_virtual_ip_why_not{instance="n2:2112", address="10.88.0.40", reason="n1 holds the lease"}', values: '1+0x70'}
      - {series: 'vipcast_lease_fit_others{instance="n1:2112", lease="kube-system/lock"}', values: '1+0x8 stale'}
      - {series: 'vipcast_lease_fit_others{instance="n2:2112", lease="kube-system/lock"}', values: '0+0x70'}
      - {series: 'vipcast_lease_holder{instance="n2:2112", lease="kube-system/lock", holder="n1"}', values: '1+0x70'}
      - {series: 'vipcast_lease_term{instance="n2:2112", lease="kube-system/services"}', values: '7+0x70'}
      - {series: 'kube_vip_build_info{instance="n1:2112", node="n1"}', values: '1+0x8 stale'}
      - {series: 'kube_vip_build_info{instance="n2:2112", node="n2"}', values: '1+0x70'}
      - {series: 'vipcast_lease_term{instance="n1:2112", lease="kube-system/lock"}', values: '7+0x8 stale'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing",severity="critical"}) or vector(0)', eval_time: 15m, exp_samples: [{labels: '{}', value: 0}]}
  # The leader is scraped but announces to no peer.
  - interval: 15s
    input_series:
      - {series: 'up{job="vipcast", instance="n1:2112"}', values: '1+0x70'}
      - {series: 'up{job="vipcast", instance="n2:2112"}', values: '1+0x70'}
      - {series: 'vipcast_virtual_ip_served{instance="n1:2112", address="10.88.0.40"}', values: '0+0x70'}
      - {series: 'vipcast_virtual_ip_served{instance="n2:2112", address="10.88.0.40"}', values: '0+0x70'}
      - {series: 'vipcast_virtual_ip_why_not{instance="n2:2112", address="10.88.0.40", reason="n1 holds the lease"}', values: '1+0x70'}
      - {series: 'vipcast_lease_fit_others{instance="n1:2112", lease="kube-system/lock"}', values: '1+0x70'}
      - {series: 'vipcast_lease_term{instance="n1:2112", lease="kube-system/lock"}', values: '7+0x70'}
      - {series: 'kube_vip_build_info{instance="n1:2112", node="n1"}', values: '1+0x70'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing",alertname="VipcastVirtualIPDown"}) or vector(0)', eval_time: 15m, exp_samples: [{labels: '{}', value: 1}]}
  # Services without an election; all pods restarted during an API outage.
  - interval: 15s
    input_series:
      - {series: 'up{job="vipcast", instance="w1:2113"}', values: '1+0x70'}
      - {series: 'vipcast_node_state{instance="w1:2113", state="unknown"}', values: '1+0x70'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"}) or vector(0)', eval_time: 15m, exp_samples: [{labels: '{}', value: 1}]}
  # One control-plane node, and workers that serve Services.
  - interval: 15s
    input_series:
      - {series: 'up{job="vipcast", instance="n1:2112"}', values: '1+0x70'}
      - {series: 'up{job="vipcast", instance="w1:2113"}', values: '1+0x70'}
      - {series: 'up{job="vipcast", instance="w2:2113"}', values: '1+0x70'}
      - {series: 'vipcast_lease_fit_others{instance="n1:2112", lease="kube-system/lock"}', values: '0+0x70'}
      - {series: 'vipcast_lease_term{instance="n1:2112", lease="kube-system/lock"}', values: '7+0x70'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"}) or vector(0)', eval_time: 15m, exp_samples: [{labels: '{}', value: 0}]}
  # Two nodes, one of which is down.
  - interval: 15s
    input_series:
      - {series: 'up{job="vipcast", instance="n1:2112"}', values: '1+0x70'}
      - {series: 'up{job="vipcast", instance="n2:2112"}', values: '0+0x70'}
      - {series: 'vipcast_lease_fit_others{instance="n1:2112", lease="kube-system/lock"}', values: '0+0x70'}
      - {series: 'vipcast_lease_term{instance="n1:2112", lease="kube-system/lock"}', values: '7+0x70'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing",alertname="VipcastNoSuccessor"}) or vector(0)', eval_time: 15m, exp_samples: [{labels: '{}', value: 1}]}
