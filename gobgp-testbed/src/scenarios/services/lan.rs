//! Services in ARP mode.

use super::*;
use crate::lan::AddressMonitor;
use crate::scenarios::expect::Undo;

/// The words of a node that announces in its LAN.
pub(super) fn lan_spec(cluster: &Cluster, number: u8) -> Result<Spec> {
    let spec = cluster.spec(number, &[])?.without("bgp").without("address").without("controlplane");
    let spec = spec.switch("arp").switch("services").flag("interface", Net::Data.device());
    Ok(spec)
}

/// Which nodes have the address on their LAN's interface.
pub(super) fn owners(cluster: &Cluster, address: IpAddr) -> Result<Vec<u8>> {
    let has = |number: &u8| -> Result<bool> {
        Ok(cluster.site.node(*number)?.addresses(Net::Data.device())?.contains(&address))
    };
    let all = (1..=3).map(|number| Ok((number, has(&number)?))).collect::<Result<Vec<(u8, bool)>>>()?;
    Ok(all.into_iter().filter_map(|(number, has)| has.then_some(number)).collect())
}

/// Waits until one node alone has it, and tells which.
pub(super) fn wait_owner(cluster: &Cluster, address: IpAddr) -> Result<u8> {
    wait::until(&format!("one node to have {address}"), TIMEOUT, || match owners(cluster, address)?[..] {
        [one] => Ok(one),
        ref others => anyhow::bail!("{others:?} have it"),
    })
}

/// Waits until the Service says that this node has its address.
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
    let (plane, address) = (IpAddr::V4(Net::Data.v4(75)), IpAddr::V4(Net::Data.v4(76)));
    let api = cluster.api(1)?;
    api.grant_events()?;
    let six = IpAddr::V6(Net::Data.v6(76));
    let families = json!({"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv4", "IPv6"]});
    let web = Service::create(&api, "web", &[(ADDRESSES, &format!("{address},{six}"))], &families)?;
    web.set_endpoints("a", &[("n3", true, true)])?;
    web.set_endpoints6("six", &[("n3", true, true)])?;
    let policy = json!({"externalTrafficPolicy": "Local"});
    let far = Service::create(&api, "far", &[(ADDRESSES, &Net::Data.v4(77).to_string())], &policy)?;
    far.set_endpoints("a", &[("n9", true, true)])?;
    let mut vipcasts = Vec::new();
    for number in 1..=3 {
        let spec = lan_spec(cluster, number)?.switch("controlplane").flag("address", plane);
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }
    let holder = wait_owner(cluster, address)?;
    ensure!(wait_owner(cluster, six)? == holder, "another node has {six}");
    web.wait_status(&[&address.to_string(), &six.to_string()], TIMEOUT)?;
    web.wait_event(&format!("Normal Served: {address}, {six} announced by node n{holder}"), TIMEOUT)?;
    wait_host(&web, holder)?;
    wait_owner(cluster, plane)?;
    let probe = Probe::start(&neighbor, address, Duration::from_millis(5))?;
    probe.wait_reply(holder, Duration::ZERO, TIMEOUT)?;

    // The control plane's lease is lost: its address may blink, the Service's does not.
    let from = clock::now();
    api.delete(LEASE)?;
    wait::until("another Lease of the control plane", TIMEOUT, || cluster.lease()?.context("there is none"))?;
    wait_owner(cluster, plane)?;
    ensure!(probe.lost(from)? == 0, "{} pings to the Service were lost", probe.lost(from)?);

    let why = "externalTrafficPolicy is Local and the endpoints are on n9; run vipcast there, or move the pods";
    far.wait_event(&format!("Warning NotServed: no node can serve {}: {why}", Net::Data.v4(77)), TIMEOUT)?;
    far.delete()?;
    let from = clock::now();
    vipcasts.get(usize::from(holder) - 1).context("no vipcast")?.kill();
    let next = wait::until("another node to have it", TIMEOUT, || {
        let next = wait_owner(cluster, address)?;
        ensure!(next != holder, "n{holder} has it still");
        Ok(next)
    })?;
    probe.wait_reply(next, from, TIMEOUT)?;
    wait_host(&web, next)?;
    let by_six = Probe::start(&neighbor, six, Duration::from_millis(20))?;
    wait::until("an answer by IPv6", TIMEOUT, || by_six.replies()?.first().copied().context("none yet"))?;
    print_timing("Service outage after SIGKILL", probe.longest_gap(from, clock::now())?);
    let other = IpAddr::V4(Net::Data.v4(79));
    web.set_address(Some(&format!("{other},{six}")))?;
    wait_gone(cluster, address)?;
    web.wait_status(&[&other.to_string(), &six.to_string()], TIMEOUT)?;
    ensure!([wait_owner(cluster, other)?, wait_owner(cluster, six)?] == [next; 2], "n{next} has not both");
    web.delete()?;
    wait_gone(cluster, other)
}

