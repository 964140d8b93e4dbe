//! Services across node restarts and failures, and alongside the control plane and other load balancers.

use super::lan::{lan_spec, owners, wait_owner};
use super::*;
use crate::outcome::timing;
use crate::parts::client_go::{CandidateConfig, Contender, Timing, Version};
use crate::scenarios::control::Control;

/// Three nodes that bind a Service's address, so that it answers pings, and a client that asks all the while.
pub(super) fn rolling(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf { multipath: true, ..Conf::new(Kind::Bird) })?;
    let (address, api) = (IpAddr::V4(crate::lab::VIP), cluster.api(1)?);
    let web = Service::at(&api, "web", &address.to_string())?;
    web.set_endpoints("a", &[("n1", true, true)])?;
    let start = |cluster: &mut Cluster, number: u8| {
        let spec = spec(cluster, number, &[&bird])?.switch("bgpAttachIPToInterface");
        cluster.site.vipcast(number, &spec)
    };
    let mut vipcasts = (1..=3).map(|number| start(cluster, number)).collect::<Result<Vec<_>>>()?;
    wait_nodes(&bird, &address.to_string(), &[1, 2, 3])?;
    let probe = Probe::start(&cluster.site.lab.client, address, Duration::from_millis(2))?;
    wait::until("an answer", TIMEOUT, || probe.replies()?.first().copied().context("there is none"))?;
    let from = clock::now();
    for (vipcast, number) in vipcasts.iter_mut().zip(1..) {
        vipcast.term()?;
        vipcast.wait_exit(TIMEOUT)?;
        *vipcast = start(cluster, number)?;
        wait_nodes(&bird, &address.to_string(), &[1, 2, 3])?;
    }
    let outage = probe.longest_gap(from, clock::now())?;
    print_timing("longest outage during a rolling restart", outage);
    timing!(outage < Duration::from_millis(500), "the outage lasted {outage:?}");
    let from = clock::now();
    vipcasts.first().context("no vipcast")?.kill();
    wait_nodes(&bird, &address.to_string(), &[2, 3])?;
    wait::until("another node to answer", TIMEOUT, || {
        let answered = probe.replies_by_node(clock::now().saturating_sub(Duration::from_millis(200)))?;
        ensure!(answered.keys().any(|node| *node != Some(1)), "{answered:?}");
        Ok(())
    })?;
    print_timing("longest outage after killing one node", probe.longest_gap(from, clock::now())?);
    web.delete()
}

/// The control plane has one node, by its lease; the Service has all, whatever becomes of that, a worker among them.
pub(super) fn hybrid(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf { multipath: true, ..Conf::new(Kind::Bird) })?;
    let api = cluster.api(1)?;
    let web = Service::at(&api, "web", ONE)?;
    web.set_endpoints("a", &[("n1", true, true)])?;
    let vipcasts = (1..=3)
        .map(|number| {
            let spec = cluster.spec(number, &[&bird])?.switch("services");
            let spec = match number {
                // It has no API server of its own.
                3 => spec.flag("controlPlaneHealthCheckAddress", "https://127.0.0.1:1/readyz"),
                _ => spec,
            };
            cluster.site.vipcast(number, &spec)
        })
        .collect::<Result<Vec<_>>>()?;
    wait_nodes(&bird, ONE, &[1, 2, 3])?;
    let leader = cluster.wait_leader(TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(leader), TIMEOUT)?;
    wait::until("n3 to be for Services alone", TIMEOUT, || {
        let worker: Value = serde_json::from_str(&Control::of(cluster.site.node(3)?).run(&["status", "--json"])?.out)?;
        let state = worker.pointer("/fitness/state");
        ensure!(state == Some(&json!("services-only")), "it is {state:?}");
        Ok(())
    })?;
    let watches: Vec<Watch<'_>> = vipcasts.iter().map(|one| Watch::new(one, Kind::Bird.address())).collect();
    // Another program has the lease from now on.
    let rival = json!({"spec": {"holderIdentity": "rival", "leaseDurationSeconds": 600, "leaseTransitions": 99}});
    api.merge(LEASE, &rival)?;
    wait::until("the control plane's route to go", TIMEOUT, || {
        let there = bird.paths(PREFIX)?;
        ensure!(there.is_empty(), "{there:?}");
        Ok(())
    })?;
    wait_nodes(&bird, ONE, &[1, 2, 3])?;
    watches.iter().try_for_each(Watch::expect_unchanged)?;
    for vipcast in &vipcasts {
        vipcast.never_logged(&event("route_withdrawn").field("prefix", prefix(ONE)))?;
    }
    web.delete()
}

