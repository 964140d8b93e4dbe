//! The VIPs and their recipients, for the status document.
//!
//! A VIP is listed if the control plane or a Service requests it, which is called a *claim*, or if it is still bound. A
//! claim from MetalLB's BGPAdvertisements names its own *routes*, which may be shorter prefixes for some peers only.
//! Any other claim is announced as a host route, or on the LAN.

use std::collections::{BTreeMap, BTreeSet};

use ipnetwork::IpNetwork;

use super::{Report, join_reasons};
use crate::daemon::status::document::{self, Announced, Since};
use vipcast_base::vip::{Claim, ObjectName, Owner, Route, Vip};

impl Report<'_> {
    /// Builds each entry only when it is read, because it has a line for each peer.
    pub(crate) fn vips(&self) -> impl Iterator<Item = document::Vip> {
        let claims = self.snapshot.claims();
        let mut services = BTreeMap::<Vip, Vec<&ObjectName>>::new();
        for claim in &claims {
            let names = services.entry(claim.vip).or_default();
            // A Service that uses both ARP and BGP has two claims, which are adjacent.
            if let Owner::Service(name) = &claim.owner
                && names.last() != Some(&name)
            {
                names.push(name);
            }
        }

        // An address that is still bound stays visible after its last claim has gone.
        let bound = self.snapshot.announcer.bound.iter().copied();
        let unclaimed: Vec<Vip> = bound.filter(|vip| !services.contains_key(vip)).collect();
        // Several Services may share a VIP. It gets one entry, based on its first claim.
        let claimed = claims.into_iter().filter_map(move |claim| {
            let names = services.remove(&claim.vip)?;
            let services = names.into_iter().map(ToString::to_string).collect();
            Some(document::Vip { services, ..self.vip(claim.vip, Some(claim)) })
        });
        claimed.chain(unclaimed.into_iter().map(move |vip| self.vip(vip, None)))
    }

    /// A VIP's status, without its Services. `claim` is `None` if the VIP is no longer configured.
    fn vip(&self, vip: Vip, claim: Option<&Claim>) -> document::Vip {
        let desired = self.snapshot.facts.desired(vip, self.moment.now);
        let bound = self.snapshot.announcer.bound.contains(&vip);
        let routes: Vec<&Route> = self.snapshot.facts.routed(vip).flat_map(|claim| claim.via.routes()).collect();

        let why_not = if desired.is_none() && !routes.is_empty() {
            // The VIP is served only through its routes, which `why_routes_missing` covers.
            None
        } else {
            self.why_unannounced(vip, desired.as_ref(), claim)
        };
        let mut reasons: Vec<String> = why_not.into_iter().chain(self.why_routes_missing(vip, &routes)).collect();
        if desired.is_none() && self.snapshot.announcer.retained.contains(&vip) {
            reasons.push("retained, because routers may still use this node's route".to_owned());
        }

        let is_desired = desired.is_some() || !routes.is_empty();
        let prefixes = self.prefixes(vip);
        document::Vip {
            address: vip.address().to_string(),
            services: Vec::new(),
            wanted: is_desired,
            bound,
            announced_to: self.announced_to(vip, &routes),
            withdrawing_from: if is_desired { Vec::new() } else { self.withdrawing_from(&prefixes) },
            why_not: join_reasons(&reasons),
        }
    }

    /// The host route of a VIP, and the prefixes that its claims name.
    fn prefixes(&self, vip: Vip) -> BTreeSet<IpNetwork> {
        let routes = self.snapshot.facts.claims_of(vip).flat_map(|claim| claim.via.routes());
        routes.map(|route| route.prefix(vip)).chain([vip.network()]).collect()
    }

    /// The peers, LANs and routing tables that have the VIP, or one of its `routes`.
    fn announced_to(&self, vip: Vip, routes: &[&Route]) -> Vec<Announced> {
        let mut recipients = Vec::new();
        for (key, peer) in &self.snapshot.peers {
            let prefixes = routes.iter().filter(|route| route.is_for(&peer.names)).map(|route| route.prefix(vip));
            let received = prefixes.chain([vip.network()]).filter_map(|prefix| peer.announced.get(&prefix));
            if let Some(route) = received.min_by_key(|route| route.since) {
                recipients.push(Announced { peer: key.to_string(), since: Since::new(route.since, &self.moment) });
            }
        }
        for recipient in self.snapshot.announcer.backend.recipients.get(&vip).into_iter().flatten() {
            let since = Since::new(recipient.since, &self.moment);
            recipients.push(Announced { peer: recipient.name.clone(), since });
        }
        recipients
    }

    /// The peers that may not have received the withdrawal of one of these prefixes yet.
    fn withdrawing_from(&self, prefixes: &BTreeSet<IpNetwork>) -> Vec<String> {
        let mut peers = Vec::new();
        for (key, peer) in &self.snapshot.peers {
            if prefixes.iter().any(|prefix| peer.outstanding.contains(prefix) && !peer.announced.contains_key(prefix)) {
                peers.push(key.to_string());
            }
        }
        peers
    }
}
