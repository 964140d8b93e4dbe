//! What the announcer has observed of this node's VIPs. Elections, placement and the status read it.
//!
//! A *backend* is one mechanism that announces VIPs: BGP, ARP and NDP, a routing table or Elastic IPs.
//!
//! [`CombinedStatus`] merges the reports of several backends into one.

use std::collections::BTreeSet;
use std::fmt;

use crate::keyed::{Map, Set};
use crate::message::Message;
use crate::time::Instant;
use crate::vip::Vip;

/// The current state of this node's VIPs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AnnouncerState {
    /// The VIPs that are on this node: bound, or answered for by the process instead.
    pub bound: Set<Vip>,
    /// The VIPs that this node has given up, and that the kernel still has for traffic from outdated routes. They are
    /// not in `bound`.
    pub retained: Set<Vip>,
    /// The last bind or unbind error of each VIP.
    pub failures: Map<Vip, BindFailure>,
    /// The advertisement state.
    pub backend: BackendStatus,
}

impl AnnouncerState {
    /// Whether the bound addresses, their failures or the warnings differ.
    pub fn bindings_differ(&self, other: &Self) -> bool {
        self.bound != other.bound
            || self.retained != other.retained
            || self.failures != other.failures
            || self.backend.warnings != other.backend.warnings
    }

    /// The VIPs whose traffic this node accepts, whether or not it owns them.
    pub fn bound_or_retained(&self) -> Set<Vip> {
        let mut vips = self.bound.clone();
        vips.extend(self.retained.iter().copied());
        vips
    }
}

/// A failure to bind or unbind an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BindFailure {
    /// A fragment that fits after "failed to ".
    pub text: Message,
    pub cause: BindCause,
}

/// What may end a [`BindFailure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BindCause {
    /// It concerns this node alone, so a failover may.
    Local,
    /// Every node would fail in the same way, as with an address conflict.
    Everywhere,
    /// The kernel, or this process, was too slow, so a retry may.
    Timeout,
}

impl BindFailure {
    pub fn local(text: impl Into<Message>) -> Self {
        Self { text: text.into(), cause: BindCause::Local }
    }

    pub fn everywhere(text: impl Into<Message>) -> Self {
        Self { text: text.into(), cause: BindCause::Everywhere }
    }

    pub fn timeout(text: impl Into<Message>) -> Self {
        Self { text: text.into(), cause: BindCause::Timeout }
    }

    pub fn is_everywhere(&self) -> bool {
        self.cause == BindCause::Everywhere
    }
}

impl fmt::Display for BindFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}

/// A LAN or routing table to which a VIP is advertised. BGP peers are reported in their own status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recipient {
    /// Its display name.
    pub name: String,
    /// When the advertisement began.
    pub since: Instant,
}

/// The advertisement state that a backend reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackendStatus {
    /// VIPs that may still attract traffic: advertised, or withdrawn without confirmation.
    pub outstanding: Set<Vip>,
    /// VIPs advertised to all reachable recipients, with the term of the advertisement.
    pub advertised: Map<Vip, u64>,
    /// VIPs that another host has claimed since this node last announced them.
    pub contested: Set<Vip>,
    /// VIPs that another host has claimed lately, although no handover explains that.
    pub duplicated: Set<Vip>,
    /// Where each VIP is advertised.
    pub recipients: Map<Vip, Vec<Recipient>>,
    /// VIPs that this node cannot announce on the LAN although another node might, with the reason.
    pub lan_errors: Map<Vip, String>,
    /// VIPs whose route this node cannot install in its routing table, with a reason that fits after "failed to ".
    pub route_errors: Map<Vip, String>,
    /// Problems to show in the status.
    pub warnings: Map<Vip, Message>,
}

