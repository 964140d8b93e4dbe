//! The environments in the manifests of each kube-vip release. Each is accepted unless its mode is unsupported.

use super::*;

/// The peer count, whether there is an election, the warnings and the notes; or the errors.
type Outcome = Result<(usize, bool, Vec<String>, Vec<String>), Vec<String>>;

/// Validates an environment.
fn outcome(command: Command, variables: &[(&str, &str)]) -> Outcome {
    match check(&raw(&[], variables), command, &facts()) {
        Ok(Checked { config, warnings, notes }) => {
            Ok((config.bgp.peers.len(), config.election.is_some(), lines(&warnings), lines(&notes)))
        }
        Err(ConfigErrors(errors)) => Err(lines(&errors)),
    }
}

fn owned(lines: &[&str]) -> Vec<String> {
    lines.iter().map(|line| (*line).to_owned()).collect()
}

/// v1.2.3's `manifest daemonset --bgp --controlplane --leaderElection`.
const CURRENT: &[(&str, &str)] = &[
    ("vip_arp", "false"),
    ("port", "6443"),
    ("vip_nodename", "n1"),
    ("vip_interface", "eth0"),
    ("dns_mode", "first"),
    ("dhcp_mode", "ipv4"),
    ("cp_enable", "true"),
    ("cp_namespace", "kube-system"),
    ("vip_leaderelection", "true"),
    ("vip_leasename", "plndr-cp-lock"),
    ("vip_leaseduration", "15"),
    ("vip_renewdeadline", "10"),
    ("vip_retryperiod", "2"),
    ("bgp_enable", "true"),
    ("bgp_routerid", "10.0.0.11"),
    ("bgp_as", "65000"),
    ("bgp_peeraddress", ""),
    ("bgp_peerpass", ""),
    ("bgp_peeras", "65000"),
    ("bgp_peers", "10.0.0.1:65001::false,10.0.0.2:65001::false"),
    ("address", "10.88.0.40"),
    ("prometheus_server", ":2112"),
];

#[test]
fn current_daemonset() {
    let notes = owned(&["dhcp_mode (--dhcpMode): has no effect without --ddns (vip_ddns)"]);
    assert_eq!(outcome(Command::Manager, CURRENT), Ok((2, true, vec![], notes.clone())));
    assert_eq!(outcome(Command::Service, CURRENT), Ok((2, true, vec![], notes)));
}

#[test]
fn current_daemonset_with_services() {
    let services = [("svc_enable", "true"), ("svc_leasename", "plndr-svcs-lock"), ("svc_election", "true")];
    let all: Vec<_> = CURRENT.iter().chain(&services).copied().collect();
    let notes = owned(&["dhcp_mode (--dhcpMode): has no effect without --ddns (vip_ddns)"]);
    assert_eq!(outcome(Command::Manager, &all), Ok((2, true, vec![], notes)));
}

/// v1.2.3's `manifest daemonset --services --inCluster --bgp`: no control plane, and no election.
#[test]
fn current_daemonset_for_services_only() {
    let of_control_plane = |name: &str| ["address", "cp_", "vip_le", "vip_re"].iter().any(|of| name.starts_with(of));
    let services = [("svc_enable", "true"), ("svc_leasename", "plndr-svcs-lock"), ("vip_address", "")];
    let all: Vec<_> = CURRENT.iter().filter(|(name, _)| !of_control_plane(name)).chain(&services).copied().collect();
    assert_eq!(outcome(Command::Manager, &all), Ok((2, false, vec![], vec![])));
}