/// That version does not mark its addresses, and leaves them when it ends.
pub(super) fn leftovers(cluster: &mut Cluster) -> Result<()> {
    let (api, device) = (cluster.api(1)?, Net::Data.device());
    let service = |name: &str, address: IpAddr| {
        let service = Service::at(&api, name, &address.to_string())?;
        let ingress = json!({"status": {"loadBalancer": {"ingress": [{"ip": address}]}}});
        api.merge(&format!("{}/{name}/status", crate::parts::service::SERVICES), &ingress)?;
        service.set_endpoints("a", &[("n3", true, true)]).map(|()| service)
    };
    let leave =
        |number, address: IpAddr| cluster.site.node(number)?.ip(&format!("address add {address}/32 dev {device}"));
    let address = IpAddr::V4(Net::Data.v4(76));
    let web = service("web", address)?;
    [1, 2].into_iter().try_for_each(|number| leave(number, address).map(drop))?;
    let first = lan_spec(cluster, 1)?.start(cluster.site.node(1)?)?;
    first.wait_log(&event("address_bound").vip(address), TIMEOUT)?;
    let second = lan_spec(cluster, 2)?.start(cluster.site.node(2)?)?;
    ensure!(wait_owner(cluster, address)? == 1, "n1 has it no more");
    for vipcast in [second, first] {
        vipcast.term()?;
        vipcast.wait_exit(TIMEOUT)?;
    }
    web.delete()?;

    let address: IpAddr = ONE.parse()?;
    let web = service("routed", address)?;
    leave(1, address)?;
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let spec = spec(cluster, 1, &[&bird])?.flag("interface", device);
    // The announcer looks for a leftover only while a Service claims the address.
    cluster.site.vipcast(1, &spec)?.wait_log(&event("address_leftover").vip(address), TIMEOUT)?;
    wait_nodes(&bird, ONE, &[1])?;
    web.delete()?;
    wait::until("the address to be gone", TIMEOUT, || {
        let there = owners(cluster, address)?;
        ensure!(there.is_empty(), "{there:?} have it");
        Ok(())
    })
}

/// kube-vip looks after Services on one node, MetalLB after those of its class.
pub(super) fn beside_other_controllers(cluster: &mut Cluster) -> Result<()> {
    let (api, address) = (cluster.api(1)?, IpAddr::V4(Net::Data.v4(76)));
    let web = Service::at(&api, "web", &address.to_string())?;
    web.set_endpoints("a", &[("n3", true, true)])?;
    // MetalLB says in the status what it gave.
    let (of_metallb, theirs) = (json!({"loadBalancerClass": "metallb.io/metallb"}), IpAddr::V4(Net::Data.v4(77)));
    let other = Service::create(&api, "other", &[], &of_metallb)?;
    other.set_endpoints("a", &[("n3", true, true)])?;
    let ingress = json!({"status": {"loadBalancer": {"ingress": [{"ip": theirs, "ipMode": "VIP"}]}}});
    api.merge(&format!("{}/other/status", crate::parts::service::SERVICES), &ingress)?;

    let node = cluster.site.node(1)?;
    let candidacy =
        CandidateConfig { lease: "plndr-svcs-lock", identity: "n1", version: Version::Current, timing: Timing::FAST };
    let kube_vip = Contender::start(node, &cluster.kubeconfig(1)?, candidacy)?;
    kube_vip.wait_event("started leading", TIMEOUT)?;
    for number in 2..=3 {
        let spec = lan_spec(cluster, number)?;
        cluster.site.vipcast(number, &spec)?;
    }
    wait::holds("no vipcast to have the address", Duration::from_secs(7), || {
        let there = owners(cluster, address)?;
        ensure!(there.is_empty(), "{there:?} have it");
        Ok(())
    })?;
    kube_vip.process().term()?;
    let owner = wait_owner(cluster, address)?;
    ensure!(owner != 1, "it is on n1");
    web.wait_status(&[&address.to_string()], TIMEOUT)?;
    ensure!(owners(cluster, theirs)?.is_empty(), "MetalLB's address is ours");
    other.wait_status(&[&theirs.to_string()], TIMEOUT)?;
    [web, other].iter().try_for_each(Service::delete)
}
