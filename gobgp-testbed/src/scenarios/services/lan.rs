//! Services in ARP mode.

use std::thread::sleep;

use anyhow::bail;

use super::*;
use crate::host::Host;
use crate::lan::AddressMonitor;
use crate::parts::service::ready_on;
use crate::scenarios::expect::Undo;

/// Configures a node that announces Services by ARP.
pub(super) fn lan_spec(cluster: &Cluster, number: u8) -> Result<Spec> {
    let spec = cluster.spec(number, &[])?.without("bgp").without("address").without("controlplane");
    Ok(spec.switch("arp").switch("services").flag("interface", Net::Data.device()))
}

/// Returns the nodes that have the address on their LAN interface.
pub(super) fn owners(cluster: &Cluster, address: IpAddr) -> Result<Vec<u8>> {
    let mut owners = Vec::new();
    for number in 1..=3 {
        if cluster.site.node(number)?.addresses(Net::Data.device())?.contains(&address) {
            owners.push(number);
        }
    }

    Ok(owners)
}

/// Waits until exactly one node has the address, and returns it.
pub(super) fn wait_owner(cluster: &Cluster, address: IpAddr) -> Result<u8> {
    wait::until(&format!("one node to have {address}"), TIMEOUT, || match owners(cluster, address)?[..] {
        [owner] => Ok(owner),
        ref nodes => bail!("the address is bound on {nodes:?}"),
    })
}

/// Waits until the Service's `vipHost` annotation names this node.
pub(super) fn wait_host(service: &Service, number: u8) -> Result<()> {
    wait::until(&format!("the Service to name n{number}"), TIMEOUT, || {
        let object = service.object()?;
        let host = object.pointer("/metadata/annotations/kube-vip.io~1vipHost").and_then(Value::as_str);
        ensure!(host == Some(&format!("n{number}")), "got {host:?}");
        Ok(())
    })
}

pub(super) fn lan(cluster: &mut Cluster) -> Result<()> {
    let neighbor = cluster.site.host("neighbour", 70)?;
    let control_plane_vip = IpAddr::V4(Net::Data.v4(75));
    let address = IpAddr::V4(Net::Data.v4(76));
    let api = cluster.api(1)?;
    api.grant_events()?;

    let ipv6 = IpAddr::V6(Net::Data.v6(76));
    let families = json!({"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv4", "IPv6"]});
    let web = Service::create(&api, "web", &[(ADDRESSES, &format!("{address},{ipv6}"))], &families)?;
    web.set_endpoints("a", &[ready_on("n3")])?;
    web.set_endpoints6("six", &[ready_on("n3")])?;

    let policy = json!({"externalTrafficPolicy": "Local"});
    let unservable = Service::create(&api, "far", &[(ADDRESSES, &Net::Data.v4(77).to_string())], &policy)?;
    unservable.set_endpoints("a", &[ready_on("n9")])?;

    let mut vipcasts = Vec::new();
    for number in 1..=3 {
        let spec = lan_spec(cluster, number)?.switch("controlplane").flag("address", control_plane_vip);
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }

    let holder = wait_owner(cluster, address)?;
    ensure!(wait_owner(cluster, ipv6)? == holder, "another node has {ipv6}");
    web.wait_status(&[&address.to_string(), &ipv6.to_string()], TIMEOUT)?;
    web.wait_event(&format!("Normal Served: {address}, {ipv6} announced by node n{holder}"), TIMEOUT)?;
    wait_host(&web, holder)?;
    wait_owner(cluster, control_plane_vip)?;

    let probe = Probe::start(&neighbor, address, Duration::from_millis(5))?;
    probe.wait_reply(holder, Duration::ZERO, TIMEOUT)?;

    // Losing the control-plane lease may interrupt its VIP, but not the Service's address.
    let from = clock::now();
    api.delete(LEASE)?;
    wait::until("the control-plane Lease to be recreated", TIMEOUT, || cluster.lease()?.context("there is no Lease"))?;
    wait_owner(cluster, control_plane_vip)?;
    ensure!(probe.lost(from)? == 0, "{} pings to the Service were lost", probe.lost(from)?);

    let reason = "externalTrafficPolicy is Local and the endpoints are on n9; run vipcast there, or move the pods";
    unservable.wait_event(&format!("Warning NotServed: no node can serve {}: {reason}", Net::Data.v4(77)), TIMEOUT)?;
    unservable.delete()?;

    let from = clock::now();
    vipcasts.get(usize::from(holder) - 1).context("no vipcast")?.kill();
    let next = wait::until("another node to take over", TIMEOUT, || {
        let next = wait_owner(cluster, address)?;
        ensure!(next != holder, "n{holder} still has the address");
        Ok(next)
    })?;
    probe.wait_reply(next, from, TIMEOUT)?;
    wait_host(&web, next)?;

    let probe6 = Probe::start(&neighbor, ipv6, Duration::from_millis(20))?;
    wait::until("an answer by IPv6", TIMEOUT, || probe6.replies()?.first().copied().context("no reply yet"))?;
    print_timing("Service outage after SIGKILL", probe.longest_gap(from, clock::now())?);

    let other = IpAddr::V4(Net::Data.v4(79));
    web.set_address(Some(&format!("{other},{ipv6}")))?;
    wait_gone(cluster, address)?;
    web.wait_status(&[&other.to_string(), &ipv6.to_string()], TIMEOUT)?;
    let both = [wait_owner(cluster, other)?, wait_owner(cluster, ipv6)?];
    ensure!(both == [next; 2], "n{next} does not have both addresses");

    web.delete()?;
    wait_gone(cluster, other)
}