/// Waits until no node has the address.
fn wait_gone(cluster: &Cluster, address: IpAddr) -> Result<()> {
    wait::until(&format!("{address} to be gone"), TIMEOUT, || {
        let there = owners(cluster, address)?;
        ensure!(there.is_empty(), "{there:?} have it");
        Ok(())
    })
}

/// A Service asks for what another machine has, another one for the control plane's virtual IP. Neither gets it, whichever node
/// holds the lease, until it is free.
pub(super) fn address_in_use(cluster: &mut Cluster) -> Result<()> {
    let machine = cluster.site.host("neighbour", 70)?;
    let [plane, theirs] = [75, 78].map(|last| IpAddr::V4(Net::Data.v4(last)));
    let change = |verb: &str| format!("address {verb} {theirs}/24 dev {}", Net::Data.device());
    let theirs_there = Undo::ip(&machine, &change("add"), &change("del"))?;
    let api = cluster.api(1)?;
    api.grant_events()?;
    let node = |number| cluster.site.node(number);
    // Two vipcasts run on the first node, as a static pod and a DaemonSet would.
    let control = lan_spec(cluster, 1)?.without("services").switch("controlplane").flag("address", plane);
    let control = control.start_as("control-plane", node(1)?)?;
    wait_owner(cluster, plane)?;
    let first = lan_spec(cluster, 1)?.start_as("services", node(1)?)?;
    let lease = format!("{LEASES}/plndr-svcs-lock");
    wait::until("a holder without a Service that has held for a while", TIMEOUT, || {
        let lease = api.lease_at(&lease)?.context("there is no Lease")?;
        ensure!(lease.holder() == "n1" && lease.annotation("vipcast.io/unserved").is_none(), "{lease:?}");
        Ok(())
    })?;

    let service = |name, address: IpAddr| {
        let service = Service::at(&api, name, &address.to_string())?;
        service.set_endpoints("a", &[("n3", true, true)]).map(|()| service)
    };
    let (of_machine, of_plane) = (service("theirs", theirs)?, service("plane", plane)?);
    let refused = |service: &Service, why: &str| {
        wait::until("an Event that names the address owner", TIMEOUT, || {
            let events = service.events()?;
            let is_it = |event: &String| event.starts_with("Warning Refused: ") && event.contains(why);
            ensure!(events.iter().any(is_it), "there are {events:#?}");
            Ok(())
        })?;
        service.wait_status(&[], TIMEOUT)
    };
    refused(&of_machine, "--arpTakeAddress")?;
    refused(&of_plane, "in use by another vipcast on this node")?;

    let second = lan_spec(cluster, 2)?.start_as("services", node(2)?)?;
    first.kill();
    for address in [plane, theirs] {
        second.wait_log(&event("address_change_failed").vip(address).field_has("reason", "02:00:"), TIMEOUT)?;
    }
    for vipcast in [&first, &second] {
        vipcast.never_logged(&event("address_bound"))?;
    }
    ensure!(wait_owner(cluster, plane)? == 1, "the control plane lost its virtual IP");

    drop(theirs_there);
    control.term()?;
    for (service, address) in [(&of_machine, theirs), (&of_plane, plane)] {
        ensure!(wait_owner(cluster, address)? == 2, "n2 has not {address}");
        service.wait_status(&[&address.to_string()], TIMEOUT)?;
        service.delete()?;
    }

    // The node has bound the address before, but the other host has taken it back since.
    wait_gone(cluster, theirs)?;
    let _theirs_again = Undo::ip(&machine, &change("add"), &change("del"))?;
    let later = service("later", theirs)?;
    refused(&later, "--arpTakeAddress")?;
    ensure!(owners(cluster, theirs)?.is_empty(), "a node has bound {theirs}");
    later.delete()
}

