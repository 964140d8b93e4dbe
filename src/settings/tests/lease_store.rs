//! Lease stores and load balancers.

use super::*;

#[test]
fn a_lease_in_etcd() {
    let etcd = |flags: &[(&str, &str)]| {
        let flags = [&[("leaderElection", "true"), ("leaderElectionType", "etcd")], flags].concat();
        config(&flags, &[]).lease_store
    };
    let plain = EtcdConfig { endpoints: vec!["http://10.0.0.1:2379".to_owned()], authority: None, certificate: None };
    assert_eq!(etcd(&[("etcdEndpoints", "10.0.0.1:2379")]), LeaseStoreKind::Etcd(plain));
    let all =
        [("etcdEndpoints", "a:2379, [fd00::2]:2379"), ("etcdCACert", "/ca"), ("etcdCert", "/c"), ("etcdKey", "/k")];
    let secured = EtcdConfig {
        endpoints: vec!["https://a:2379".to_owned(), "https://[fd00::2]:2379".to_owned()],
        authority: Some("/ca".into()),
        certificate: Some(("/c".into(), "/k".into())),
    };
    assert_eq!(etcd(&all), LeaseStoreKind::Etcd(secured));
    assert_eq!(config(&[("leaderElection", "true")], &[]).lease_store, LeaseStoreKind::Kubernetes);
}

#[test]
fn invalid_lease_store_settings_are_rejected() {
    let error = |flags: &[(&str, &str)]| {
        errors(&[&[("leaderElectionType", "etcd"), ("leaderElection", "true")], flags].concat(), &[])
    };
    assert_eq!(
        error(&[]),
        ["--etcdEndpoints: is needed with --leaderElectionType etcd; expected URLs like http://10.0.0.1:2379"]
    );
    assert_eq!(
        error(&[("etcdEndpoints", "10.0.0.1"), ("etcdKey", "/k")]),
        [
            "--etcdCert: is required with --etcdKey: set both the certificate and its key",
            "--etcdEndpoints: \"https://10.0.0.1\" is not an etcd endpoint; expected a value such as \
             http://10.0.0.1:2379",
        ]
    );
    assert_eq!(
        errors(&[("leaderElectionType", "raft")], &[]),
        ["--leaderElectionType: \"raft\" is not an election type; expected kubernetes, etcd or members"]
    );
}

/// As with kube-vip's `start -c`, no other option is needed.
#[test]
fn the_member_election_is_configured() {
    let member = |id: &str, host: &str| MemberConfig { id: id.to_owned(), host: host.to_owned(), port: 10000 };
    let lan = [("arp", "true"), ("bgp", "false"), ("interface", "eth0"), ("localPeer", "n1:10.0.0.11:10000")];
    let with = |more: &[(&'static str, &'static str)]| [&lan[..], more].concat();
    let both = config(&with(&[("remotePeers", "n2:10.0.0.12:10000,n3:n3.example:10000,n1:10.0.0.11:10000")]), &[]);
    let others = vec![member("n2", "10.0.0.12"), member("n3", "n3.example")];
    let own = member("n1", "10.0.0.11");
    assert_eq!(both.lease_store, LeaseStoreKind::Members(MembersConfig { own, others, leads: false, key_file: None }));
    // There may be no API server yet.
    assert_eq!((both.health.is_none(), both.election.is_some()), (true, true));
    let millis = |more: &[(&'static str, &'static str)]| {
        let lease = config(&with(more), &[]).election.unwrap();
        [lease.duration, lease.renew_deadline, lease.retry_period].map(|time| time.as_millis())
    };
    assert_eq!([millis(&[]), millis(&[("leaseDuration", "5")])], [[2000, 1600, 400], [5000, 4000, 1000]]);
    let routers = [("bgp", "true"), ("leaderElectionType", "members")];
    assert_eq!(millis(&routers), [5000, 4000, 1000]);
    assert_eq!(config(&with(&[("leaderElection", "true")]), &[]).lease_store, LeaseStoreKind::Kubernetes);
    assert_eq!(config(&with(&[("singleNode", "true")]), &[]).election, None);
    assert_eq!(
        errors(&with(&[("remotePeers", "n2:10.0.0.12:10000,n2:10.0.0.13:10000,n3")]), &[]),
        [
            "--remotePeers (vip_peers): \"n2:10.0.0.13:10000\" duplicates another member's name or address",
            "--remotePeers (vip_peers): \"n3\" is not a valid member; expected a value such as server2:10.0.0.2:10000",
        ]
    );
    assert_eq!(
        errors(&with(&[("remotePeers", "n2:[fd00::12]:10000,n3:fd00::13:10000")]), &[]),
        ["n2:[fd00::12]:10000", "n3:fd00::13:10000"].map(|other| format!(
            "--remotePeers (vip_peers): {other:?} and --localPeer use different address families; use one family for \
             all members"
        ))
    );
}