/// Waits until no node has the address.
fn wait_gone(cluster: &Cluster, address: IpAddr) -> Result<()> {
    wait::until(&format!("{address} to be gone"), TIMEOUT, || {
        let bound_on = owners(cluster, address)?;
        ensure!(bound_on.is_empty(), "the address is bound on {bound_on:?}");
        Ok(())
    })
}

/// One Service requests another host's address, and one the control-plane VIP. No leader binds either until it is free.
pub(super) fn address_in_use(cluster: &mut Cluster) -> Result<()> {
    let other_host = cluster.site.host("neighbour", 70)?;
    let control_plane_vip = IpAddr::V4(Net::Data.v4(75));
    let foreign_ip = IpAddr::V4(Net::Data.v4(78));
    let change = |verb: &str| format!("address {verb} {foreign_ip}/24 dev {}", Net::Data.device());
    let conflict = Undo::ip(&other_host, &change("add"), &change("del"))?;
    let api = cluster.api(1)?;
    api.grant_events()?;

    // Two vipcasts run on the first node, as a static pod and a DaemonSet would.
    let control = lan_spec(cluster, 1)?.without("services").switch("controlplane").flag("address", control_plane_vip);
    let control = control.start_as("control-plane", cluster.site.node(1)?)?;
    wait_owner(cluster, control_plane_vip)?;

    let first = lan_spec(cluster, 1)?.start_as("services", cluster.site.node(1)?)?;
    let lease = format!("{LEASES}/plndr-svcs-lock");
    wait::until("n1 to hold the Services lease with nothing unserved", TIMEOUT, || {
        let lease = api.lease_at(&lease)?.context("there is no Lease")?;
        ensure!(lease.holder() == "n1" && lease.annotation("vipcast.io/unserved").is_none(), "{lease:?}");
        Ok(())
    })?;

    let foreign_service = ready_service(&api, "theirs", foreign_ip)?;
    let vip_service = ready_service(&api, "plane", control_plane_vip)?;
    wait_refused(&foreign_service, "--arpTakeAddress")?;
    wait_refused(&vip_service, "in use by another vipcast on this node")?;

    let second = lan_spec(cluster, 2)?.start_as("services", cluster.site.node(2)?)?;
    first.kill();
    for address in [control_plane_vip, foreign_ip] {
        second.wait_log(&event("address_change_failed").vip(address).field_has("reason", "02:00:"), TIMEOUT)?;
    }

    for vipcast in [&first, &second] {
        vipcast.never_logged(&event("address_bound"))?;
    }

    ensure!(wait_owner(cluster, control_plane_vip)? == 1, "the control plane lost its virtual IP");

    drop(conflict);
    control.term()?;
    for (service, address) in [(&foreign_service, foreign_ip), (&vip_service, control_plane_vip)] {
        ensure!(wait_owner(cluster, address)? == 2, "n2 does not own {address}");
        service.wait_status(&[&address.to_string()], TIMEOUT)?;
        service.delete()?;
    }

    // The node has bound the address before, but the other host has taken it back since.
    wait_gone(cluster, foreign_ip)?;
    let _conflict = Undo::ip(&other_host, &change("add"), &change("del"))?;
    let later = ready_service(&api, "later", foreign_ip)?;
    wait_refused(&later, "--arpTakeAddress")?;
    ensure!(owners(cluster, foreign_ip)?.is_empty(), "a node has bound {foreign_ip}");
    later.delete()
}

