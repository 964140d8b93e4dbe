//! Load balancers: whom they pass connections on to, where they take them, and the way there where the API server has the same port.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::announce::State;
use crate::balance::{self, Dialect, Servers, follow, serve};
use crate::clock::now;
use crate::config::{BalancerConfig, Config, split_host_port};
use crate::kube::context::Kubernetes;
use crate::kube::{Endpoints, Vips};
use crate::listen::{self, everywhere};
use crate::names::Directory;
use crate::net::Firewall;
use crate::node_state::NodeState;
use crate::publish;
use crate::tasks::Tasks;
use crate::time::Said;

/// How often the cluster is asked for its API servers: connections wait for each that comes.
const LOOK: Duration = Duration::from_secs(15);
/// How soon what failed is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A load balancer, as the rest of the program sees it.
#[derive(Clone, Debug)]
pub(crate) struct Balancer {
    pub(crate) port: u16,
    pub(crate) servers: Arc<Servers>,
}

/// Starts all of them.
pub(crate) fn start(
    tasks: &mut Tasks,
    config: &Config,
    kubernetes: Option<&Kubernetes>,
    NodeState { vips, served, .. }: &NodeState,
) -> Arc<[Balancer]> {
    let start = |balancer: &BalancerConfig| {
        let servers = Arc::new(Servers::default());
        let (wanted, dialect) = match kubernetes.filter(|_| balancer.servers.is_empty()) {
            Some(kubernetes) => (api_servers(kubernetes.api.clone()), Dialect::ApiServer),
            None => {
                let dialect = if balancer.is_http { Dialect::Http } else { Dialect::Unknown };
                (listed(balancer.servers.clone()), dialect)
            }
        };
        let following = follow(servers.clone(), wanted, dialect, vips.clone());
        tasks.spawn("the servers of a load balancer", following);
        let (port, vips) = (balancer.port, balancer.at_vips.then(|| vips.clone()));
        let opening = open(port, servers.clone(), vips, served.clone());
        tasks.spawn("a load balancer", opening);
        Balancer { port: balancer.port, servers }
    };
    config.balancers.iter().map(start).collect()
}

/// These, by the addresses that their names led to last.
fn listed(servers: Vec<String>) -> watch::Receiver<Vec<String>> {
    let hosts = servers.iter().filter_map(|server| Some(split_host_port(server)?.0.to_owned())).collect();
    let directory = Directory::default();
    let (wanted, wanted_rx) = watch::channel(servers.clone());
    tokio::spawn(async move {
        let located = |server: &String| {
            let (host, port) = split_host_port(server).unwrap_or_default();
            let mut found: BTreeSet<IpAddr> = directory.of(host).into_iter().collect();
            // A server of both families is one.
            if found.iter().any(IpAddr::is_ipv4) {
                found.retain(IpAddr::is_ipv4);
            }
            // Who asks a name that leads nowhere says so.
            let all = found.into_iter().map(|address| SocketAddr::new(address, port).to_string()).collect::<Vec<_>>();
            if all.is_empty() { vec![server.clone()] } else { all }
        };
        // Two names may lead to one.
        let all = || servers.iter().flat_map(located).collect::<BTreeSet<_>>().into_iter().collect();
        directory.follow(hosts, || publish::set(&wanted, all())).await;
    });
    wanted_rx
}

/// The cluster's, as they come and go.
fn api_servers(mut api: Endpoints) -> watch::Receiver<Vec<String>> {
    let (servers, wanted) = watch::channel(api.servers());
    tokio::spawn(async move {
        loop {
            match timeout(LOOK, api.changed()).await {
                Ok(Ok(())) => publish::set(&servers, api.servers()),
                Ok(Err(_)) => return,
                Err(_) => api.refresh(),
            }
        }
    });
    wanted
}

/// Takes connections. `vips`: at these alone, where the API server may have the same port at all addresses.
async fn open(port: u16, servers: Arc<Servers>, vips: Option<Vips>, served: watch::Receiver<State>) -> io::Result<()> {
    let address = everywhere(if vips.is_some() { 0 } else { port });
    let (own, listeners) =
        listen::at(address, "clients of the load balancer (--loadBalancers or --lbPort)", async |address| {
            balance::listen(address)
        })
        .await;
    serve(listeners, &servers, vips.is_some())?;
    tracing::info!(port, event = "balancer_listening", "the load balancer takes connections");
    if let Some(vips) = vips {
        let _table = filter_by_original_port(port, own).await;
        bring(port, own, vips, served).await;
    }
    std::future::pending().await
}

/// Makes a host firewall's rules for `port` apply to the redirected connections, until the returned table is dropped.
async fn filter_by_original_port(port: u16, internal: u16) -> Option<Firewall> {
    let (table, result) = Firewall::change(None, move |table| table.filter_by_original_port(port, internal)).await;
    if let Err(error) = result {
        tracing::warn!(
            port,
            reason = %error,
            event = "balancer_firewall_rule_needed",
            "failed to install nftables rules, so a host firewall sees load balancer connections on port {internal}; \
             if it blocks them, add the input rule \"meta l4proto tcp ct original proto-dst {port} accept\""
        );
    }
    table
}

/// Brings connections to the virtual IPs that this node has to where they are taken.
async fn bring(from: u16, to: u16, mut vips: Vips, mut served: watch::Receiver<State>) {
    let (mut firewall, mut known, mut said) = (None, BTreeSet::new(), Said::default());
    loop {
        let own = vips.borrow_and_update().clone();
        let bound: BTreeSet<IpAddr> =
            served.borrow_and_update().bound.iter().map(|vip| vip.address()).filter(|vip| own.contains(vip)).collect();
        let mut is_done = true;
        if bound != known {
            let done;
            let addresses = bound.clone();
            (firewall, done) = Firewall::change(firewall, move |table| table.redirect(&addresses, from, to)).await;
            match done {
                Ok(()) => known = bound,
                Err(error) => {
                    is_done = false;
                    if said.is_news(now(), &error.to_string()) {
                        tracing::error!(
                            reason = %error,
                            event = "balancer_redirect_failed",
                            "failed to bring connections at the virtual IPs to the load balancer; it takes CAP_NET_ADMIN and Linux \
                             5.12; trying again"
                        );
                    }
                }
            }
        }
        tokio::select! {
            more = served.changed() => if more.is_err() { return },
            more = vips.changed() => if more.is_err() { return },
            () = sleep(RETRY_INTERVAL), if !is_done => {}
        }
    }
}