/// The optional variables of v1.2.3's generator. None of them prevents startup.
#[test]
fn current_optional_variables() {
    let extras = [
        ("vip_allow_interface_not_up", "true"),
        ("vip_interfaceloglobal", "true"),
        ("cp_detect", "true"),
        ("vip_ddns", "false"),
        ("vip_subnet", "/24"),
        ("bgp_attach_ip_to_interface", "true"),
        ("vip_preserve_on_leadership_loss", "true"),
        ("enable_node_labeling", "true"),
        ("lb_enable", "false"),
        ("lb_port", "6443"),
        ("lb_fwdmethod", "local"),
        ("vip_arpRate", "3000"),
        ("debounce_time", "1s"),
        ("egress_withnftables", "true"),
        ("vip_skipdad", "true"),
    ];
    let all: Vec<_> = CURRENT.iter().filter(|(name, _)| !name.starts_with('d')).chain(&extras).copied().collect();
    let warnings = owned(&[
        "vip_interfaceloglobal (--loInterfaceGlobalScope): is ignored: a VIP takes the scope of the node's address and \
         is never a source address",
        "vip_subnet (--vipSubnet): \"/24\": BGP always advertises host routes, /32 and /128",
        "vip_preserve_on_leadership_loss (--preserveVipOnLeadershipLoss): applies only to --arp without routes: a route \
         is always withdrawn with its lease",
    ]);
    let notes = owned(&[
        "vip_arpRate: has no effect without --arp",
        "bgp_attach_ip_to_interface (--bgpAttachIPToInterface): has no effect without --services",
        "debounce_time (--debounceTime): has no effect: simultaneous changes are always batched",
        "egress_withnftables (--egressWithNftables): has no effect: vipcast always uses nftables",
        "lb_port (--lbPort): has no effect without --enableLoadBalancer",
        "lb_fwdmethod (--lbForwardingMethod): has no effect: vipcast proxies each connection, which is equivalent to \
         masquerade",
        "vip_allow_interface_not_up (--allowInterfaceNotUp): has no effect: the interface need not be up",
        "cp_detect (--autodetectcp): has no effect: the local API server is always tried first, using the name in \
         its certificate",
        "vip_skipdad: has no effect: it is always skipped for VIPs",
    ]);
    assert_eq!(outcome(Command::Manager, &all), Ok((2, true, warnings, notes)));
}

/// kubespray's static pod with `kube_vip_arp_enabled`. It has Python's booleans, and always sets some variables.
#[test]
fn kubespray_pod_in_arp_mode() {
    let variables = [
        ("vip_arp", "True"),
        ("port", "6443"),
        ("vip_nodename", "n1"),
        ("vip_interface", "eth0"),
        ("vip_subnet", "32"),
        ("dns_mode", "first"),
        ("cp_enable", "true"),
        ("cp_namespace", "kube-system"),
        ("vip_ddns", "False"),
        ("cp_detect", "False"),
        ("svc_leasename", "plndr-svcs-lock"),
        ("vip_leaderelection", "true"),
        ("vip_leasename", "plndr-cp-lock"),
        ("vip_leaseduration", "5"),
        ("vip_renewdeadline", "3"),
        ("vip_retryperiod", "1"),
        ("address", "192.168.0.75"),
        ("lb_fwdmethod", "local"),
    ];
    let notes = owned(&[
        "svc_leasename (--servicesLeaseName): has no effect without --services",
        "lb_fwdmethod (--lbForwardingMethod): has no effect: vipcast proxies each connection, which is equivalent to \
         masquerade",
        "cp_detect (--autodetectcp): has no effect: the local API server is always tried first, using the name in \
         its certificate",
    ]);
    assert_eq!(outcome(Command::Manager, &variables), Ok((0, true, vec![], notes)));
}

/// v0.8's: `vip_cidr`, its own lease times, the older forms of peers.
#[test]
fn manifests_of_0_8() {
    let variables = [
        ("vip_arp", "false"),
        ("port", "6443"),
        ("vip_interface", "lo"),
        ("vip_cidr", "32"),
        ("dns_mode", "first"),
        ("cp_enable", "true"),
        ("cp_namespace", "kube-system"),
        ("vip_leaderelection", "true"),
        ("vip_leaseduration", "5"),
        ("vip_renewdeadline", "3"),
        ("vip_retryperiod", "1"),
        ("bgp_enable", "true"),
        ("bgp_routerid", ""),
        ("bgp_as", "65000"),
        ("bgp_peeraddress", "10.0.0.9"),
        ("bgp_peeras", "65001"),
        ("bgp_sourceif", "eth0"),
        ("bgp_peers", "10.0.0.1:65001::false/mpbgp_nexthop=auto_sourceif,10.0.0.2:65001"),
        ("vip_address", "10.88.0.40"),
        ("address", ""),
        ("prometheus_server", ":2112"),
    ];
    let notes = owned(&[]);
    assert_eq!(outcome(Command::Manager, &variables), Ok((3, true, vec![], notes)));
}

