//! Opens the configured lease store: Kubernetes, etcd or the member election.

use std::time::Duration;

use super::members;
use crate::config::{Config, EtcdConfig, MembersConfig, Register};
use crate::kube::context::Kubernetes;
use crate::kube::{Endpoints, Etcd, Vips};
use crate::paxos::Member;
use crate::tasks::Tasks;

/// Where leases are kept, and this node's part where the nodes keep them themselves. `is_clean`: whether nothing of an earlier
/// process is left on this node.
pub(crate) fn register(
    tasks: &mut Tasks,
    config: &Config,
    kubernetes: Option<&Kubernetes>,
    vips: &Vips,
    is_clean: bool,
) -> Result<(Option<Endpoints>, Option<Member>), String> {
    match &config.register {
        Register::Kubernetes => Ok((kubernetes.map(|kubernetes| kubernetes.api.clone()), None)),
        Register::Etcd(members) => Ok((Some(etcd(members, vips)?), None)),
        Register::Members(members) => {
            let of_services = || config.services.as_ref().and_then(|services| services.lease.as_ref());
            let Some(lease) = config.election.as_ref().or_else(of_services) else { return Ok((None, None)) };
            let (member, run) = member(members, lease.duration, is_clean)?;
            tasks.spawn("the member of the election", run);
            Ok((Some(members::endpoints(member.clone(), lease.renew_deadline)), Some(member)))
        }
    }
}

/// etcd's members; an error stands after "failed to ".
pub(crate) fn etcd(members: &EtcdConfig, vips: &Vips) -> Result<Endpoints, String> {
    let EtcdConfig { endpoints, authority, certificate } = members.clone();
    Etcd { urls: endpoints, authority, certificate }.endpoints(vips)
}

/// This node as one of those that keep leases themselves; an error stands after "failed to ".
pub(crate) fn member(
    members: &MembersConfig,
    lease: Duration,
    is_clean: bool,
) -> Result<(Member, impl Future<Output = ()> + Send + use<>), String> {
    let secret = match &members.key_file {
        Some(path) => {
            let failed = |error| {
                format!(
                    "read the secret of the members, {}: {error}; write it there (`openssl rand -hex 32`), the same on all of \
                     them, or correct --memberKeyFile (member_key_file)",
                    path.display()
                )
            };
            Some((path, std::fs::read(path).map_err(failed)?))
        }
        None => None,
    };
    let key = secret.as_ref().map(|(_, secret)| secret.trim_ascii_end());
    Member::new(members.clone(), key, lease, is_clean).map_err(|wrong| {
        let path = secret.as_ref().map(|(path, _)| path.display().to_string()).unwrap_or_default();
        format!("use the secret of the members: {path} {wrong}")
    })
}