pub(super) fn leaving(cluster: &mut Cluster) -> Result<()> {
    // A ping hears the answers to every other one on its host.
    let ops = cluster.site.lab.ops.clone();
    let hosts = [cluster.site.host("neighbour", 70)?, cluster.site.host("neighbour2", 71)?, ops];
    let all = [Net::Data.v4(75), Net::Data.v4(76), Net::Management.v4(77)].map(IpAddr::V4);
    let [plane, address, apart] = all;
    let (api, apart, monitor) = (cluster.api(1)?, apart.to_string(), AddressMonitor::watch(&cluster.site.lab)?);
    let in_another_lan = [(ADDRESSES, apart.as_str()), ("kube-vip.io/serviceInterface", Net::Management.device())];
    let services =
        [Service::at(&api, "web", &address.to_string())?, Service::create(&api, "apart", &in_another_lan, &json!({}))?];
    services.iter().try_for_each(|one| one.set_endpoints("a", &[("n1", true, true), ("n2", true, true)]))?;
    let start = |cluster: &mut Cluster, number| {
        let spec = lan_spec(cluster, number)?.switch("controlplane").flag("address", plane);
        cluster.site.vipcast(number, &spec)
    };
    let first = start(cluster, 1)?;
    [plane, address].iter().try_for_each(|address| wait_owner(cluster, *address).map(drop))?;
    services.iter().try_for_each(|one| wait_host(one, 1))?;
    let second = start(cluster, 2)?;
    wait_known(&first, first.start_offset(), "n2")?;
    let probes = hosts.iter().zip(all).map(|(host, address)| Probe::start(host, address, Duration::from_millis(5)));
    let probes = probes.collect::<Result<Vec<_>>>()?;
    probes.iter().try_for_each(|probe| probe.wait_reply(1, Duration::ZERO, TIMEOUT).map(drop))?;
    let from = clock::now();
    first.term()?;
    first.wait_exit(TIMEOUT)?;
    for (probe, address) in probes.iter().zip(all) {
        probe.wait_reply(2, from, TIMEOUT)?;
        print_timing(&format!("{address}: outage"), probe.longest_gap(from, clock::now())?);
        ensure!(probe.lost(from)? == 0, "{} pings to {address} were lost", probe.lost(from)?);
    }
    // Its kernel lets go of what hangs on either lease before the next holder has it.
    let mark = second.log().mark();
    start(cluster, 1)?;
    wait_known(&second, mark, "n1")?;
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

/// Waits until a holder says that it knows this node as fit for both leases, in its log after `mark`.
fn wait_known(holder: &Process, mark: u64, node: &str) -> Result<()> {
    wait::until(&format!("{node} to be reported healthy for both leases"), TIMEOUT, || {
        let known = holder.logged_since(mark, &event("candidates_changed").field_has("nodes", node));
        ensure!(known.len() >= 2, "not yet");
        Ok(())
    })
}

pub(super) fn per_service_election(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let address = |number: u8| IpAddr::V4(Net::Data.v4(100 + number));
    let services = (0..16)
        .map(|number| {
            let service = Service::at(&api, &format!("web-{number}"), &address(number).to_string())?;
            service.set_endpoints("a", &[("n1", true, true)])?;
            Ok(service)
        })
        .collect::<Result<Vec<_>>>()?;
    let policy = json!({"externalTrafficPolicy": "Local"});
    let (own, where_it_is) = (IpAddr::V4(Net::Data.v4(99)), address(0));
    let local = Service::create(&api, "local", &[(ADDRESSES, &own.to_string())], &policy)?;
    local.set_endpoints("a", &[("n3", true, true)])?;
    for number in 1..=3 {
        let spec = lan_spec(cluster, number)?.switch("servicesElection");
        cluster.site.vipcast(number, &spec)?;
        if number == 1 {
            wait_owner(cluster, where_it_is)?;
        }
    }
    let start = clock::now();
    wait::until("each node to serve some of them", TIMEOUT * 3, || {
        let owners = (0..16).map(|number| owners(cluster, address(number))).collect::<Result<Vec<_>>>()?;
        let count = |node| owners.iter().filter(|those| those[..] == [node]).count();
        let counts = [1, 2, 3].map(count);
        ensure!(counts.iter().all(|count| *count > 0) && counts.iter().sum::<usize>() == 16, "{counts:?}");
        println!("    figure: Services on n1, n2, n3: {counts:?}");
        Ok(())
    })?;
    print_timing("spread over the nodes after", clock::since(start));
    wait::until("the local one to be on n3", TIMEOUT, || {
        let there = owners(cluster, own)?;
        ensure!(there == [3], "{there:?} have it");
        Ok(())
    })?;
    let before = [1, 2, 3].map(|number| cluster.api(number)?.request_count()).into_iter().sum::<Result<u64>>()?;
    std::thread::sleep(Duration::from_secs(5));
    let after = [1, 2, 3].map(|number| cluster.api(number)?.request_count()).into_iter().sum::<Result<u64>>()?;
    println!("    figure: calls to the API a second, all in all: {}", (after - before) / 5);
    local.set_endpoints("a", &[("n2", true, true)])?;
    wait::until("the local one to be on n2", TIMEOUT * 2, || {
        let there = owners(cluster, own)?;
        ensure!(there == [2], "{there:?} have it");
        Ok(())
    })?;
    local.delete()?;
    services.iter().try_for_each(Service::delete)
}

/// vipcast itself listens at all addresses of its node, at port 2112.
pub(super) fn ports(cluster: &mut Cluster) -> Result<()> {
    let neighbor = cluster.site.host("neighbour", 70)?;
    let address = IpAddr::V4(Net::Data.v4(77));
    let api = cluster.api(1)?;
    let web = Service::at(&api, "web", &address.to_string())?;
    web.set_endpoints("a", &[("n1", true, true)])?;
    let spec = lan_spec(cluster, 1)?.switch("onlyAllowTrafficServicePorts").env("svc_leasename", "other-lock");
    let vipcast = cluster.site.vipcast(1, &spec)?;
    wait_owner(cluster, address)?;
    let lease = api.lease_at(&format!("{LEASES}/other-lock"))?.context("no Lease has the name that was given")?;
    ensure!(lease.holder() == "n1", "{:?} holds it", lease.holder());
    Probe::start(&neighbor, address, Duration::from_millis(20))?.wait_reply(1, Duration::ZERO, TIMEOUT)?;
    let query = |address: IpAddr| {
        let url = format!("http://{address}:2112/healthz");
        neighbor.exec("curl", &["--silent", "--show-error", "--max-time", "1", &url])
    };
    ensure!(query(node_address(1))? == "OK\n", "the node's own address does not answer");
    ensure!(query(address).is_err(), "a port that is no Service's answers");
    let ports = [80, 2112].map(|port| json!({"name": format!("p{port}"), "protocol": "TCP", "port": port}));
    web.patch(&json!({"spec": {"ports": ports}}))?;
    wait::until("the port to answer that is the Service's now", TIMEOUT, || {
        ensure!(query(address)? == "OK\n", "unexpected message");
        Ok(())
    })?;
    vipcast.kill();
    let node = cluster.site.node(1)?;
    wait::until("its rules to be gone", TIMEOUT, || {
        let tables = node.exec("nft", &["list", "tables"])?;
        ensure!(!tables.contains("vipcast"), "there are {tables}");
        Ok(())
    })?;
    web.delete()
}
