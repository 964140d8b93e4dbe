//! A three-node Kubernetes control plane: etcd, one API server per node and kube-vip's RBAC role.
//!
//! All API servers share one etcd, so a request that may go to any of them goes to n1's.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::Value;

use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::{Lab, Net, VIP, management_address, node_numbers};
use crate::parts::api::{Api, LEASE_EVENTS, LEASES, Lease, NODES, VIPCAST_USER};
use crate::parts::apiserver::{self, ApiServer};
use crate::parts::client_go::Timing;
use crate::parts::etcd::{self, Etcd};
use crate::parts::pki::{KeyPairFiles, Pki};
use crate::parts::router::Router;
use crate::parts::service::{EVENTS, KUBE_SYSTEM_SERVICES, POOL, POOL_NAME, SERVICES, SLICES};
use crate::parts::vipcast::{NO_ELECTION_SWITCH, VipcastSpec};
use crate::process::Process;
use crate::site::{Site, step};
use crate::wait;

/// Timeout for starting three API servers on a slow machine.
const API_START_TIMEOUT: Duration = Duration::from_secs(240);

/// The number of API servers.
const SERVERS: u8 = 3;
/// The name of the API servers' own Service, Endpoints and EndpointSlice.
const API_SERVICE: &str = "kubernetes";
/// The host number of the external etcd on the management network.
pub(crate) const ETCD_HOST: u8 = 5;

/// A site with etcd and one API server per node.
#[derive(Debug)]
pub struct Cluster {
    /// The API servers, in node order.
    pub servers: Vec<ApiServer>,
    /// A single etcd member on its own host.
    pub etcd: Etcd,
    etcd_host: Host,
    /// One etcd member per node, after [`Cluster::stack_etcd`].
    pub stacked: Option<Etcd>,
    /// The kubelets' probes of the API servers, while etcd is stacked.
    readiness_probes: Vec<Process>,
    /// Certificates and kubeconfigs.
    pub pki: Pki,
    /// The client certificate of the testbed's own requests.
    admin: KeyPairFiles,
    /// vipcast's client certificate, for [`VIPCAST_USER`].
    vipcast_user: KeyPairFiles,
    /// The hosts, routers and vipcast instances. Dropped last.
    pub site: Site,
}

/// How long a leader with the timers of [`Cluster::spec`] advertises after its last renewal: one retry period plus the
/// renew deadline.
pub const ADVERTISE_WINDOW: Duration = Duration::from_secs(4);

/// How long a leader must have led to count as stable. After repeated moves, an unhealthy leader hands over only when
/// it has led for 10 s, the dwell time.
pub(crate) const STABLE_TENURE: Duration = Duration::from_secs(11);

impl Cluster {
    /// Starts Kubernetes on a site and prints the progress.
    ///
    /// # Errors
    /// If a program is missing or fails to start.
    pub fn start(site: Site) -> Result<Self> {
        Self::start_with(site, &[])
    }

    /// Like [`Cluster::start`], with additional flags for the API servers, which last until [`Cluster::reset`].
    pub(crate) fn start_with(site: Site, flags: &[&str]) -> Result<Self> {
        let lab = &site.lab;
        let pki = Pki::create(&lab.run.dir().join("pki"))?;
        let etcd_host = lab.host("etcd", &[(Net::Management, ETCD_HOST)])?;

        let etcd = step("etcd", || {
            let etcd = Etcd::start(vec![(etcd_host.clone(), Net::Management.v4(ETCD_HOST))])?;
            etcd.wait_healthy(etcd::START_TIMEOUT)?;
            Ok(etcd)
        })?;
        let servers = step("three API servers", || start_servers(lab, &pki, &etcd.endpoints(), flags))?;

        let admin = pki.client("kubernetes-admin", Some("system:masters"))?;
        let vipcast_user = pki.client(VIPCAST_USER, None)?;
        let cluster = Self {
            servers,
            etcd,
            etcd_host,
            stacked: None,
            readiness_probes: Vec::new(),
            pki,
            admin,
            vipcast_user,
            site,
        };
        step("kube-vip's ClusterRole", || cluster.api(1)?.grant_kube_vip_role())?;
        cluster.wait_all_servers_listed()?;
        Ok(cluster)
    }

