//! Interlocks the control-plane Lease with kube-vip's etcd election, so that a mixed cluster has one VIP owner.
//!
//! Each kube-vip creates `ELECTION/LEASE_ID` with a TTL. It leads once all older keys in that directory are gone, and
//! then waits one TTL before it binds the VIP.
//!
//! - **kube-vip waits for vipcast.** The leader keeps a guard key in the directory. The guard is created only while no
//!   kube-vip key exists, so it is the oldest key for as long as it lives. A successor inherits it, a release deletes
//!   it, and it expires one lease duration after the last renewal.
//! - **vipcast waits for kube-vip.** A claim that finds kube-vip leading stores a placeholder Lease that names that
//!   leader, and fails with a conflict. Every vipcast then treats kube-vip like any other holder. When the last
//!   kube-vip key is gone, a final placeholder gives kube-vip one lease duration to withdraw.
//!
//! The Lease and the guards are always compared and written in one transaction.
//!
//! An *etcd lease* is etcd's TTL object, to which keys are attached. It is unrelated to the Kubernetes-style Lease.

use k8s_openapi::api::coordination::v1::Lease;

use crate::election::store::conflict;
use crate::election::store::etcd::client::{Client, EtcdError};
use crate::election::store::etcd::proto::{Compare, KeyValue, RangeRequest, RequestOp, TxnRequest, TxnResponse};
use crate::election::store::etcd::{compare_and_swap, stored_lease};
use vipcast_base::vip::ObjectName;
use vipcast_ownership_core::election::record::{RESUMED, TERM};
use vipcast_settings::LeaseConfig;

/// Marks the placeholder for a leading kube-vip. A claim inherits the annotations of the record that it replaces.
const LEADER_ANNOTATION: &str = "vipcast.io/kube-vip-leader";
/// The holder of the final placeholder.
const FINAL_HOLDER: &str = "kube-vip";
/// The prefix of vipcast's annotations.
const ANNOTATION_PREFIX: &str = "vipcast.io/";
/// The ID by which etcd means that a key has no lease.
const NO_LEASE: i64 = 0;

/// The state of kube-vip's election.
#[derive(Debug, PartialEq)]
enum KubeVipState {
    /// It leads on this node.
    Leads(String),
    /// It does not lead. The guards may be written as long as these conditions hold.
    Absent(Vec<Compare>),
}

/// Writes one Lease together with its guard keys.
#[derive(Clone, Debug)]
pub(crate) struct Interlock {
    /// The control-plane Lease.
    pub(crate) name: ObjectName,
    /// This process's etcd lease, which expires the guards.
    lease_id: i64,
    /// The TTL of that etcd lease, which equals the lease duration.
    ttl_seconds: i64,
}

impl Interlock {
    pub(crate) fn new(config: &LeaseConfig) -> Self {
        let ttl_seconds = i64::try_from(config.duration.as_secs()).unwrap_or(i64::MAX);
        let lease_id = rand::random_range(NO_LEASE + 1..i64::MAX);
        Self { name: config.lease(), lease_id, ttl_seconds }
    }

    /// The directories of kube-vip's election. kube-vip 1.2 uses `NAMESPACE-NAME`, and older releases use `NAME`.
    pub(crate) fn directories(&self) -> [String; 2] {
        let (namespace, name) = self.name.parts();
        [format!("{namespace}-{name}"), name.to_owned()]
    }

    /// The guard key in each directory. The namespace keeps the guards of equally named Leases apart.
    fn guards(&self) -> [String; 2] {
        let (namespace, _) = self.name.parts();
        self.directories().map(|directory| format!("{directory}/vipcast.{namespace}"))
    }

    /// The key range of each directory.
    fn ranges(&self) -> [RangeRequest; 2] {
        self.directories().map(|directory| RangeRequest::under(&directory))
    }

    /// The node on which kube-vip leads, if any.
    pub(crate) async fn leader(&self, client: &Client) -> Result<Option<String>, EtcdError> {
        let read = TxnRequest { success: self.ranges().map(RequestOp::range).into(), ..TxnRequest::default() };
        let response = client.txn(read).await?;
        match self.evaluate_election(&response) {
            KubeVipState::Leads(node) => Ok(Some(node)),
            KubeVipState::Absent(_) => Ok(None),
        }
    }