/// v0.3.7's `args: [manager]`: without election it carries raft's variables, with BGP as well.
#[test]
fn manifests_of_0_3_with_leftovers_of_raft() {
    let variables = [
        ("vip_arp", "false"),
        ("vip_interface", "eth0"),
        ("port", "6443"),
        ("vip_cidr", "32"),
        ("cp_enable", "true"),
        ("cp_namespace", "kube-system"),
        ("vip_ddns", "false"),
        ("svc_enable", "false"),
        ("vip_startleader", "false"),
        ("vip_addpeerstolb", "true"),
        ("vip_localpeer", "n1:10.0.0.11:10000"),
        ("bgp_enable", "true"),
        ("bgp_routerid", "10.0.0.11"),
        ("bgp_as", "65000"),
        ("bgp_peeraddress", "10.0.0.1"),
        ("bgp_peerpass", ""),
        ("bgp_peeras", "65001"),
        ("lb_enable", "false"),
        ("lb_backendport", "6443"),
        ("lb_bindtovip", "false"),
        ("vip_address", "10.88.0.40"),
        ("vip_peers", "n2:10.0.0.12:10000"),
    ];
    let members = |why: &str| {
        ["vip_localpeer (--localPeer)", "vip_peers (--remotePeers)"]
            .map(|name| {
                format!("{name}: is ignored: {why}; set --leaderElectionType members to use the member election")
            })
            .to_vec()
    };
    let notes =
        ["lb_bindtovip (--lbBindToVip)", "lb_backendport (--lbBackEndPort)", "vip_addpeerstolb (--addPeersToLB)"]
            .map(|name| format!("{name}: has no effect without --enableLoadBalancer"))
            .to_vec();
    let expected = (1, false, members("leader election is disabled"), notes.clone());
    assert_eq!(outcome(Command::Manager, &variables), Ok(expected));

    let elected: Vec<_> = variables.iter().copied().chain([("vip_leaderelection", "1")]).collect();
    let expected = (1, true, members("another lease store is configured"), notes);
    assert_eq!(outcome(Command::Start, &elected), Ok(expected));
}

/// v0.3's documents: `args: [start]`, no `cp_enable`, no `vip_nodename`, no `port`.
#[test]
fn start_of_0_3() {
    let common = [
        ("vip_interface", "eth0"),
        ("vip_leaderelection", "true"),
        ("vip_leaseduration", "5"),
        ("vip_renewdeadline", "3"),
        ("vip_retryperiod", "1"),
        ("vip_address", "10.88.0.40"),
    ];
    let with = |more: &[(&'static str, &'static str)]| common.iter().chain(more).copied().collect::<Vec<_>>();
    assert_eq!(outcome(Command::Start, &with(&[("vip_arp", "true")])), Ok((0, true, vec![], vec![])));
    let bgp = with(&[("bgp_enable", "true"), ("bgp_peeraddress", "10.0.0.1"), ("bgp_peeras", "65001")]);
    assert_eq!(outcome(Command::Start, &bgp), Ok((1, true, vec![], vec![])));
}

/// Raft peers imply ARP mode, although no option enables it.
#[test]
fn start_with_raft_peers() {
    let variables = [
        ("vip_interface", "eth0"),
        ("vip_address", "10.88.0.40"),
        ("vip_arp", "false"),
        ("vip_localpeer", "n1:10.0.0.11:10000"),
        ("vip_peers", "n2:10.0.0.12:10000,n3:10.0.0.13:10000"),
        ("member_key_file", "/key"),
    ];
    assert_eq!(outcome(Command::Start, &variables), Ok((0, true, vec![], vec![])));
    let alone = "--remotePeers (vip_peers): lists no other member, so this node always owns the VIPs";
    let first = [&variables[..4], &[("vip_startleader", "true")]].concat();
    assert_eq!(outcome(Command::Manager, &first), Ok((0, true, vec![alone.to_owned()], vec![])));
}

