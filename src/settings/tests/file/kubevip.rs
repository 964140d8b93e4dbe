use super::*;

/// The output of `sample config` in v0.1.1, with a cluster's addresses and the BGP keys of later releases.
const RAFT: &str = "remotePeers:
- id: server2
  address: 192.168.0.2
  port: 10000
localPeer:
  id: server1
  address: 192.168.0.1
  port: 10000
vip: 10.88.0.40
gratuitousARP: false
singleNode: true
startAsLeader: true
interface: eth0
enableBGP: true
bgpPeers: ['10.0.0.1:65001:GGGG:false']
loadBalancers:
- name: Kubernetes Control Plane
  type: tcp
  port: 6443
  bindToVip: false
  backends:
  - port: 6444
    address: 192.168.0.1
    url: ''
";

#[test]
fn a_raft_era_file_is_converted() {
    let (config, warnings) = good("/vip.yaml", RAFT);
    assert_eq!(config.vips.iter().map(ToString::to_string).collect::<Vec<_>>(), ["10.88.0.40/32"]);
    assert_eq!((config.interface.as_deref(), config.election), (Some("eth0"), None));
    let single = "/vip.yaml:11:13 singleNode: disables leader election, as in kube-vip, so every node with this file \
         announces; if there are several nodes, remove it and set enableLeaderElection: true";
    assert!(warnings.iter().any(|warning| warning == single), "{warnings:?}");
    let servers = vec!["192.168.0.1:6444".to_owned()];
    assert_eq!(config.balancers, [BalancerConfig { port: 6443, at_vips: false, servers, is_http: false }]);
}

/// Since v0.1.5 the keys are Go's field names, in any case.
#[test]
fn keys_are_case_insensitive() {
    let pascal = "EnableBGP: yes\nVIP: 10.88.0.40\nInterface: eth0\nBGPConfig:\n  AS: 65002\n  RouterID: 10.0.0.5\n  Peers:\n  \
                  - Address: 10.0.0.1\n    AS: 65001\n    Password: 'a,b:c;d'\n    MultiHop: true\n";
    let camel = "enableBGP: true\nvip: 10.88.0.40\ninterface: eth0\nbgpConfig:\n  as: 65002\n  routerID: 10.0.0.5\n  peers:\n  \
                 - address: 10.0.0.1\n    as: 65001\n    password: 'a,b:c;d'\n    multiHop: true\n";
    for text in [pascal, camel] {
        let (config, warnings) = good("/f.yaml", text);
        assert_eq!(warnings, Vec::<String>::new());
        let peer = ("10.0.0.1:179".to_owned(), 65001, Some("a,b:c;d".to_owned()), true, LocalEnd::Any);
        assert_eq!((config.bgp.local_as, peers(&config)), (65002, vec![peer]));
        assert_eq!(config.bgp.router_id, Some(Ipv4Addr::new(10, 0, 0, 5)));
    }
}

#[test]
fn every_boolean_has_the_spellings_of_yaml_1_1() {
    let on = ["true", "y", "Y", "yes", "Yes", "YES", "on", "On", "ON", "'yes'"];
    let off = ["false", "n", "N", "no", "No", "NO", "off", "Off", "OFF", "'no'"];
    for (spellings, expected) in [(on, true), (off, false)] {
        for word in spellings {
            let text = format!(
                "enableBGP: true\nvip: 10.88.0.40\nenableNodeLabeling: {word}\n\
                 bgpConfig: {{peers: [{{address: 10.0.0.1, as: 65001, multiHop: {word}, bfdEnabled: {word}}}]}}\n\
                 bgpPeerConfig: {{address: 10.0.0.2, as: 65001, multiHop: {word}}}\n\
                 loadBalancers: [{{port: 8443, bindToVip: {word}}}]\n"
            );
            let (config, _) = good("/f.yaml", &text);
            let [listed, single] = config.bgp.peers.as_slice() else { panic!("{word}") };
            let switches = [
                config.labels_node,
                listed.hops == Hops::Multihop,
                listed.bfd.is_some(),
                single.hops == Hops::Multihop,
                config.balancers[0].at_vips,
            ];
            assert_eq!(switches, [expected; 5], "{word}");
        }
    }
}