#[test]
fn load_balancers() {
    let balancers = |flags: &[(&str, &str)]| config(flags, &[]).balancers;
    let own = ("loadBalancers", "8443;vip;backends=10.0.0.1:6443 api:6443");
    let cluster = ("leaderElection", "true");
    let servers = vec!["10.0.0.1:6443".to_owned(), "api:6443".to_owned()];
    assert_eq!(balancers(&[own]), [BalancerConfig { port: 8443, at_vips: true, servers, is_http: false }]);
    // Current kube-vip listens on the VIP, in front of all API servers.
    let expected = BalancerConfig { port: 6443, at_vips: true, servers: vec![], is_http: false };
    assert_eq!(balancers(&[cluster, ("enableLoadBalancer", "true")]), [expected]);
    let web = BalancerConfig { port: 80, at_vips: false, servers: vec!["10.0.0.7:80".to_owned()], is_http: true };
    assert_eq!(balancers(&[("loadBalancers", "80;type=HTTP;backends=10.0.0.7:80")]), [web]);
    assert_eq!(
        errors(&[("loadBalancers", "8443;backends=a,80;way=x")], &[]),
        [
            "--loadBalancers (load_balancers): \"8443;backends=a\" has \"a\", which is not a valid backend; expected \
             HOST:PORT",
            "--loadBalancers (load_balancers): \"80;way=x\" has \"way\", which is an unknown key; expected backends, \
             vip or type",
        ]
    );
}

/// Connections would loop forever, and an API server that starts later would find its port in use.
#[test]
fn forwarding_loops_are_rejected() {
    let error = |flags: &[(&str, &str)]| {
        let facts = HostFacts { addresses: vec![[10, 0, 0, 11].into()], ..facts() };
        checked(flags, &[], &facts)
            .map(|checked| checked.config.balancers.len())
            .map_err(|ConfigErrors(all)| lines(&all))
    };
    let refused = |why: &str| {
        let remedy = "listen only on the VIPs (;vip, --lbBindToVip or bindToVip: true), or use another port";
        Err(vec![format!("--loadBalancers (load_balancers): port 6443 {why}; {remedy}")])
    };
    let own = "has the backend 10.0.0.11:6443, which is the load balancer itself";
    assert_eq!(error(&[("loadBalancers", "6443;backends=10.0.0.12:6443 10.0.0.11:6443")]), refused(own));
    assert_eq!(error(&[("loadBalancers", "6443;vip;backends=10.0.0.11:6443")]), Ok(1));
    assert_eq!(error(&[("loadBalancers", "8443;backends=10.0.0.11:6443")]), Ok(1));
    assert_eq!(error(&[("loadBalancers", "6443")]), refused("conflicts with the API server"));
    let members = [
        ("leaderElectionType", "members"),
        ("localPeer", "n1:10.1.0.1:10000"),
        ("remotePeers", "n2:10.1.0.2:10000,n3:10.1.0.3:10000"),
    ];
    let with = |more: &[(&'static str, &'static str)]| error(&[&members[..], more].concat());
    let theirs = "has the backend 10.1.0.2:6443, which is the load balancer itself";
    assert_eq!(with(&[("loadBalancers", "6443"), ("addPeersToLB", "true")]), refused(theirs));
    assert_eq!(with(&[("enableLoadBalancer", "true"), ("addPeersToLB", "true")]), Ok(1));
    let vip = "--loadBalancers (load_balancers): port 8443 has the backend 10.88.0.40:6443, which is a VIP; use the \
         servers' own addresses";
    assert_eq!(error(&[("loadBalancers", "8443;backends=10.88.0.40:6443")]), Err(vec![vip.to_owned()]));
}
