//! Stores Leases in the memory of the nodes themselves, replicated by [`vipcast_ownership_core::paxos`].

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use k8s_openapi::api::coordination::v1::Lease;
use serde_json::Value;

use super::failover::{Events, Failover};
use super::{Call, LeaseStore, OpenError, conflict, is_selected, name_of, to_json};
use crate::paxos::{Learned, Member};
use vipcast_base::call::{CallError, Rejection};
use vipcast_base::vip::ObjectName;
use vipcast_integrations::kube::{WatchScope, WatchUpdate};
use vipcast_ownership_core::paxos::proposal::next_version;
use vipcast_ownership_core::paxos::{Operation, ProposalError, Versioned};
use vipcast_runtime::{clock, files, publish};
use vipcast_settings::MembersConfig;

/// The size limit of `--memberKeyFile`.
const MAX_KEY_FILE_BYTES: u64 = 1024 * 1024;
/// The version of a list. The members share no revision counter, so it precedes the version of every Lease.
const LIST_VERSION: &str = "0";
/// The `endpoint` of this store in the log.
pub(crate) const ENDPOINT: &str = "the members of the election";

/// Creates this node's member and the task that runs it. `is_clean` is false if a previous process left a VIP bound.
pub fn local_member(
    config: &MembersConfig,
    lease_duration: Duration,
    is_clean: bool,
) -> Result<(Member, impl Future<Output = ()> + Send + use<>), OpenError> {
    let key = config.key_file.as_deref().map(read_key).transpose()?;
    // A trailing newline in the file is not part of the secret.
    let secret = key.as_deref().map(<[u8]>::trim_ascii_end);
    Member::create(config.clone(), secret, lease_duration, is_clean).map_err(|error| OpenError::InvalidKey {
        path: config.key_file.clone().unwrap_or_default(),
        cause: error.into(),
    })
}

fn read_key(path: &Path) -> Result<Vec<u8>, OpenError> {
    files::read(path, MAX_KEY_FILE_BYTES).map_err(|cause| OpenError::UnreadableKey { path: path.to_owned(), cause })
}

/// A [`LeaseStore`] in which each Lease is one Paxos register, named `namespace/name`.
#[derive(Debug)]
pub(crate) struct MemberStore {
    member: Member,
    /// Provides the timeouts, log lines and watch restarts. It does not hedge, because a proposal already goes to every
    /// member and retries, and a copy would preempt it.
    failover: Failover<&'static str>,
}

impl MemberStore {
    pub(crate) fn new(member: Member) -> Self {
        Self { member, failover: Failover::without_hedging(ENDPOINT) }
    }
}

impl LeaseStore for MemberStore {
    fn session(&self, purpose: &'static str) -> Box<dyn LeaseStore> {
        Box::new(Self { member: self.member.clone(), failover: self.failover.session(purpose) })
    }

    fn get(&mut self, name: ObjectName, timeout: Duration) -> Call<'_, Option<Lease>> {
        let member = self.member.clone();
        Box::pin(self.failover.call(timeout, move |_| read(member.clone(), name.to_string(), timeout)))
    }

    fn put(&mut self, lease: Lease, timeout: Duration) -> Call<'_, Lease> {
        let member = self.member.clone();
        Box::pin(self.failover.call(timeout, move |_| write(member.clone(), lease.clone(), timeout)))
    }

    fn watch(
        self: Box<Self>,
        scope: WatchScope,
        timeout: Duration,
        idle: publish::Receiver<Duration>,
    ) -> BoxStream<'static, WatchUpdate<Lease>> {
        let Self { member, failover } = *self;
        failover.watch(timeout, idle, move |_| list_and_watch(member.clone(), scope.clone(), timeout))
    }
}

async fn read(member: Member, key: String, timeout: Duration) -> Result<Option<Lease>, CallError> {
    let stored = member.propose(&key, Operation::Read, timeout).await.map_err(call_error)?;
    stored.map(decode).transpose()
}

/// Replaces the Lease by compare-and-swap. Unlike in the other stores, the writer chooses the new version.
async fn write(member: Member, mut lease: Lease, timeout: Duration) -> Result<Lease, CallError> {
    let expected_version = lease.metadata.resource_version.as_ref().and_then(|version| version.parse::<u64>().ok());
    let wall_micros = u64::try_from(clock::wall().as_micros()).unwrap_or_default();
    let version = next_version(expected_version, wall_micros);
    // A recreated Lease must differ in its UID, and no version is used twice.
    if expected_version.is_none() {
        lease.metadata.uid = Some(version.to_string());
    }

    let replace = Operation::Replace(expected_version, Versioned { number: version, value: to_json(&lease)? });
    let key = name_of(&lease).to_string();
    match member.propose(&key, replace, timeout).await {
        Ok(Some(stored)) => decode(stored),
        // A successful replacement always returns its value.
        Ok(None) | Err(ProposalError::Mismatch) => Err(conflict(&lease)),
        Err(error) => Err(call_error(error)),
    }
}