/// v0.3's generator wrote this whenever `--leaderElection` was omitted. The lease is still in Kubernetes.
#[test]
fn a_generated_local_peer_selects_no_member_election() {
    let variables = [
        ("vip_arp", "true"),
        ("vip_interface", "eth0"),
        ("vip_startleader", "false"),
        ("vip_localpeer", "ip-172-20-40-207:172.20.40.207:10000"),
        ("vip_address", "10.88.0.40"),
    ];
    let Checked { config, warnings, .. } = check(&raw(&[], &variables), Command::Start, &facts()).unwrap();
    let expected = (LeaseStoreKind::Kubernetes, true, "node-1", vec![]);
    assert_eq!((config.lease_store, config.election.is_some(), config.node_name.as_str(), warnings), expected);
}

/// The pod of v0.1.5's documents (`kubeadm init`): it has a load balancer, for which there was no switch yet.
#[test]
fn the_load_balancer_of_0_1_5() {
    let pod = [
        ("vip_arp", "true"),
        ("vip_interface", "eth0"),
        ("vip_address", "10.88.0.40"),
        ("vip_startleader", "true"),
        ("vip_addpeerstolb", "true"),
        ("vip_localpeer", "n1:10.0.0.11:10000"),
        ("vip_peers", "n2:10.0.0.12:10000,n3:10.0.0.13:10000"),
        ("lb_backendport", "6443"),
        ("lb_name", "Kubeadm Load Balancer"),
        ("lb_type", "tcp"),
        ("lb_bindtovip", "true"),
    ];
    let balancers = |more: &[(&'static str, &'static str)]| {
        let Checked { config, notes, .. } =
            check(&raw(&[], &[&pod[..], more].concat()), Command::Start, &facts()).unwrap();
        (config.balancers, lines(&notes).into_iter().filter(|note| note.contains("without")).count())
    };
    let servers = ["10.0.0.12:6443", "10.0.0.13:6443", "10.0.0.11:6443"].map(str::to_owned).to_vec();
    let expected = BalancerConfig { port: 6443, at_vips: true, servers, is_http: false };
    assert_eq!(balancers(&[]), (vec![expected], 0));
    // Of `lb_type`, `lb_bindtovip`, `lb_backendport` and `vip_addpeerstolb`.
    assert_eq!(balancers(&[("lb_enable", "false")]), (vec![], 4));
}

#[test]
fn unsupported_modes_are_rejected() {
    let refused = |name: &str, value: &str, output: &str| {
        let all: Vec<_> = CURRENT.iter().copied().chain([(name, value)]).collect();
        let end = "not supported";
        assert_eq!(outcome(Command::Manager, &all), Err(vec![output.replace("…", end)]));
    };
    refused("zebra_enable", "T", "zebra_enable (--zebra): routes to zebra: …; turn it off");
}

#[test]
fn partial_lease_timers_get_compatible_defaults() {
    let times = |variables: &[(&str, &str)]| {
        let Checked { config, warnings, .. } = checked(&[("leaderElection", "true")], variables, &facts()).unwrap();
        let lease = config.election.unwrap();
        let seconds = [lease.duration, lease.renew_deadline, lease.retry_period].map(|time| time.as_secs());
        (
            seconds,
            lines(&warnings)
                .into_iter()
                .filter(|line| line.contains("conflicts with the defaults"))
                .collect::<Vec<_>>(),
        )
    };
    assert_eq!(times(&[("vip_leaseduration", "5")]), ([5, 3, 1], vec![]));
    assert_eq!(times(&[("vip_leaseduration", "15")]), ([15, 3, 1], vec![]));
    let output = |name: &str, theirs: &str| {
        vec![format!(
            "{name}: conflicts with the defaults of 5, 3 and 1 s, so unset timers use the defaults of kube-vip \
             v1.1.0: {theirs}"
        )]
    };
    assert_eq!(
        times(&[("vip_renewdeadline", "10")]),
        (
            [15, 10, 2],
            output("vip_renewdeadline (--leaseRenewDuration)", "lease 15 s, renew deadline 10 s, retry period 2 s")
        )
    );
    assert_eq!(
        times(&[("vip_retryperiod", "4")]),
        ([15, 10, 4], output("vip_retryperiod (--leaseRetry)", "lease 15 s, renew deadline 10 s, retry period 4 s"))
    );
}