#[test]
fn v0_3_and_current_files_are_converted() {
    let text = "enableBGP: true\nenableControlPane: true\nvipCidr: '32'\naddress: 10.88.0.40\nport: 8443\nnamespace: ha\n\
                enableLeaderElection: true\nleaseDuration: 15\nrenewDeadline: 10\nretryPeriod: 2\nleaseName: lock\n\
                nodeName: CP-7\nk8sConfigFile: /k\nlogging: -4\n\
                bgpPeerConfig: {address: 10.0.0.2, as: 65004, password: pw, port: 1179}\n\
                bgpConfig:\n  as: 65003\n  holdTime: 9\n  keepaliveInterval: 3\n  sourceIP: 10.0.0.5\n  peers:\n  - address: \
                10.0.0.1\n    port: 2179\n    as: 65001\n    bfdEnabled: true\n    bfdReceiveInterval: 100\n    \
                bfdTransmitInterval: 0\n  - interface: eth1\n";
    let (config, _) = good("/f.yml", text);
    let source = LocalEnd::Address([10, 0, 0, 5].into());
    assert_eq!(
        peers(&config),
        vec![
            ("10.0.0.1:2179".to_owned(), 65001, None, false, source.clone()),
            ("eth1:179".to_owned(), 0, None, false, LocalEnd::Any),
            ("10.0.0.2:1179".to_owned(), 65004, Some("pw".to_owned()), false, source),
        ]
    );
    let rx = Duration::from_millis(100);
    assert_eq!(config.bgp.peers[0].bfd, Some(BfdSettings { rx, ..BfdSettings::default() }));
    assert_eq!((config.api_port, config.node_name.as_str(), config.kubeconfig), (8443, "cp-7", PathBuf::from("/k")));
    let lease = config.election.unwrap();
    assert_eq!(
        (lease.name.as_str(), lease.namespace.as_str(), lease.duration),
        ("lock", "ha", Duration::from_secs(15))
    );
    assert_eq!((config.bgp.hold_time, config.log.level), (Duration::from_secs(9), LogLevel::Debug));
}

/// Since v0.1.5, `sample config` prints every field. Zero, an empty string and null mean unset.
#[test]
fn go_zero_values_count_as_unset() {
    let zeros = "LocalPeer: {ID: '', Address: '', Port: 0}\nRemotePeers: []\nPort: 0\nLBPort: 0\nVIPCIDR: ''\nNamespace: ''\n\
                 LeaseName: ''\nLeaseDuration: 0\nRenewDeadline: 0\nRetryPeriod: 0\nRoutingTableID: 0\nLogging: 0\n\
                 HealthCheckPort: 0\nLoadBalancers: null\nEtcd: {CAFile: '', Endpoints: null}\nBGPPeers: null\n\
                 BGPPeerConfig: {Address: '', Port: 0, AS: 0, Password: '', MultiHop: false}\n\
                 HealthCheck: {Address: '', PeriodSeconds: 0, TimeoutSeconds: 0, FailureThreshold: 0, CAPath: ''}\n\
                 BGPConfig: {AS: 0, RouterID: '', SourceIP: '', SourceIF: '', HoldTime: 0, KeepaliveInterval: 0, Peers: \
                 [{Address: 10.0.0.1, AS: 65001}], Zebra: {Enabled: false, URL: '', Version: 0, SoftwareName: ''}}\n";
    let plain = "BGPConfig: {Peers: [{Address: 10.0.0.1, AS: 65001}]}\n";
    let read = |more: &str| {
        let text = format!("EnableBGP: true\nEnableLeaderElection: true\nVIP: 10.88.0.40\nInterface: eth0\n{more}");
        let (mut config, warnings) = good("/f.yaml", &text);
        let peers = peers(&config);
        config.bgp.peers.clear();
        (format!("{config:?}"), peers, warnings.into_iter().filter(|line| line.contains("/f.yaml")).collect::<Vec<_>>())
    };
    assert_eq!(read(zeros), read(plain));
    assert_eq!(read(zeros).2, Vec::<String>::new());
    // Go would read a quoted value as a string.
    let quoted =
        "EnableBGP: true\nVIP: 10.88.0.40\nBGPConfig: {AS: '0', Peers: [{Address: 10.0.0.1, AS: '65001:GGGG'}]}\n";
    assert_eq!(
        error("/f.yaml", quoted),
        [
            "/f.yaml:3:54 BGPConfig.Peers[0].AS: AS number \"65001\" and more (not shown) is invalid; expected 1 to \
             4294967295, in plain decimal",
            "/f.yaml:3:17 BGPConfig.AS: AS number \"0\" is reserved (RFC 7607); expected 1 to 4294967295",
        ]
    );
}

#[test]
fn keys_that_kube_vip_drops_are_reported() {
    let text = format!(
        "{}enableBPG: true\nfoo: 1\nconfigFile: /x\n",
        "enableBGP: true\nvip: 10.88.0.40\nbgpPeers: '10.0.0.1:1'\n"
    );
    let (_, warnings) = good("/f.yaml", &text);
    assert_eq!(
        warnings,
        [
            "/f.yaml:4:1 enableBPG: is not a kube-vip key and is ignored; did you mean enableBGP?",
            "/f.yaml:5:1 foo: is not a kube-vip key and is ignored",
            "/f.yaml:6:1 configFile: is ignored: a configuration file cannot include another",
        ]
    );
}

