//! Starts the configured load balancers: the health checks of their backends, and their listeners.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use super::discovery::{DISCOVERY_INTERVAL, static_backends, watch_api_servers};
use super::redirect::Redirect;
use crate::daemon::balance::{self, Backends, ProbeProtocol, follow, serve};
use vipcast_base::findings::Findings;
use vipcast_base::message::Message;
use vipcast_base::observed::AnnouncerState;
use vipcast_host::listen::{self, wildcard};
use vipcast_integrations::kube::Vips;
use vipcast_integrations::kube::context::Kubernetes;
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::{BalancerConfig, Config};

/// Makes the kernel pick a free port.
const EPHEMERAL_PORT: u16 = 0;

/// A running load balancer, for status and metrics.
#[derive(Clone, Debug)]
pub(crate) struct Balancer {
    pub(crate) port: u16,
    pub(crate) servers: Arc<Backends>,
    /// Why the last attempt to listen failed, if it did.
    listen_error: publish::Receiver<Option<String>>,
}

impl Balancer {
    /// Why the load balancer is not listening, for `vipcast status`.
    pub(crate) fn problem(&self) -> Option<Message> {
        let error = self.listen_error.get();
        let error = error.as_deref()?;
        let cause = format!("load balancer failed to listen on port {}: {error}", self.port);
        Some(Message::new(cause, "free the port or configure a different one"))
    }
}

/// Starts every configured load balancer.
pub(crate) fn start(
    tasks: &mut Tasks,
    config: &Config,
    kubernetes: Option<&Kubernetes>,
    vips: &Vips,
    announcer: &publish::Receiver<AnnouncerState>,
    findings: &publish::Sender<Findings>,
) -> Arc<[Balancer]> {
    let redirect = Redirect { vips: vips.clone(), announcer: announcer.clone(), findings: findings.clone() };
    config.balancers.iter().map(|balancer| start_balancer(tasks, balancer, kubernetes, vips, &redirect)).collect()
}

fn start_balancer(
    tasks: &mut Tasks,
    config: &BalancerConfig,
    kubernetes: Option<&Kubernetes>,
    vips: &Vips,
    redirect: &Redirect,
) -> Balancer {
    let servers = Arc::new(Backends::default());
    // Without a list of backends, the load balancer serves the cluster's API servers.
    let (addresses, protocol) = match kubernetes {
        Some(kubernetes) if config.servers.is_empty() => {
            (watch_api_servers(kubernetes.api.clone(), DISCOVERY_INTERVAL), ProbeProtocol::ApiServer)
        }
        Some(_) | None => {
            let protocol = if config.is_http { ProbeProtocol::Http } else { ProbeProtocol::Unknown };
            (static_backends(config.servers.clone()), protocol)
        }
    };
    tasks.spawn("load balancer health checks", follow(servers.clone(), addresses, protocol, vips.clone()));

    let redirect = if config.at_vips { Some(redirect.clone()) } else { None };
    let (errors, listen_error) = publish::channel(None);
    tasks.spawn("load balancer", listen_and_serve(config.port, servers.clone(), redirect, errors));
    Balancer { port: config.port, servers, listen_error }
}

/// Listens on `port`. With `redirect`, listens on an ephemeral port and redirects to it instead, because the local API
/// server may have bound `port` on all addresses.
async fn listen_and_serve(
    port: u16,
    servers: Arc<Backends>,
    redirect: Option<Redirect>,
    errors: publish::Sender<Option<String>>,
) -> io::Result<()> {
    let is_redirected = redirect.is_some();
    let address = wildcard(if is_redirected { EPHEMERAL_PORT } else { port });
    // The status shows the error of the last attempt.
    let bind = move |address: SocketAddr| {
        let result = balance::listen(address);
        let error = result.as_ref().err().map(ToString::to_string);
        errors.send(error);
        std::future::ready(result)
    };
    let (internal_port, listeners) =
        listen::bind_with_retry(address, "load balancer connections (--loadBalancers or --lbPort)", bind).await;
    serve(listeners, &servers, is_redirected)?;
    tracing::info!(port, event = "balancer_listening", "load balancer listening");

    if let Some(redirect) = redirect {
        redirect.run(port, internal_port).await;
    }
    // The relay threads do the work from here on. Returning would count as a task failure.
    std::future::pending().await
}