/// Reads each Lease of the namespace from a majority, and then follows the values that this member learns.
async fn list_and_watch(member: Member, scope: WatchScope, timeout: Duration) -> Result<Events, CallError> {
    let prefix = format!("{}/", scope.namespace);
    let mut items = Vec::new();
    for key in member.names(timeout).await.map_err(call_error)? {
        if key.starts_with(&prefix) {
            let lease = read(member.clone(), key, timeout).await?;
            items.extend(lease);
        }
    }
    items.retain(|lease| is_selected(&scope.select, lease));

    // The watch cannot resume from the list's version, so it starts by replaying every learned value.
    let list = WatchUpdate::Listed { version: LIST_VERSION.to_owned(), items };
    let watch = Watch { learned: member.learned(), prefix, scope, reported: BTreeMap::new() };
    let changes = stream::unfold(watch, Watch::next).flat_map(stream::iter);
    Ok(stream::iter([list]).chain(changes).map(Ok).boxed())
}

/// Turns the values that this member learns into watch events.
struct Watch {
    learned: publish::Receiver<Learned>,
    /// The namespace and a slash, with which the selected keys start.
    prefix: String,
    scope: WatchScope,
    /// The last version reported for each key.
    reported: BTreeMap<String, u64>,
}

impl Watch {
    /// Waits for the next batch of events, in the form that [`stream::unfold`] expects.
    async fn next(mut self) -> Option<(Vec<WatchUpdate<Lease>>, Self)> {
        loop {
            let events = self.take_changes();
            if !events.is_empty() {
                return Some((events, self));
            }
            self.learned.changed().await.ok()?;
        }
    }

    /// The selected Leases that have changed since the last call.
    fn take_changes(&mut self) -> Vec<WatchUpdate<Lease>> {
        let mut events = Vec::new();
        for (key, (_ballot, value)) in self.learned.get_and_update().iter() {
            if !key.starts_with(&self.prefix) || self.reported.get(key) == Some(&value.number) {
                continue;
            }
            self.reported.insert(key.clone(), value.number);
            if let Ok(lease) = decode(value.clone())
                && is_selected(&self.scope.select, &lease)
            {
                events.push(WatchUpdate::Modified(lease));
            }
        }
        events
    }
}

fn decode(Versioned { number: version, value }: Versioned<Value>) -> Result<Lease, CallError> {
    let mut lease: Lease = serde_json::from_value(value)
        .map_err(|error| CallError::unavailable(format!("the members store an invalid lease: {error}")))?;
    lease.metadata.resource_version = Some(version.to_string());
    Ok(lease)
}

pub fn call_error(error: ProposalError) -> CallError {
    match error {
        ProposalError::Mismatch => CallError::Rejected(Rejection::Conflict),
        ProposalError::UncertainMismatch => CallError::Rejected(Rejection::OutcomeUnknown),
        ProposalError::NoMajority { .. } | ProposalError::Contended => CallError::unavailable(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::store::tests::{check_compare_and_swap, check_watch, new_lease};
    use vipcast_runtime::files::testing::with_file;
    use vipcast_settings::MemberConfig;

    #[test]
    fn an_oversized_key_file_is_rejected() {
        let error = read_key(Path::new("/dev/zero")).unwrap_err().to_string();
        let expected =
            "read --memberKeyFile (member_key_file) /dev/zero: the file exceeds the size limit of 1048576 bytes";
        assert!(error.starts_with(expected), "{error}");
    }

    const KEY: &str = "0123456789abcdef0123456789abcdef";

    /// Starts the first of the members at `hosts`, which no other test uses.
    fn start(hosts: &[&str], key: &str) -> Result<Member, OpenError> {
        let member = |host: &&str| MemberConfig { id: (*host).to_owned(), host: (*host).to_owned(), port: 10_100 };
        let mut others: Vec<_> = hosts.iter().map(member).collect();
        let own = others.remove(0);
        with_file(key.as_bytes(), |path| {
            let config = MembersConfig { own, others, leads: true, key_file: Some(path.to_owned()) };
            let (member, task) = local_member(&config, Duration::from_secs(1), true)?;
            tokio::spawn(task);
            Ok(member)
        })
    }

    #[tokio::test]
    async fn a_key_needs_32_bytes_besides_its_line_break() {
        for (length, is_accepted) in [(0, false), (31, false), (32, true)] {
            let key = format!("{}\r\n", &KEY[..length]);
            assert_eq!(start(&["127.9.0.1"], &key).is_ok(), is_accepted, "{key:?}");
        }
    }

    #[tokio::test]
    async fn the_members_compare_and_swap_and_report_changes() {
        let store = MemberStore::new(start(&["127.10.0.1"], KEY).unwrap());
        check_compare_and_swap(store.session("test").as_mut()).await;
        check_watch(|| store.session("test")).await;
    }

    #[tokio::test]
    async fn without_a_quorum_a_lease_is_neither_absent_nor_written() {
        // Nothing listens at the other two.
        let member = start(&["127.11.0.1", "127.11.0.2", "127.11.0.3"], KEY).unwrap();
        let mut store = MemberStore::new(member);
        let timeout = Duration::from_millis(200);
        let lease = new_lease("lock", "n1");
        assert!(matches!(store.get(name_of(&lease), timeout).await, Err(CallError::Unavailable(_))));
        assert!(matches!(store.put(lease, timeout).await, Err(CallError::Unavailable(_))));
    }

    #[test]
    fn a_write_that_may_have_been_applied_is_no_plain_conflict() {
        assert_eq!(call_error(ProposalError::UncertainMismatch), CallError::Rejected(Rejection::OutcomeUnknown));
        assert!(matches!(call_error(ProposalError::Contended), CallError::Unavailable(_)));
    }
}