impl BackendStatus {
    /// The VIPs whose state differs in `earlier`. One may be listed several times.
    fn changed_vips<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = &'a Vip> {
        self.outstanding
            .changed_keys(&earlier.outstanding)
            .chain(self.advertised.changed_keys(&earlier.advertised))
            .chain(self.contested.changed_keys(&earlier.contested))
            .chain(self.duplicated.changed_keys(&earlier.duplicated))
            .chain(self.recipients.changed_keys(&earlier.recipients))
            .chain(self.lan_errors.changed_keys(&earlier.lan_errors))
            .chain(self.route_errors.changed_keys(&earlier.route_errors))
            .chain(self.warnings.changed_keys(&earlier.warnings))
    }
}

/// How many of several backends must report a VIP as advertised, or as contested, for it to count.
#[derive(Clone, Copy, Debug)]
pub enum Agreement {
    /// Each backend handles every VIP.
    All,
    /// Each VIP is handled by one backend.
    Any,
}

/// The state of several backends together. An update visits only the VIPs whose state has changed.
#[derive(Debug)]
pub struct CombinedStatus {
    agreement: Agreement,
    /// The state of each backend at the last update.
    backends: Vec<BackendStatus>,
    /// The result of the last update.
    combined: BackendStatus,
}

impl CombinedStatus {
    pub fn new(agreement: Agreement) -> Self {
        Self { agreement, backends: Vec::new(), combined: BackendStatus::default() }
    }

    /// Combines the current states of the enabled backends. Returns `None` if there are none.
    pub fn update(&mut self, backends: impl IntoIterator<Item = BackendStatus>) -> Option<BackendStatus> {
        let mut backends: Vec<BackendStatus> = backends.into_iter().collect();
        // Earlier states are matched by position, which is lost when a backend is enabled or disabled.
        if backends.len() != self.backends.len() {
            self.backends = vec![BackendStatus::default(); backends.len()];
            self.combined = BackendStatus::default();
        }
        // A single backend needs no combining.
        if backends.len() < 2 {
            return backends.pop();
        }

        let pairs = backends.iter().zip(&self.backends);
        let changed: BTreeSet<Vip> =
            pairs.flat_map(|(backend, earlier)| backend.changed_vips(earlier)).copied().collect();
        self.backends = backends;
        for vip in changed {
            self.combine(vip);
        }
        Some(self.combined.clone())
    }