/// Creates a Service with a ready endpoint on n3.
fn ready_service(api: &Api, name: &str, address: IpAddr) -> Result<Service> {
    let service = Service::at(api, name, &address.to_string())?;
    service.set_endpoints("a", &[ready_on("n3")])?;
    Ok(service)
}

/// Waits until the Service is refused for this reason and has no address in its status.
fn wait_refused(service: &Service, reason: &str) -> Result<()> {
    wait::until("an Event that names the address owner", TIMEOUT, || {
        let events = service.events()?;
        let is_refused = events.iter().any(|event| event.starts_with("Warning Refused: ") && event.contains(reason));
        ensure!(is_refused, "the Events are {events:#?}");
        Ok(())
    })?;
    service.wait_status(&[], TIMEOUT)
}

pub(super) fn leaving(cluster: &mut Cluster) -> Result<()> {
    // Each probe needs its own host, because ping receives the replies to every other ping on that host.
    let ops = cluster.site.lab.ops.clone();
    let hosts = [cluster.site.host("neighbour", 70)?, cluster.site.host("neighbour2", 71)?, ops];
    let all = [Net::Data.v4(75), Net::Data.v4(76), Net::Management.v4(77)].map(IpAddr::V4);
    let [control_plane_vip, address, other_lan_ip] = all;
    let api = cluster.api(1)?;
    let other_lan_ip = other_lan_ip.to_string();
    let monitor = AddressMonitor::watch(&cluster.site.lab)?;
    let other_lan_annotations =
        [(ADDRESSES, other_lan_ip.as_str()), ("kube-vip.io/serviceInterface", Net::Management.device())];
    let services = [
        Service::at(&api, "web", &address.to_string())?,
        Service::create(&api, "apart", &other_lan_annotations, &json!({}))?,
    ];
    for service in &services {
        service.set_endpoints("a", &[ready_on("n1"), ready_on("n2")])?;
    }

    let first = start_with_control_plane(cluster, 1, control_plane_vip)?;
    for address in [control_plane_vip, address] {
        wait_owner(cluster, address)?;
    }

    for service in &services {
        wait_host(service, 1)?;
    }

    let second = start_with_control_plane(cluster, 2, control_plane_vip)?;
    wait_candidate(&first, first.start_offset(), "n2")?;

    let probes = hosts.iter().zip(all).map(|(host, address)| Probe::start(host, address, Duration::from_millis(5)));
    let probes = probes.collect::<Result<Vec<_>>>()?;
    for probe in &probes {
        probe.wait_reply(1, Duration::ZERO, TIMEOUT)?;
    }

    let from = clock::now();
    first.term()?;
    first.wait_exit(TIMEOUT)?;
    for (probe, address) in probes.iter().zip(all) {
        probe.wait_reply(2, from, TIMEOUT)?;
        print_timing(&format!("{address}: outage"), probe.longest_gap(from, clock::now())?);
        ensure!(probe.lost(from)? == 0, "{} pings to {address} were lost", probe.lost(from)?);
    }

    // After SIGKILL, the kernel expires the addresses of both leases before the next leader binds them.
    let mark = second.log().mark();
    start_with_control_plane(cluster, 1, control_plane_vip)?;
    wait_candidate(&second, mark, "n1")?;
    let killed = clock::now();
    second.kill();
    for (probe, address) in probes.iter().zip(all) {
        probe.wait_reply(1, killed, TIMEOUT)?;
        print_timing(&format!("{address}: outage after killing n2"), probe.longest_gap(killed, clock::now())?);
        let dual_owned = monitor.dual_owned_for(address, killed)?;
        ensure!(dual_owned.is_zero(), "two nodes had {address} for {dual_owned:?}");
    }

    services.iter().try_for_each(Service::delete)
}

fn start_with_control_plane(cluster: &mut Cluster, number: u8, vip: IpAddr) -> Result<Rc<Process>> {
    let spec = lan_spec(cluster, number)?.switch("controlplane").flag("address", vip);
    cluster.site.vipcast(number, &spec)
}

/// Waits until the leader logs, after `mark`, that `node` is a healthy candidate for both leases.
fn wait_candidate(holder: &Process, mark: u64, node: &str) -> Result<()> {
    wait::until(&format!("{node} to be reported healthy for both leases"), TIMEOUT, || {
        let reports = holder.logged_since(mark, &event("candidates_changed").field_has("nodes", node));
        ensure!(reports.len() >= 2, "the node is not reported for both leases yet");
        Ok(())
    })
}