    /// Stores `lease`, unless that would make it compete with kube-vip.
    pub(crate) async fn write(&self, client: &Client, lease: Lease) -> Result<Lease, EtcdError> {
        let mut txn = compare_and_swap(&lease)?;
        let holder = lease.spec.as_ref().and_then(|spec| spec.holder_identity.clone()).unwrap_or_default();
        if holder.is_empty() {
            // A release lets kube-vip lead at once.
            txn.success.extend(self.delete_guards());
            let response = client.txn(txn).await?;
            return Ok(stored_lease(&response, lease)?);
        }

        // The elector counts its entitlement from before this call, so the guards outlive it.
        client.keep_alive(self.lease_id, self.ttl_seconds).await?;

        // A renewal finds its own guards, and needs only this transaction.
        txn.compare.extend(self.guards().map(|guard| Compare::attached_to(&guard, self.lease_id)));
        txn.failure = self.ranges().map(RequestOp::range).into();
        let renewal = client.txn(txn).await?;
        if renewal.succeeded {
            return Ok(stored_lease(&renewal, lease)?);
        }

        // Otherwise the transaction has read kube-vip's directories instead.
        match self.evaluate_election(&renewal) {
            KubeVipState::Leads(node) => {
                self.store_kube_vip_leader(client, &lease, node).await?;
                // The conflict makes the elector read the placeholder.
                Err(conflict(&lease).into())
            }
            KubeVipState::Absent(conditions) => self.claim(client, lease, &holder, conditions).await,
        }
    }

    /// Stores the placeholder that names `leader` in place of `claim`, and gives up the guards.
    async fn store_kube_vip_leader(&self, client: &Client, claim: &Lease, leader: String) -> Result<(), EtcdError> {
        let mut txn = compare_and_swap(&placeholder(claim, Some(leader)))?;
        txn.success.extend(self.delete_guards());
        client.txn(txn).await?;
        Ok(())
    }

    /// Takes the guards and stores `lease`. If kube-vip led until now, it stores the final placeholder instead.
    async fn claim(
        &self,
        client: &Client,
        lease: Lease,
        holder: &str,
        conditions: Vec<Compare>,
    ) -> Result<Lease, EtcdError> {
        let kube_vip_has_led =
            lease.metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(LEADER_ANNOTATION));
        let final_placeholder = if kube_vip_has_led { Some(placeholder(&lease, None)) } else { None };
        let mut txn = compare_and_swap(final_placeholder.as_ref().unwrap_or(&lease))?;
        txn.compare.extend(conditions);
        txn.success.extend(self.guards().map(|guard| RequestOp::put(&guard, holder, Some(self.lease_id))));

        let response = client.txn(txn).await?;
        // The conflict makes the elector read the placeholder, and wait for it to expire.
        if kube_vip_has_led { Err(conflict(&lease).into()) } else { Ok(stored_lease(&response, lease)?) }
    }

    fn delete_guards(&self) -> [RequestOp; 2] {
        self.guards().map(|guard| RequestOp::delete(&guard))
    }

    /// Evaluates a read of [`Self::ranges`].
    fn evaluate_election(&self, read: &TxnResponse) -> KubeVipState {
        let listings = read.responses.iter().filter_map(|response| response.response_range.as_ref());
        let mut conditions = Vec::new();
        let directories = self.ranges().into_iter().zip(self.guards());
        for (listing, (range, guard)) in listings.zip(directories) {
            // A guard is older than all candidates, so they are still waiting.
            if let Some(guard_key) = listing.kvs.iter().find(|stored| stored.key == guard.as_bytes()) {
                conditions.push(Compare::modified_at(&guard, guard_key.mod_revision));
                continue;
            }

            let candidates = listing.kvs.iter().filter(|stored| is_candidate(stored));
            if let Some(oldest) = candidates.min_by_key(|stored| stored.create_revision) {
                return KubeVipState::Leads(String::from_utf8_lossy(&oldest.value).to_lowercase());
            }
            // No kube-vip may join between this read and the write.
            conditions.push(Compare::created_before(range, read.header.revision.saturating_add(1)));
        }
        KubeVipState::Absent(conditions)
    }
}