    /// Waits until the `kubernetes` Service lists every API server, which can take 10 s after they are ready. Until
    /// then, vipcast knows no other server if its own fails.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_all_servers_listed(&self) -> Result<()> {
        let api = self.api(1)?;
        wait::until("all API servers in their EndpointSlice", API_START_TIMEOUT, || {
            let (_, slice) = api.request("GET", &format!("{SLICES}/{API_SERVICE}"), None)?;
            let server_count = slice.items_at("/endpoints").len();
            ensure!(server_count == usize::from(SERVERS), "it lists {server_count}");
            Ok(())
        })
    }

    /// etcd's host.
    #[must_use]
    pub fn etcd_host(&self) -> &Host {
        &self.etcd_host
    }

    /// A node's API server.
    ///
    /// # Errors
    /// If the node has none.
    pub fn server(&mut self, number: u8) -> Result<&mut ApiServer> {
        let server = usize::from(number).checked_sub(1).and_then(|index| self.servers.get_mut(index));
        server.with_context(|| format!("no API server on n{number}"))
    }

    /// Kills every API server. The reset before the next scenario starts them again, with empty watch caches.
    pub(crate) fn kill_servers(&mut self) {
        for server in &mut self.servers {
            server.kill();
        }
    }

    /// An administrator's client for a node's API server.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn api(&self, number: u8) -> Result<Api> {
        // Rejects an unknown node number.
        self.site.node(number)?;
        Ok(Api {
            host: self.site.lab.ops.clone(),
            server: server_url(number),
            ca: self.pki.ca.clone(),
            client: self.admin.clone(),
        })
    }

    /// Reads the control-plane Lease from the first API server that responds.
    ///
    /// # Errors
    /// If no server responds.
    pub fn lease(&self) -> Result<Option<Lease>> {
        let mut last_error = anyhow!("there is no API server");
        for number in node_numbers() {
            match self.api(number)?.lease() {
                Ok(lease) => return Ok(lease),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Waits until the Lease exists and has this holder. An empty name matches a released Lease.
    ///
    /// # Errors
    /// If the wait times out. The error includes the Lease.
    pub fn wait_holder(&self, holder: &str, within: Duration) -> Result<Lease> {
        wait::until(&format!("the Lease to be held by {holder:?}"), within, || {
            let lease = self.lease()?.context("there is no Lease")?;
            ensure!(lease.holder() == holder, "the Lease is held by {:?}", lease.holder());
            Ok(lease)
        })
    }

    /// Waits until the Lease has a holder, and returns its node number.
    ///
    /// # Errors
    /// If the wait times out or the holder is not a node.
    pub fn wait_leader(&self, within: Duration) -> Result<u8> {
        wait::until("a holder of the Lease", within, || self.lease()?.context("there is no Lease")?.holder_node())
    }

    /// Waits until a different node holds the Lease, and returns its number.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_holder_other_than(&self, number: u8, within: Duration) -> Result<u8> {
        wait::until(&format!("a node other than n{number} to hold the Lease"), within, || {
            let leader = self.wait_leader(Duration::ZERO)?;
            ensure!(leader != number, "n{number} still holds the Lease");
            Ok(leader)
        })
    }

    /// Writes a kubeconfig for vipcast's user and the node's local API server. A fourth node uses n3's.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn kubeconfig(&self, number: u8) -> Result<PathBuf> {
        let file = self.site.node(number)?.file("vipcast.conf");
        self.pki.kubeconfig(&file, &server_url(number.min(SERVERS)), &self.vipcast_user)?;
        Ok(file)
    }

    /// Writes an administrator's kubeconfig for the node's local API server.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn admin_kubeconfig(&self, number: u8) -> Result<PathBuf> {
        let file = self.site.node(number)?.file("admin.conf");
        self.pki.kubeconfig(&file, &server_url(number), &self.admin)?;
        Ok(file)
    }

    /// The default BGP flags for a node: the VIP on `lo`, lease timers of 5, 3 and 1 s, and these routers as peers with
    /// a hold time of 9 s and a keepalive interval of 3 s.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn spec(&self, number: u8, routers: &[&Router]) -> Result<VipcastSpec> {
        let mut spec = self.site.spec(number, routers).without(NO_ELECTION_SWITCH).switch("leaderElection");
        // A site's flags turn the health check off. It stays off only on a fourth node, which has no API server.
        if number <= SERVERS {
            spec = spec.without("controlPlaneHealthCheckAddress");
        }
        Ok(spec.flag("k8sConfigPath", self.kubeconfig(number)?.display()).lease_timing(Timing::FAST))
    }

    /// The equivalent flags for ARP mode on this device.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn lan_spec(&self, number: u8, device: &str) -> Result<VipcastSpec> {
        Ok(self.spec(number, &[])?.without("bgp").switch("arp").flag("interface", device))
    }

    /// Requests `https://<address>:6443/version` from the client, verified with the cluster CA. Returns the node that
    /// responded, as identified by its certificate.
    ///
    /// # Errors
    /// If the request fails.
    pub fn https(&self, address: IpAddr) -> Result<u8> {
        self.https_at(SocketAddr::new(address, apiserver::PORT))
    }

    /// The same request to another port.
    ///
    /// # Errors
    /// If the request fails.
    pub fn https_at(&self, address: SocketAddr) -> Result<u8> {
        let url = format!("https://{address}/version");
        let ca = self.pki.ca.display().to_string();

        // curl appends the status and the server's certificate, whose DNS names include that of the node.
        let args = ["-sS", "--max-time", "3", "--cacert", &ca, "-w", "%{http_code} %{certs}", &url];
        let output = self.site.lab.client.exec("curl", &args)?;
        ensure!(
            output.contains("gitVersion") && output.contains("200 "),
            "unexpected response from the API server: {output:?}"
        );
        let node = node_numbers().find(|number| output.contains(&format!("DNS:n{number}, ")));
        node.with_context(|| format!("no node name in the certificate {output:?}"))
    }

    /// Calls [`Site::reset`], restores etcd and the API servers, and deletes the objects that scenarios create.
    ///
    /// # Errors
    /// If a cleanup step fails.
    pub fn reset(&mut self) -> Result<()> {
        self.site.reset()?;
        self.etcd.thaw()?;
        self.unstack_etcd()?;

        for server in &mut self.servers {
            // This also restarts a server that was killed, or that has another port or additional flags.
            server.run_with(&[])?;
            server.process()?.thaw()?;
        }
        wait_servers_ready(&self.servers)?;

        self.reset_endpoint_port()?;
        for path in [LEASES, NODES, SERVICES, KUBE_SYSTEM_SERVICES, SLICES, EVENTS, LEASE_EVENTS] {
            self.delete_all(path)?;
        }
        self.api(1)?.delete(&format!("{POOL}/{POOL_NAME}"))
    }

    /// Deletes the API servers' own endpoints if they have a port other than the default, so that they are recreated.
    ///
    /// API servers do not always correct that port, so the previous scenario's port could remain.
    fn reset_endpoint_port(&self) -> Result<()> {
        let api = self.api(1)?;
        let slice = format!("{SLICES}/{API_SERVICE}");
        // The wait only repeats requests that fail, because the API server may still be reconnecting to etcd.
        wait::until("the API servers' own EndpointSlice", API_START_TIMEOUT, || {
            let (_, object) = api.request("GET", &slice, None)?;
            let port = object.pointer("/ports/0/port").and_then(Value::as_u64);
            if port.is_some_and(|port| port != u64::from(apiserver::PORT)) {
                api.delete(&format!("/api/v1/namespaces/default/endpoints/{API_SERVICE}"))?;
                api.delete(&slice)?;
            }
            Ok(())
        })
    }

    /// Switches to kubeadm's stacked topology: each API server uses an etcd member on its own node. [`Cluster::reset`]
    /// reverts this.
    ///
    /// # Errors
    /// If a component fails to start.
    pub fn stack_etcd(&mut self) -> Result<()> {
        self.stack_etcd_with(&[])
    }

    /// Like [`Cluster::stack_etcd`], with additional flags for the members.
    pub(crate) fn stack_etcd_with(&mut self, flags: &[&str]) -> Result<()> {
        let member_addresses = node_numbers().map(management_address);
        let member_hosts = self.site.lab.nodes.iter().cloned().zip(member_addresses).collect();
        // Stored before the wait, so that a reset removes it even if it never becomes healthy.
        let etcd = self.stacked.insert(Etcd::start_with_flags(member_hosts, flags)?);
        etcd.wait_healthy(etcd::START_TIMEOUT)?;

        for (server, number) in self.servers.iter_mut().zip(1..) {
            server.move_to(&Etcd::endpoint(management_address(number)))?;
        }
        wait_servers_ready(&self.servers)?;
        self.readiness_probes = self.servers.iter().map(ApiServer::start_readiness_probe).collect::<Result<_>>()?;

        // The new etcd is empty.
        self.api(1)?.grant_kube_vip_role()
    }

    /// Undoes [`Cluster::stack_etcd`]. After an error `stacked` stays set, so that the next reset tries again.
    fn unstack_etcd(&mut self) -> Result<()> {
        let Some(stacked) = &mut self.stacked else { return Ok(()) };
        for server in &mut self.servers {
            server.move_to(&self.etcd.endpoints())?;
        }
        self.readiness_probes.clear();
        stacked.kill_and_delete_data()?;
        self.stacked = None;
        Ok(())
    }

    /// Deletes all objects of the collection at `path`, except for the API servers' own.
    pub(crate) fn delete_all(&self, path: &str) -> Result<()> {
        let api = self.api(1)?;
        // Retry, because the API server may still be reconnecting to etcd.
        let list = wait::until(&format!("GET {path}"), API_START_TIMEOUT, || {
            let (code, list) = api.request("GET", path, None)?;
            ensure!(code == 200, "{code} {list}");
            Ok(list)
        })?;

        let items = list.items_at("/items").iter();
        let names = items.filter_map(|item| item.pointer("/metadata/name").and_then(Value::as_str));
        // Keep the API servers' identity Leases and endpoints.
        for name in names.filter(|name| !name.starts_with("apiserver-") && *name != API_SERVICE) {
            api.delete(&format!("{path}/{name}"))?;
        }
        Ok(())
    }

    /// Diagnostics for a failed scenario: the Lease and [`Site::report`].
    #[must_use]
    pub fn report(&self) -> String {
        let lease = match self.lease() {
            Ok(Some(lease)) => format!("Lease: {:#}\n", lease.0),
            other => format!("Lease: {other:?}\n"),
        };
        lease + &self.site.report()
    }
}

fn server_url(number: u8) -> String {
    format!("https://{}:{}", management_address(number), apiserver::PORT)
}

fn start_servers(lab: &Lab, pki: &Pki, etcd: &str, flags: &[&str]) -> Result<Vec<ApiServer>> {
    let mut servers = Vec::new();
    for (node, number) in lab.nodes.iter().zip(1..) {
        let mut server = ApiServer::start(node, management_address(number), VIP, pki, etcd)?;
        if !flags.is_empty() {
            server.run_with(flags)?;
        }
        servers.push(server);
    }

    wait_servers_ready(&servers)?;
    Ok(servers)
}

fn wait_servers_ready(servers: &[ApiServer]) -> Result<()> {
    servers.iter().try_for_each(|server| server.wait_ready(API_START_TIMEOUT))
}
