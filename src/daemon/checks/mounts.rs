//! Reports files that a container mounts singly and that have been replaced on the node.
//!
//! Such a mount keeps the previous file, and only a new container gets the new one. The process therefore ends once a
//! server rejects the previous content. Only a replacement after the start counts, so each causes at most one restart.
//! A process that serves only Services stays while it has an address.

mod exit;
mod files;
mod table;

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use self::exit::{Rejection, RejectionTimers, Serving};
use self::files::Purpose;
use self::table::Mount;
pub(crate) use self::table::MountTable;
use super::Checks;
use super::permissions::REQUEST_TIMEOUT;
use crate::daemon::reload::ConfigLoader;
use crate::daemon::reload::startup::WaitReason;
use vipcast_base::call::CallError;
use vipcast_base::findings::{Code, Finding, Kind};
use vipcast_base::message::Message;
use vipcast_integrations::kube::{Endpoint, Endpoints, call_error, locate};
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;
use vipcast_runtime::publisher::Publisher;
use vipcast_settings::{Config, LeaseConfig, LeaseStoreKind};

pub(crate) const FILE_REPLACED: Code = Code::new("file_replaced");

/// How often the mounts are read, if the configuration names one.
const INTERVAL: Duration = Duration::from_secs(2);

/// The files in use that have a mount of their own.
pub(crate) struct MountedFiles(Vec<MountedFile>);

struct MountedFile {
    path: PathBuf,
    purpose: Purpose,
    mount: Mount,
}

impl MountedFiles {
    /// `at_start` has the mounts with which the process has started. Blocks.
    pub(crate) fn find(at_start: &MountTable, config: &Config, loader: &ConfigLoader) -> Self {
        let kubeconfig = locate(&config.kubeconfig).map_or_else(|| config.kubeconfig.clone(), |found| found.path);
        let files = files::list(config, loader, &kubeconfig).into_iter();
        let mounted =
            files.filter_map(|(path, purpose)| Some(MountedFile { mount: at_start.find(&path)?, path, purpose }));
        Self(mounted.collect())
    }

    /// Waits for one interval, and returns the files that have been replaced. Never returns if there are no files.
    async fn next_replaced(&self) -> Vec<&MountedFile> {
        if self.0.is_empty() {
            return std::future::pending().await;
        }
        sleep(INTERVAL).await;
        // The task is cancelled only when the process exits.
        let Ok(table) = spawn_blocking(MountTable::read).await else { return Vec::new() };
        self.0.iter().filter(|file| table.has_replaced(&file.mount)).collect()
    }

    /// Returns once the reason for which the start waits is the rejection of a replaced file.
    pub(crate) async fn rejection_at_start(&self, wait_reason: publish::Receiver<WaitReason>) -> io::Error {
        loop {
            let replaced = self.next_replaced().await;
            let reason = wait_reason.get();
            for file in replaced {
                if reason.auth_failures().any(|failure| file.purpose.is_rejection(failure)) {
                    return exit_error(&file.path, &*reason);
                }
            }
        }
    }

    /// Publishes the findings. Fails once a server rejects a replaced file, which shuts the daemon down.
    pub(super) async fn follow(self, checks: Checks, api: Option<Endpoints>) -> io::Result<()> {
        let mut publisher = Publisher::new(&checks.list);
        let mut timers = RejectionTimers::new();
        let mut tolerated = Vec::new();
        loop {
            let replaced = self.next_replaced().await;
            publisher.set(replaced.iter().map(|file| file.finding(&tolerated)).collect());
            // A restart would end this drain, and a drained node serves nothing.
            if checks.sources.drains.get().is_temporary() {
                continue;
            }

            let mut rejections = Vec::new();
            for file @ MountedFile { path, purpose, .. } in replaced {
                let reason = file.rejection(&checks, api.as_ref()).await;
                rejections.extend(reason.map(|reason| Rejection { path: path.clone(), purpose: *purpose, reason }));
            }
            tolerated.clear();
            for Rejection { path, purpose, reason } in timers.proven(now(), rejections) {
                let sources = &checks.sources;
                let peers = sources.peers.get();
                let states = peers.values().map(|peer| &peer.state);
                let serving = Serving::of(&sources.facts.get(), &sources.announcer.get(), states);
                if !serving.forbids_exit(&checks.config.get(), purpose) {
                    return Err(exit_error(&path, &reason));
                }
                tolerated.push(path);
            }
        }
    }
}

/// The container cannot tell a removal from a replacement.
fn exit_error(path: &Path, reason: impl Display) -> io::Error {
    io::Error::other(format!(
        "{} has been replaced on the node, and the previous file does not work ({reason}); exiting so that a new \
         container mounts the current one. If the file was only removed, the container runtime creates a directory \
         in its place; rmdir that before you create the file",
        path.display()
    ))
}

impl MountedFile {
    /// `tolerated` has the files that a server rejects, and for which the process does not exit.
    fn finding(&self, tolerated: &[PathBuf]) -> Finding {
        let object = Kind::Setting.named(self.path.display());
        let cause = "the node's file has been replaced or removed, but this container still has the previous one";
        if tolerated.contains(&self.path) {
            let cause = format!("{cause}, which a server rejects; vipcast keeps running so that its Services stay up");
            return Finding::warning(
                FILE_REPLACED,
                object,
                cause,
                "make sure that the node's file works, then restart the pod, one node at a time",
            );
        }
        let remedy = "restart the pod, one node at a time; edit the file in place to avoid this";
        Finding::warning(FILE_REPLACED, object, cause, remedy)
    }