    /// Computes the combined state of one VIP.
    fn combine(&mut self, vip: Vip) {
        let backends = &self.backends;
        let combined = &mut self.combined;

        // Under `All`, a VIP is advertised only if every backend reports it in the same term.
        let first_term = backends.iter().find_map(|backend| backend.advertised.get(&vip));
        let term = match self.agreement {
            Agreement::All if backends.iter().any(|backend| backend.advertised.get(&vip) != first_term) => None,
            Agreement::All | Agreement::Any => first_term,
        };
        let is_contested = match self.agreement {
            Agreement::All => backends.iter().all(|backend| backend.contested.contains(&vip)),
            Agreement::Any => backends.iter().any(|backend| backend.contested.contains(&vip)),
        };
        combined.advertised.put(vip, term.copied());
        combined.contested.put(vip, is_contested);
        combined.duplicated.put(vip, backends.iter().any(|backend| backend.duplicated.contains(&vip)));

        // One backend that may still attract traffic is enough to keep the VIP bound.
        let is_outstanding = backends.iter().any(|backend| backend.outstanding.contains(&vip));
        combined.outstanding.put(vip, is_outstanding);

        let recipients = backends.iter().filter_map(|backend| backend.recipients.get(&vip));
        let recipients: Vec<_> = recipients.map(Vec::as_slice).collect();
        let all_recipients = if recipients.is_empty() { None } else { Some(recipients.concat()) };
        combined.recipients.put(vip, all_recipients);

        let last_error = backends.iter().rev().find_map(|backend| backend.lan_errors.get(&vip));
        combined.lan_errors.put(vip, last_error.cloned());

        let route_error = backends.iter().find_map(|backend| backend.route_errors.get(&vip));
        combined.route_errors.put(vip, route_error.cloned());

        let warnings = backends.iter().filter_map(|backend| backend.warnings.get(&vip));
        let all_warnings = warnings.cloned().reduce(|earlier, last| last.prefixed(format!("{earlier}; ")));
        combined.warnings.put(vip, all_warnings);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::time::Instant;

    fn vip(last: u8) -> Vip {
        Vip::new([192, 0, 2, last].into())
    }

    #[test]
    fn backends_of_the_same_vips_must_agree_but_interfaces_need_not() {
        let first = BackendStatus {
            outstanding: [vip(1)].into(),
            advertised: [(vip(1), 7), (vip(2), 7), (vip(3), 7)].into(),
            contested: [vip(1), vip(2)].into(),
            warnings: [(vip(1), ("a", "fix a").into())].into(),
            ..BackendStatus::default()
        };
        let second = BackendStatus {
            advertised: [(vip(1), 7), (vip(2), 8)].into(),
            contested: [vip(1)].into(),
            warnings: [(vip(1), ("b", "fix b").into())].into(),
            ..BackendStatus::default()
        };
        let combine = |agreement| CombinedStatus::new(agreement).update([first.clone(), second.clone()]);
        let any = BackendStatus { warnings: [(vip(1), ("a; fix a; b", "fix b").into())].into(), ..first.clone() };
        let all = BackendStatus { advertised: [(vip(1), 7)].into(), contested: [vip(1)].into(), ..any.clone() };
        assert_eq!([Agreement::Any, Agreement::All].map(combine), [Some(any), Some(all)]);
    }

    const MAX_BACKENDS: usize = 3;

    /// What a step of the property test changes: a field of one backend, or the number of enabled backends.
    #[derive(Clone, Copy, Debug)]
    enum Target {
        Outstanding,
        Advertised,
        Contested,
        Recipients,
        LanErrors,
        RouteErrors,
        Warnings,
        BackendCount,
    }

    const TARGETS: &[Target] = &[
        Target::Outstanding,
        Target::Advertised,
        Target::Contested,
        Target::Recipients,
        Target::LanErrors,
        Target::RouteErrors,
        Target::Warnings,
        Target::BackendCount,
    ];

    #[derive(Debug)]
    struct Edit {
        /// The index of the backend to edit, or of the last one to enable.
        position: usize,
        target: Target,
        vip: Vip,
        /// `None` removes the VIP from the field.
        value: Option<u64>,
    }

    fn edit() -> impl Strategy<Value = Edit> {
        let fields = (0..MAX_BACKENDS, prop::sample::select(TARGETS), 0..3_u8, prop::option::of(0..2_u64));
        fields.prop_map(|(position, target, last, value)| Edit { position, target, vip: vip(last), value })
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 32, ..ProptestConfig::default() })]

        #[test]
        fn updates_agree_with_a_fresh_combination(edits in prop::collection::vec(edit(), 1..100)) {
            let mut backends = vec![BackendStatus::default(); MAX_BACKENDS];
            let mut enabled_count = 2;
            let mut combined = [Agreement::All, Agreement::Any].map(CombinedStatus::new);
            for Edit { position, target, vip, value } in edits {
                let backend = &mut backends[position];
                let text = value.map(|value| value.to_string());
                let since = Instant::from_boot(std::time::Duration::ZERO);
                let recipients = text.clone().map(|name| vec![Recipient { name, since }]);
                match target {
                    Target::Outstanding => _ = backend.outstanding.put(vip, value.is_some()),
                    Target::Advertised => _ = backend.advertised.put(vip, value),
                    Target::Contested => _ = backend.contested.put(vip, value.is_some()),
                    Target::Recipients => _ = backend.recipients.put(vip, recipients),
                    Target::LanErrors => _ = backend.lan_errors.put(vip, text),
                    Target::RouteErrors => _ = backend.route_errors.put(vip, text),
                    Target::Warnings => _ = backend.warnings.put(vip, text.map(Message::plain)),
                    Target::BackendCount => enabled_count = position + 1,
                }

                let enabled_backends = &backends[..enabled_count];
                for combined in &mut combined {
                    let fresh = CombinedStatus::new(combined.agreement).update(enabled_backends.to_vec());
                    prop_assert_eq!(combined.update(enabled_backends.to_vec()), fresh);
                }
            }
        }
    }
}