/// Whether a kube-vip created the key. Such a key is named after its own etcd lease, in Go's signed hexadecimal format.
fn is_candidate(stored: &KeyValue) -> bool {
    let sign = if stored.lease < 0 { "-" } else { "" };
    let suffix = format!("/{sign}{:x}", stored.lease.unsigned_abs());
    stored.lease != NO_LEASE && stored.key.ends_with(suffix.as_bytes())
}

/// Turns `claim` into a record held by kube-vip. `leader` is `None` once kube-vip has left the election.
fn placeholder(claim: &Lease, leader: Option<String>) -> Lease {
    let mut lease = claim.clone();
    let annotations = lease.metadata.annotations.get_or_insert_default();
    // The claim's annotations would describe a vipcast holder. Only the term stays, as a lower bound for the next one.
    annotations.retain(|key, _| key == TERM || !key.starts_with(ANNOTATION_PREFIX));
    // Stops a vipcast that starts on kube-vip's node from resuming the lease as its own. The value does not matter.
    annotations.insert(RESUMED.to_owned(), FINAL_HOLDER.to_owned());
    if let Some(leader) = &leader {
        annotations.insert(LEADER_ANNOTATION.to_owned(), leader.clone());
    }

    let spec = lease.spec.get_or_insert_default();
    // An empty holder would mean that the lease is released.
    let holder = leader.filter(|leader| !leader.is_empty());
    spec.holder_identity = Some(holder.unwrap_or_else(|| FINAL_HOLDER.to_owned()));
    spec.lease_transitions = None;
    lease
}

#[cfg(test)]
mod tests {
    use crate::election::store::etcd::proto::{RangeResponse, ResponseHeader, ResponseOp};
    use crate::kube_vip::etcd_interlock::*;

    /// The etcd revision at which the directories are read.
    const READ_REVISION: i64 = 20;

    /// A key that is attached to the etcd lease `lease_id`, and was created at `revision`.
    fn key(key: &str, value: &str, lease_id: i64, revision: i64) -> KeyValue {
        KeyValue {
            key: key.into(),
            value: value.into(),
            lease: lease_id,
            create_revision: revision,
            mod_revision: revision,
        }
    }

    /// Evaluates the keys in the directories of kube-vip 1.2 and of its older releases.
    fn evaluate_election(current: &[KeyValue], legacy: &[KeyValue]) -> KubeVipState {
        let responses = [current, legacy].map(|keys| ResponseOp {
            response_range: Some(RangeResponse { kvs: keys.to_vec(), ..RangeResponse::default() }),
        });
        let read = TxnResponse {
            header: ResponseHeader { revision: READ_REVISION },
            succeeded: false,
            responses: responses.into(),
        };
        Interlock { name: ObjectName::new("ns", "vip"), lease_id: 1, ttl_seconds: 5 }.evaluate_election(&read)
    }

    #[test]
    fn the_oldest_candidate_in_either_directory_leads() {
        assert_eq!(
            evaluate_election(&[key("ns-vip/1f", "n1", 0x1f, 9), key("ns-vip/-2a", "N2", -0x2a, 8)], &[]),
            KubeVipState::Leads("n2".to_owned())
        );
        assert_eq!(
            evaluate_election(&[key("ns-vip/vipcast.ns", "n3", 1, 4)], &[key("vip/1f", "n1", 0x1f, 9)]),
            KubeVipState::Leads("n1".to_owned())
        );
    }

    #[test]
    fn queued_candidates_and_unrelated_keys_do_not_block_a_claim() {
        let queued = [key("ns-vip/1f", "n1", 0x1f, 9), key("ns-vip/vipcast.ns", "n3", 7, 4)];
        let unrelated = [key("vip/0", "", 0, 2), key("vip/vipcast.other", "n4", 5, 3)];
        let expected = vec![
            Compare::modified_at("ns-vip/vipcast.ns", 4),
            Compare::created_before(RangeRequest::under("vip"), READ_REVISION + 1),
        ];
        assert_eq!(evaluate_election(&queued, &unrelated), KubeVipState::Absent(expected));
    }
}

#[cfg(test)]
mod stored_tests;