pub(super) fn per_service_election(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let address = |number: u8| IpAddr::V4(Net::Data.v4(100 + number));
    let mut services = Vec::new();
    for number in 0..16 {
        let service = Service::at(&api, &format!("web-{number}"), &address(number).to_string())?;
        service.set_endpoints("a", &[ready_on("n1")])?;
        services.push(service);
    }

    let policy = json!({"externalTrafficPolicy": "Local"});
    let local_address = IpAddr::V4(Net::Data.v4(99));
    let first_address = address(0);
    let local = Service::create(&api, "local", &[(ADDRESSES, &local_address.to_string())], &policy)?;
    local.set_endpoints("a", &[ready_on("n3")])?;
    for number in 1..=3 {
        let spec = lan_spec(cluster, number)?.switch("servicesElection");
        cluster.site.vipcast(number, &spec)?;
        if number == 1 {
            wait_owner(cluster, first_address)?;
        }
    }

    let start = clock::now();
    wait::until("each node to serve some Services", TIMEOUT * 3, || {
        let owners = (0..16).map(|number| owners(cluster, address(number))).collect::<Result<Vec<_>>>()?;
        let counts = [1, 2, 3].map(|node| owners.iter().filter(|nodes| nodes[..] == [node]).count());
        ensure!(counts.iter().all(|count| *count > 0) && counts.iter().sum::<usize>() == 16, "{counts:?}");
        println!("    figure: Services on n1, n2, n3: {counts:?}");
        Ok(())
    })?;
    print_timing("spread over the nodes after", clock::since(start));
    wait_sole_owner(cluster, local_address, 3, TIMEOUT)?;

    let before = total_requests(cluster)?;
    sleep(Duration::from_secs(5));
    let after = total_requests(cluster)?;
    println!("    figure: total API requests per second: {}", (after - before) / 5);

    local.set_endpoints("a", &[ready_on("n2")])?;
    wait_sole_owner(cluster, local_address, 2, TIMEOUT * 2)?;
    local.delete()?;
    services.iter().try_for_each(Service::delete)
}

fn wait_sole_owner(cluster: &Cluster, address: IpAddr, node: u8, within: Duration) -> Result<()> {
    wait::until(&format!("{address} to be on n{node}"), within, || {
        let bound_on = owners(cluster, address)?;
        ensure!(bound_on == [node], "the address is bound on {bound_on:?}");
        Ok(())
    })
}

/// Requests `/healthz` from vipcast's status port at this address.
fn query_health(client: &Host, address: IpAddr) -> Result<String> {
    let url = format!("http://{address}:2112/healthz");
    client.exec("curl", &["--silent", "--show-error", "--max-time", "1", &url])
}

/// The number of requests that all API servers have handled.
fn total_requests(cluster: &Cluster) -> Result<u64> {
    (1..=3).map(|number| cluster.api(number)?.request_count()).sum()
}

/// Tests the port filter against vipcast's own status port, 2112, which listens on all addresses.
pub(super) fn ports(cluster: &mut Cluster) -> Result<()> {
    let neighbor = cluster.site.host("neighbour", 70)?;
    let address = IpAddr::V4(Net::Data.v4(77));
    let api = cluster.api(1)?;
    let web = Service::at(&api, "web", &address.to_string())?;
    web.set_endpoints("a", &[ready_on("n1")])?;

    let spec = lan_spec(cluster, 1)?.switch("onlyAllowTrafficServicePorts").env("svc_leasename", "other-lock");
    let vipcast = cluster.site.vipcast(1, &spec)?;
    wait_owner(cluster, address)?;

    let lease = api.lease_at(&format!("{LEASES}/other-lock"))?.context("no Lease has the configured name")?;
    ensure!(lease.holder() == "n1", "the holder is {:?}", lease.holder());
    Probe::start(&neighbor, address, Duration::from_millis(20))?.wait_reply(1, Duration::ZERO, TIMEOUT)?;

    ensure!(query_health(&neighbor, node_address(1))? == "OK\n", "the node's own address does not answer");
    ensure!(query_health(&neighbor, address).is_err(), "a port outside the Service is reachable");

    let ports = [80, 2112].map(|port| json!({"name": format!("p{port}"), "protocol": "TCP", "port": port}));
    web.patch(&json!({"spec": {"ports": ports}}))?;
    wait::until("the port added to the Service to answer", TIMEOUT, || {
        ensure!(query_health(&neighbor, address)? == "OK\n", "unexpected message");
        Ok(())
    })?;

    vipcast.kill();
    let node = cluster.site.node(1)?;
    wait::until("the filter rules to be removed", TIMEOUT, || {
        let tables = node.exec("nft", &["list", "tables"])?;
        ensure!(!tables.contains("vipcast"), "the tables are {tables}");
        Ok(())
    })?;
    web.delete()
}