#[test]
fn errors_have_file_locations() {
    let text = "enableBGP: maybe\nenablebgp: true\nvip: {a: b}\nbgpConfig:\n  as: x\n  peers:\n  - {address: router, as: 1}\n  \
                - {address: 10.0.0.1, multiHop: GGGG}\n  - {address: 10.0.0.2, as: 2, bfdEnabled: 1, bfdReceiveInterval: 5}\n";
    assert_eq!(
        error("/f.yaml", text),
        [
            "/f.yaml:2:1 enablebgp: appears twice, first in line 1 (keys are case-insensitive)",
            "/f.yaml:3:6 vip: is a mapping; expected one value",
            "/f.yaml:7:15 bgpConfig.peers[0].address: is not an IP address (not shown); host names are not supported",
            "/f.yaml:8:5 bgpConfig.peers[1]: has no as; expected the peer's AS number, 1 to 4294967295",
            "/f.yaml:8:35 bgpConfig.peers[1].multiHop: is invalid (not shown); expected true or false",
            "/f.yaml:9:44 bgpConfig.peers[2].bfdEnabled: bfd rx 5 is out of range; expected 10 to 1000 (milliseconds)",
            "/f.yaml:1:12 enableBGP: \"maybe\" is not a boolean; expected true or false (1, t, T, 0, f, F)",
            "/f.yaml:5:7 bgpConfig.as: AS number \"x\" is invalid; expected 1 to 4294967295, in plain decimal",
        ]
    );
}

#[test]
fn raft_settings_select_an_election() {
    let text = RAFT.replace("singleNode: true", "singleNode: false").replace("enableBGP: true\n", "");
    let (config, _) = good("/vip.yaml", &text);
    let LeaseStoreKind::Members(members) = config.lease_store else { panic!("{:?}", config.lease_store) };
    assert_eq!((members.own.to_string(), members.leads), ("server1 (192.168.0.1:10000)".to_owned(), true));
    assert_eq!(members.others.iter().map(ToString::to_string).collect::<Vec<_>>(), ["server2 (192.168.0.2:10000)"]);
    assert_eq!((config.arp.is_some(), config.node_name), (true, "server1".to_owned()));
}

#[test]
fn members_become_backends_on_request() {
    let text = "addPeersAsBackends: true\nlocalPeer: {id: server1, address: 192.168.0.1, port: 10000}\nremotePeers:\n- {id: \
                server2, address: 192.168.0.2, port: 10000}\nvip: 10.88.0.40\ninterface: eth0\nloadBalancers:\n- {type: tcp, \
                port: 8443, backendPort: 6444}\n";
    let (config, _) = good("/vip.yaml", text);
    let servers = vec!["192.168.0.2:6444".to_owned(), "192.168.0.1:6444".to_owned()];
    assert_eq!(config.balancers, [BalancerConfig { port: 8443, at_vips: false, servers, is_http: false }]);
}

#[test]
fn load_balancer_errors_are_reported() {
    let file = |balancers: &str| {
        let members = "localPeer: {id: a, address: 192.168.0.1, port: 10000}\nremotePeers: []\n";
        format!("{members}vip: 10.88.0.40\ninterface: eth0\nloadBalancers: {balancers}\n")
    };
    let text = file(
        "[{port: 80, type: http, bindToVip: yes, backends: [{url: 'HTTP://192.168.0.7/'}, {url: 'http://a:81'}]}]",
    );
    let (config, _) = good("/vip.yaml", &text);
    let servers = vec!["192.168.0.7:80".to_owned(), "a:81".to_owned()];
    assert_eq!(config.balancers, [BalancerConfig { port: 80, at_vips: true, servers, is_http: true }]);
    let error = |balancers: &str| error("/vip.yaml", &file(balancers)).concat();
    let found = [
        error("8443"),
        error("[{port: 8443, bindToVip: yess, backends: [{address: b, port: 1}]}]"),
        error("[{port: 8443, backends: [{url: 'https://b:6443'}]}]"),
    ];
    let expected = [
        "/vip.yaml:5:16 loadBalancers: is not a list; expected a list of load balancers, such as [{port: 8443}]",
        "/vip.yaml:5:41 loadBalancers[0].bindToVip: is not a boolean; expected true or false",
        "/vip.yaml:5:47 loadBalancers[0].backends[0].url: is not an http:// URL; for other backends, set address and \
         port",
    ];
    assert_eq!(found, expected);
}

#[test]
fn metal_of_the_0_3_releases() {
    let text = "enableBGP: true\naddress: 10.88.0.40\nenablePacket: true\npacketAPIKey: GGGG\npacketProjectID: x\n";
    let options = File::parse("/f.yaml", text).unwrap().options_for("cp-1", None);
    let raw = raw(&[], &[]).with_file(options);
    let output = ["metal", "metalKey", "metalProjectID"].map(|flag| raw.get(spec(flag)).text.to_owned());
    assert_eq!(output, ["true", "GGGG", "x"]);
    assert!(!format!("{raw:?}").contains("GGGG"));
}

#[test]
fn an_invalid_port_of_the_single_peer_is_reported() {
    let text = "enableBGP: true\naddress: 10.88.0.40\nbgpPeerConfig: {port: 70000, address: 10.0.0.2, as: 65004}\n";
    let (_, warnings) = good("/f.yaml", text);
    let expected = "/f.yaml:3:23 bgpPeerConfig.port: is invalid (not shown), so port 179 is used; expected 1 to 65535";
    assert!(warnings.iter().any(|warning| warning == expected), "{warnings:?}");
}
