//! Sets up the Adj-RIB-Out of an established session, and keeps its next hops current.

use std::net::IpAddr;

use super::Peer;
use super::link::Link;
use crate::base::time::Instant;
use crate::host::net::primary_name;
use crate::protocols::bgp::adj_out::{AdjOut, Profile};
use crate::protocols::bgp::fsm::{Negotiated, SessionState, Side};
use crate::protocols::bgp::next_hops::{NextHops, OwnAddresses};
use crate::protocols::bgp::settings::LocalEnd;
use crate::protocols::bgp::socket::{self, user_timeout};

impl Peer {
    /// Creates the Adj-RIB-Out of a newly established session from the negotiated parameters.
    pub(super) fn on_established(&mut self, now: Instant, side: Side, negotiated: &Negotiated) {
        let Some(next_hops) = self.next_hops(side, negotiated) else { return };
        let loopback_next_hop = self.allows_loopback_next_hop(side);
        let Link::Connected(link) = &mut self.links[side] else { return };
        // The TCP timeout now follows the hold time. If this fails, the timeout from the setup stays in force.
        let _ = socket::set_user_timeout(link.connection.stream(), user_timeout(negotiated.hold_time));

        let adj_out = link.adj_out.insert(AdjOut::new(Profile {
            peer: self.settings.host.clone(),
            local_as: self.local_as,
            ibgp: self.ibgp,
            families: negotiated.families.clone(),
            next_hop_v4: next_hops.v4,
            next_hop_v6: next_hops.v6,
            attributes: self.settings.attributes.clone(),
            loopback_next_hop,
        }));
        adj_out.set_names(self.settings.names.clone());
        if let Some(restart) = &mut self.restart {
            restart.on_established();
        }

        if let Some(bfd) = &mut self.bfd {
            bfd.on_established(now);
        }
        self.routes_changed = true;
    }

    /// Whether the next hop may be a loopback address. A session with a loopback address at either end leads to a
    /// routing daemon on this host, which replaces the next hop when it advertises the route.
    fn allows_loopback_next_hop(&self, side: Side) -> bool {
        let is_from_loopback = self.links[side].local().is_some_and(|local| local.ip().is_loopback());
        self.settings.loopback_next_hop || is_from_loopback || self.dialer.target.peer.ip().is_loopback()
    }

    /// Selects a session's next hops from the current local addresses.
    fn next_hops(&self, side: Side, negotiated: &Negotiated) -> Option<NextHops> {
        let is_vip = self.is_vip();
        let settings = &self.settings;
        let allows_loopback = self.allows_loopback_next_hop(side);
        let is_eligible = |hop: IpAddr| !is_vip(hop) && (allows_loopback || !hop.is_loopback());
        let interface = match &settings.source {
            LocalEnd::Interface(name) => Some(primary_name(name)),
            LocalEnd::Any | LocalEnd::Address(_) => None,
        };
        let local = self.links[side].local()?.ip();
        let peer = self.dialer.target.peer.ip();
        let own_addresses =
            OwnAddresses::collect(local, peer, interface.as_deref(), &self.context.addresses.get(), is_eligible);
        let mut next_hops = NextHops::select(&own_addresses, settings, negotiated);
        // A numbered BGPPeer cannot opt out of extended next hop, and a router may accept the capability without being
        // able to forward that way. An IPv4 address on the link therefore takes precedence.
        if self.settings.is_declared() && settings.host.address().is_some() {
            next_hops.v4 = own_addresses.next_hop_v4().or(next_hops.v4);
        }
        Some(next_hops)
    }

    /// Handles a change of local addresses or VIPs. Routes whose next hop changed are re-advertised without a reset.
    pub(super) fn update_next_hops(&mut self) {
        for side in Side::ALL {
            let SessionState::Established { negotiated, .. } = self.fsm.side(side) else { continue };
            let Some(next_hops) = self.next_hops(side, negotiated) else { continue };
            if let Some(adj_out) = self.links[side].adj_out_mut() {
                let has_changed = adj_out.set_next_hops(next_hops);
                self.routes_changed |= has_changed;
            }
        }
    }
}
