//! Addresses by DHCP for Services that ask for one. The node that gives Services addresses keeps their leases; where none does
//! every node keeps them, as all are one client to the servers.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use crate::clock::{now, sleep_until};
use crate::dhcp::Keeper;
use crate::kube::events::{Notice, Subject};
use crate::kube::{CallError, Refusal, Route};
use crate::services::status::{LIMIT, revise};
use crate::services::wanted::LEASED;
use crate::services::writer::{self, Writer, terms};
use crate::services::{ByDhcp, Verdict};
use crate::vip::{Interface, Nodes, ObjectName};

/// When an address is written again that was not; and where something else was written meanwhile.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const CONFLICT: Duration = Duration::from_millis(200);
/// When an address is given back: until then every node has heard that the Service is gone.
const LEAVES: Duration = Duration::from_secs(10);

/// Keeps the leases of Services.
#[derive(Debug)]
pub struct Leaser {
    /// Which nodes do.
    pub nodes: Nodes,
    /// The usual interface.
    pub interface: Arc<str>,
    /// What there is to write with.
    pub writer: Writer,
}

/// What one lease is for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Wish {
    service: ObjectName,
    uid: String,
    is_v6: bool,
    host: String,
    mac: Option<[u8; 6]>,
    interface: Arc<str>,
}

impl Leaser {
    /// Keeps them for as long as the process runs.
    pub async fn run(mut self) {
        // Who has no other end any more is about to give its lease back.
        let mut kept: BTreeMap<Wish, (AbortHandle, Option<oneshot::Sender<()>>)> = BTreeMap::new();
        loop {
            let terms = terms(&self.writer.facts.borrow());
            let asked = self.writer.asked.borrow_and_update().clone();
            if !terms.contains_key(&self.nodes) {
                // Another node goes on with them.
                kept.extract_if(.., |_, (_, stays)| stays.is_some()).for_each(|(_, (keeping, _))| keeping.abort());
            } else if !asked.is_incomplete {
                let wishes = asked.verdicts.iter().flat_map(|verdict| self.wishes(verdict));
                let mut wanted: BTreeMap<Wish, (Option<IpAddr>, Subject)> = wishes.collect();
                kept.retain(|wish, (keeping, stays)| {
                    if stays.is_some() && wanted.remove(wish).is_some() {
                        return true;
                    }
                    // It goes on, by other words or after a moment without any.
                    if wanted.keys().any(|other| (&other.uid, other.is_v6) == (&wish.uid, wish.is_v6)) {
                        keeping.abort();
                        return false;
                    }
                    *stays = None;
                    !keeping.is_finished()
                });
                for (wish, (known, subject)) in wanted {
                    let (stays, left) = oneshot::channel();
                    let keeping = tokio::spawn(keep(wish.clone(), known, (self.writer.clone(), subject), left));
                    kept.insert(wish, (keeping.abort_handle(), Some(stays)));
                }
            }
            tokio::select! {
                Ok(()) = self.writer.asked.changed() => {}
                Ok(_) = self.writer.facts.wait_for(|facts| writer::terms(facts) != terms) => {}
                else => return,
            }
        }
    }

    fn wishes(&self, verdict: &Verdict) -> impl Iterator<Item = (Wish, (Option<IpAddr>, Subject))> {
        let interface = match &verdict.interface {
            Interface::Named(name) => name.clone(),
            Interface::Usual | Interface::None => self.interface.clone(),
        };
        verdict.wanted.by_dhcp.iter().map(move |ByDhcp { is_v6, host, mac, known }| {
            let (service, uid, interface) = (verdict.name.clone(), verdict.wanted.uid.clone(), interface.clone());
            let wish = Wish { service, uid, is_v6: *is_v6, host: host.clone(), mac: *mac, interface };
            (wish, (*known, verdict.subject()))
        })
    }
}

/// Keeps one until the other end of `left` is dropped.
async fn keep(
    wish: Wish,
    known: Option<IpAddr>,
    (writer, subject): (Writer, Subject),
    mut left: oneshot::Receiver<()>,
) {
    let (mut route, mut refused) = (writer.api.route("addresses by DHCP"), None);
    // There may be other clusters in this LAN.
    let name = format!("{} {}", wish.service, wish.uid);
    let keeper = Keeper::new(Some(&wish.interface), &name, &wish.host, wish.is_v6, known);
    let mut keeper = keeper.with_mac(wish.mac);
    loop {
        let mut rest = None;
        match keeper.ask_with_record(|| recorded(&writer, &wish)).await {
            Ok(address) => match write(&mut route, &wish, Some(address)).await {
                Ok(is_news) => {
                    refused = None;
                    if is_news {
                        tracing::info!(service = %wish.service, vip = %address, event = "dhcp_assigned", "a Service got its address by DHCP");
                        let text = format!("{address} by DHCP");
                        writer.notice(Notice::normal(subject.clone(), "AddressAssigned", text));
                    }
                }
                Err(CallError::Answer(Refusal::Conflict)) => rest = Some(CONFLICT),
                Err(error) => {
                    tracing::warn!(service = %wish.service, vip = %address, reason = %error, event = "dhcp_write_failed", "failed to write the address that a Service got by DHCP; trying again");
                    rest = Some(RETRY_INTERVAL);
                }
            },
            Err(why) => {
                if why.takes_away() {
                    let _ = write(&mut route, &wish, None).await;
                }
                let why = format!("no address by DHCP: {why}");
                if refused.as_ref() != Some(&why) {
                    writer.notice(Notice::warning(subject.clone(), "NoAddress", why.clone()));
                    refused = Some(why);
                }
            }
        }
        tokio::select! {
            () = sleep_until(now() + rest.unwrap_or_else(|| keeper.rest())) => {}
            _ = &mut left => break,
        }
    }
    // Where the Service is still there it wants another one now.
    let _ = write(&mut route, &wish, None).await;
    sleep(LEAVES).await;
    keeper.release().await;
}

/// The address in the Service's annotations, which another node may have written.
fn recorded(writer: &Writer, wish: &Wish) -> Option<IpAddr> {
    let asked = writer.asked.borrow();
    let verdict = asked.verdicts.iter().find(|verdict| verdict.wanted.uid == wish.uid)?;
    verdict.wanted.by_dhcp.iter().find(|family| family.is_v6 == wish.is_v6)?.known
}

/// Writes to the Service what it got; whether that is news.
async fn write(route: &mut Route, wish: &Wish, address: Option<IpAddr>) -> Result<bool, CallError> {
    let [v4, v6] = LEASED;
    let (key, text) = (if wish.is_v6 { v6 } else { v4 }, address.map(|address| address.to_string()));
    revise(route, LIMIT, (&wish.service, &wish.uid), move |service| {
        let annotations = service.metadata.annotations.get_or_insert_default();
        let before = match &text {
            Some(text) => annotations.insert(key.to_owned(), text.clone()),
            None => annotations.remove(key),
        };
        before != text
    })
    .await
}