    /// The error that shows that the content does not work.
    async fn rejection(&self, checks: &Checks, api: Option<&Endpoints>) -> Option<Message> {
        if self.purpose != Purpose::Api {
            let findings = checks.sources.findings.get();
            let finding = findings.iter().find(|finding| self.purpose.is_rejected_in(finding))?;
            return Some(Message::plain(&finding.cause).with_auth_failure(finding.auth_failure));
        }
        let endpoints = api?.list();
        if endpoints.is_empty() {
            return unreadable_kubeconfig(&self.path).await;
        }
        api_rejection(&endpoints, own_lease(&checks.config.get())).await
    }
}

/// The kubelet creates an empty file for a hostPath of the type `FileOrCreate`.
async fn unreadable_kubeconfig(path: &Path) -> Option<Message> {
    let path = path.to_owned();
    let is_unreadable = spawn_blocking(move || locate(&path).is_none()).await.ok()?;
    is_unreadable.then(|| "it is not a valid kubeconfig".into())
}

/// A Lease in Kubernetes without which this process cannot work.
fn own_lease(config: &Config) -> Option<&LeaseConfig> {
    let services_lease = config.services.as_ref().and_then(|services| services.lease.as_ref());
    config.election.as_ref().or(services_lease).filter(|_| config.lease_store == LeaseStoreKind::Kubernetes)
}

/// An API server's rejection of the credentials, unless another server accepts them. A denial counts only for `lease`.
async fn api_rejection(endpoints: &[Endpoint], lease: Option<&LeaseConfig>) -> Option<Message> {
    let path = match lease {
        Some(lease) => format!("/apis/coordination.k8s.io/v1/namespaces/{}/leases/{}", lease.namespace, lease.name),
        None => "/version".to_owned(),
    };
    let mut rejection = None;
    for endpoint in endpoints {
        let request = http::Request::get(&path).body(Vec::new()).ok()?;
        let Ok(result) = timeout(REQUEST_TIMEOUT, endpoint.client.request_text(request)).await else { continue };
        match result.map_err(call_error) {
            Ok(_) | Err(CallError::Rejected(_)) => return None,
            Err(CallError::Forbidden(_)) if lease.is_none() => return None,
            Err(CallError::Forbidden(error) | CallError::Unavailable(error)) => {
                let is_rejection = error.message.auth_failure.is_some_and(|failure| Purpose::Api.is_rejection(failure));
                rejection = rejection.or(is_rejection.then_some(error.message));
            }
        }
    }
    rejection
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;
    use crate::daemon::checks::state::LEASE_FAILING;
    use crate::daemon::status::snapshot::Sources;
    use crate::daemon::status::snapshot::tests::idle_sources;
    use crate::daemon::testing::{api_failure, api_server};
    use vipcast_base::findings::{AuthFailure, Findings};
    use vipcast_host::net::Links;
    use vipcast_ownership::drain::{DrainState, ManualDrain};
    use vipcast_settings::testing::config;

    /// A server that answers every request with this status.
    fn server(code: u16) -> Endpoint {
        let reason = if code == 404 { "NotFound" } else { "" };
        api_server(move |_| api_failure(code, reason)).0
    }

    #[tokio::test]
    async fn credentials_fail_only_if_a_server_rejects_them_and_none_accepts_them() {
        let config = config(&[("leaderElection", "true")], &[]);
        let lease = own_lease(&config);
        for (codes, lease, expected) in [
            (vec![401], lease, true),
            (vec![503, 401, 500], lease, true),
            (vec![403], lease, true),
            (vec![401], None, true),
            (vec![403], None, false),
            (vec![500, 503, 429], lease, false),
            // The first server has a wrong clock.
            (vec![401, 200], lease, false),
            (vec![401, 404], lease, false),
        ] {
            let servers = Vec::from_iter(codes.iter().copied().map(server));
            assert_eq!(api_rejection(&servers, lease).await.is_some(), expected, "{codes:?} {lease:?}");
        }
    }

    /// Whether the first check of a replaced certificate ends the process. `auth_failure` is that of etcd's error.
    async fn exits(drain: DrainState, auth_failure: Option<AuthFailure>) -> bool {
        // The root of this process has another source than this one, so it counts as replaced.
        let mount = MountTable::parse("1 0 0:5 /previous.crt / ro").find(Path::new("/")).unwrap();
        let files = MountedFiles(vec![MountedFile { path: "/etcd.crt".into(), purpose: Purpose::EtcdIdentity, mount }]);
        let error = Finding { auth_failure, ..Finding::error(LEASE_FAILING, Kind::Other.named("lock"), "", "") };
        let findings = publish::constant(Findings::from_iter([error]));
        let (list, mut published) = publish::channel(Findings::new());
        let checks = Checks {
            config: publish::constant(config(&[], &[])),
            interface: String::new(),
            links: publish::constant(Links::new()),
            sources: Sources { drains: publish::constant(drain), findings, ..idle_sources() },
            list,
            data_plane: publish::Sender::default(),
        };
        // The check publishes the replacement and decides in the same poll.
        tokio::select! {
            biased;
            result = files.follow(checks, None) => result.is_err(),
            _ = published.changed() => false,
        }
    }

    #[tokio::test]
    async fn a_rejected_file_ends_the_process_unless_that_would_end_a_drain() {
        let drained = |persistent| DrainState { manual: Some(ManualDrain { persistent }), ..DrainState::default() };
        let cordoned = DrainState { cordoned: true, ..DrainState::default() };
        let rejected = Some(AuthFailure::CertificateAlert);
        let results = join_all([
            exits(DrainState::default(), None),
            exits(DrainState::default(), rejected),
            exits(cordoned, rejected),
            exits(drained(true), rejected),
            exits(drained(false), rejected),
        ]);
        assert_eq!(results.await, [false, true, true, true, false]);
    }
}
