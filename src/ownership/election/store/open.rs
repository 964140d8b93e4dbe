//! Opens the lease store that the configuration selects.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tower::BoxError;

use super::SharedStore;
use super::etcd::EtcdStore;
use super::kubernetes::KubernetesStore;
use super::members::{self, MemberStore};
use crate::paxos::Member;
use vipcast_integrations::kube::Vips;
use vipcast_integrations::kube::context::Kubernetes;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::{Config, LeaseStoreKind};

/// Why the configured store cannot be used. The text completes "failed to ".
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("parse --etcdEndpoints {0:?}: expected http[s]://HOST:PORT")]
    EtcdEndpoint(String),
    #[error("read --etcdCACert {0}")]
    EtcdCa(BoxError),
    #[error("read --etcdCert and --etcdKey: {0}")]
    EtcdIdentity(BoxError),
    #[error("set up TLS for etcd: {0}")]
    EtcdTls(BoxError),
    #[error(
        "read --memberKeyFile (member_key_file) {}: {cause}; generate a key with `openssl rand -hex 32` and copy it to \
         every member",
        path.display()
    )]
    UnreadableKey { path: PathBuf, cause: io::Error },
    #[error("use --memberKeyFile (member_key_file): {} {cause}", path.display())]
    InvalidKey { path: PathBuf, cause: BoxError },
}

/// Opens the configured store, and starts the local member if the store is the member election. Returns the store and
/// that member. There is no store without access to Kubernetes, or if the members have no lease to elect.
///
/// `is_clean` is false if a previous process left a VIP on this node, so that the local member cannot be new.
pub fn open(
    tasks: &mut Tasks,
    config: &Config,
    kubernetes: Option<&Kubernetes>,
    vips: &Vips,
    is_clean: bool,
) -> Result<(Option<SharedStore>, Option<Member>), OpenError> {
    match &config.lease_store {
        LeaseStoreKind::Kubernetes => {
            let Some(kubernetes) = kubernetes else { return Ok((None, None)) };
            Ok((Some(Arc::new(KubernetesStore::new(kubernetes.api.clone()))), None))
        }
        LeaseStoreKind::Etcd(etcd) => {
            let store = EtcdStore::new(etcd, config.election.as_ref(), vips)?;
            Ok((Some(Arc::new(store)), None))
        }
        LeaseStoreKind::Members(members) => {
            // A restarted member abstains for one lease duration, so it needs to know that duration.
            let services_lease = config.services.as_ref().and_then(|services| services.lease.as_ref());
            let Some(lease) = config.election.as_ref().or(services_lease) else { return Ok((None, None)) };
            let (member, member_task) = members::local_member(members, lease.duration, is_clean)?;
            tasks.spawn("member election", member_task);
            Ok((Some(Arc::new(MemberStore::new(member.clone()))), Some(member)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_runtime::publish;
    use vipcast_settings::testing::config;

    #[tokio::test]
    async fn the_members_are_a_store_only_with_a_lease_and_never_without_their_key() {
        let (_reservation, own) = vipcast_host::namespace::closed_port();
        let local_peer = format!("n1:{own}");
        let flags = [("leaderElection", "true"), ("leaderElectionType", "members"), ("localPeer", &local_peer)];
        let is_opened = |config: Config| {
            let result = open(&mut Tasks::default(), &config, None, &publish::constant(Vec::new()), true);
            result.map(|(store, member)| (store.is_some(), member.is_some())).ok()
        };
        assert_eq!(is_opened(config(&flags, &[])), Some((true, true)));
        assert_eq!(is_opened(Config { election: None, ..config(&flags, &[]) }), Some((false, false)));
        assert_eq!(is_opened(config(&flags, &[("member_key_file", "/no/such/key")])), None);
    }
}
