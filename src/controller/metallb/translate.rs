//! Validates the objects one by one, and translates them into the model and this node's peers. Performs no I/O.
//!
//! There is no admission webhook, so an object may be invalid. It then keeps its last valid version, so that a bad edit
//! withdraws nothing. The kinds are translated in the order of their references. See docs/design/metallb.md.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kube::ResourceExt as _;
use serde_json::Value;

use super::advertisements::{self, Candidates, ParsedBgp, ParsedL2};
use super::bfd;
use super::communities::{self, Aliases};
use super::object::{Kind, Object};
use super::peers::{ParsedPeer, names_secret};
use super::pools::{Overlap, ParsedPool};
use super::references;
use super::schema::Invalid;
use super::store::Store;
use crate::findings::{INVALID_OBJECT, POOL_MISSING, from_message};
use crate::pools::model::{AddressPool, BgpAdvertisement, Coverage, EXCLUDE_LABEL, L2Advertisement, Model, PoolId};
use vipcast_base::findings::{self, Finding, Severity};
use vipcast_base::inventory::Inventory;
use vipcast_base::labels::Labels;
use vipcast_base::message::Message;
use vipcast_base::peer::{BfdSettings, DeclaredPeer};
use vipcast_integrations::kube::WatchUpdate;

/// The label that every node implicitly has. MetalLB's speakers do not see it, so a selector can tell the two apart.
const SPEAKER_LABEL: &str = "vipcast.io/speaker";

/// The nodes that selectors are resolved against.
pub struct NodeView<'a> {
    pub inventory: &'a Inventory,
    /// The labels of this node.
    pub local: &'a Labels,
    /// Whether nodes with [`EXCLUDE_LABEL`] announce nothing.
    pub honors_exclude_label: bool,
}

/// What the objects mean for this node.
pub struct Translation {
    pub model: Model,
    pub peers: Vec<DeclaredPeer>,
    pub(crate) problems: BTreeSet<Problem>,
}

impl Translation {
    /// What is wrong with the objects in `namespace`.
    pub fn findings(&self, namespace: &str) -> Vec<Finding> {
        let mut found: Vec<Finding> = self.problems.iter().map(Problem::finding).collect();
        if self.model.pools.is_empty() && self.model.rejected_pools.is_empty() {
            let cause = format!("{namespace} has no valid IPAddressPool");
            let remedy = "create one, or correct --metallbNamespace; the ConfigMap of MetalLB before 0.13 is not read";
            found.push(Finding::warning(POOL_MISSING, findings::Kind::Other.named("pools"), cause, remedy));
        }
        for pool in &self.model.pools {
            let admitted_namespaces = pool.scope.as_ref().and_then(|scope| scope.namespaces.as_ref());
            if admitted_namespaces.is_some_and(BTreeSet::is_empty) {
                let cause =
                    "namespaceSelectors matches no namespace, so it admits no Service, where MetalLB admits all";
                let remedy = "label a namespace, or remove the selectors";
                found.push(Finding::warning(INVALID_OBJECT, resource(Kind::Pool, &pool.name), cause, remedy));
            }
        }
        found
    }
}

fn resource(kind: Kind, name: &str) -> findings::Object {
    findings::Kind::Resource.named(format!("{} {name}", kind.name()))
}

/// An error in an object, or a field of it that has no effect. It is logged, and recorded as an Event on the object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Problem {
    pub(crate) kind: Kind,
    pub(crate) name: String,
    pub(super) uid: String,
    pub(crate) effect: Effect,
    pub(crate) text: Message,
}

/// What a problem means for its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Effect {
    /// It is invalid and does not apply.
    Rejected,
    /// It is invalid, and its last valid version applies.
    Outdated,
    /// It applies, apart from one field.
    Partial,
    /// It applies, but lists a name that no object has.
    UnknownName,
}

impl Problem {
    pub(super) fn finding(&self) -> Finding {
        let severity = match self.effect {
            Effect::Partial | Effect::UnknownName => Severity::Warning,
            Effect::Rejected | Effect::Outdated => Severity::Error,
        };
        from_message(severity, INVALID_OBJECT, resource(self.kind, &self.name), &self.message())
    }

    fn message(&self) -> Message {
        self.text.clone().prefixed(match self.effect {
            Effect::Rejected => "not applied: ",
            Effect::Outdated => "keeping the last valid version: ",
            Effect::Partial | Effect::UnknownName => "",
        })
    }

    pub(super) fn new(kind: Kind, object: &Object, effect: Effect, text: Message) -> Self {
        Self { kind, name: object.name().to_owned(), uid: object.uid().unwrap_or_default(), effect, text }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.message())
    }
}

/// The last valid version of each object of one kind, by name. Its references are resolved but selectors are not.
type ParsedObjects<T> = BTreeMap<String, T>;

/// The spec from which each last valid version was parsed.
type Specs = BTreeMap<Kind, BTreeMap<String, Value>>;

type Coverages = BTreeMap<(Kind, String), Coverage>;

/// Decides which of two conflicting objects applies. The derived order puts the earlier variant first, and the older
/// object wins among equals. An edit or a new object thus cannot displace one that is in effect.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    Unchanged,
    Edited,
    New,
    /// It was deleted together with its CRD or namespace.
    Orphan,
}

impl Precedence {
    /// `specs` are those from which the last valid versions of this kind were parsed.
    fn of(kind: Kind, object: &Object, store: &Store, specs: &BTreeMap<String, Value>) -> Self {
        if store.is_orphan(kind, object.name()) {
            return Self::Orphan;
        }
        match specs.get(object.name()) {
            Some(spec) if *spec == object.spec => Self::Unchanged,
            Some(_) => Self::Edited,
            None => Self::New,
        }
    }
}

/// Translates the objects in a [`Store`]. It keeps the last valid version of each, which applies while the current one
/// is invalid.
#[derive(Default)]
pub struct Translator {
    aliases: ParsedObjects<Aliases>,
    profiles: ParsedObjects<BfdSettings>,
    pools: ParsedObjects<ParsedPool>,
    l2: ParsedObjects<ParsedL2>,
    bgp: ParsedObjects<ParsedBgp>,
    peers: ParsedObjects<ParsedPeer>,
    /// Includes deleted pools, whose addresses Services keep.
    pool_labels: BTreeMap<PoolId, Labels>,
    /// What each advertisement covered in the last translation.
    coverages: Coverages,
    /// Tells an edited object from an unchanged one; see [`Precedence`].
    specs: Specs,
}

impl Translator {
    /// Whether an update that `store` does not have yet can change the last translation. Namespaces and Secrets come
    /// and go, and matter only if an object refers to them.
    pub(super) fn is_affected_by(&self, store: &Store, kind: Kind, update: &WatchUpdate<Object>) -> bool {
        let object = match update {
            WatchUpdate::Listed { .. } => return true,
            WatchUpdate::Added(object) | WatchUpdate::Modified(object) | WatchUpdate::Deleted(object) => object,
        };
        match kind {
            Kind::Namespace => {
                let stored = store.get(kind, object.name());
                let comes_or_goes = stored.is_none() || matches!(update, WatchUpdate::Deleted(_));
                if comes_or_goes && references::lists_namespace(store, object.name()) {
                    return true;
                }
                let mut versions = stored.into_iter().chain([object]);
                versions.any(|namespace| self.pools.values().any(|pool| pool.selects(namespace)))
            }
            Kind::Secret => store.objects(Kind::Peer).into_iter().any(|peer| names_secret(peer, object.name())),
            // All other watched kinds are MetalLB's own.
            _ => true,
        }
    }

    /// Translates all objects on every call. They seldom change, so nothing is updated incrementally.
    pub fn translate(&mut self, store: &Store, nodes: &NodeView<'_>) -> Translation {
        let mut pass = Pass {
            store,
            specs: std::mem::take(&mut self.specs),
            coverages: Coverages::new(),
            problems: BTreeSet::new(),
        };
        let pools = self.translate_pools(&mut pass);
        let aliases = self.translate_aliases(&mut pass);

        pass.parse_kind(Kind::L2Advertisement, &mut self.l2, ParsedL2::parse, no_conflict);
        let parse = |object: &Object, warnings: &mut Vec<Message>| {
            ParsedBgp::parse(object, &aliases, &pools, &self.pool_labels, warnings)
        };
        pass.parse_kind(Kind::BgpAdvertisement, &mut self.bgp, parse, no_conflict);

        let (excluded_nodes, eligible_nodes) = available_nodes(nodes.inventory)
            .partition(|(_, labels)| nodes.honors_exclude_label && labels.contains_key(EXCLUDE_LABEL));
        let overlaps = pass.overlaps(&pools);
        let candidates = Candidates { pools: &self.pool_labels, overlaps, nodes: eligible_nodes, excluded_nodes };
        let l2 = self.resolve_l2(&mut pass, &candidates);
        let bgp = self.resolve_bgp(&mut pass, &candidates, &pools);

        let peers = self.translate_peers(&mut pass, nodes.local);
        pass.problems.extend(references::unknown_names(store, |name| self.pool_labels.contains_key(name)));
        self.specs = pass.specs;
        self.coverages = pass.coverages;
        let mut model = Model { pools, l2, bgp, ..Model::default() };
        model.selected_labels = self.selected_labels(&model);
        let unavailable = nodes.inventory.by_any_name().filter(|(_, node)| node.is_network_unavailable);
        model.unavailable_nodes = unavailable.map(|(name, _)| name.clone()).collect();
        self.note_missing_objects(&mut model, &pass.problems);
        Translation { model, peers, problems: pass.problems }
    }

    fn selected_labels(&self, model: &Model) -> BTreeMap<PoolId, Labels> {
        let mut selected = self.pool_labels.clone();
        selected.retain(|_, labels| model.coverages().any(|coverage| coverage.selects(labels)));
        selected
    }

    /// Adds the objects whose absence can explain why a Service is not served.
    fn note_missing_objects(&self, model: &mut Model, problems: &BTreeSet<Problem>) {
        for Problem { kind, name, .. } in problems.iter().filter(|problem| problem.effect == Effect::Rejected) {
            if *kind == Kind::Pool {
                model.rejected_pools.insert(name.as_str().into());
            } else if matches!(kind, Kind::L2Advertisement | Kind::BgpAdvertisement) {
                model.rejected_advertisements.insert(format!("{} {name}", kind.name()));
            }
        }
        let listed_peers = model.bgp.iter().filter_map(|bgp| bgp.peers.as_deref()).flatten();
        model.unknown_peers = listed_peers.filter(|name| !self.peers.contains_key(&***name)).cloned().collect();
    }

    fn translate_pools(&mut self, pass: &mut Pass<'_>) -> Vec<AddressPool> {
        pass.parse_kind(Kind::Pool, &mut self.pools, ParsedPool::parse, ParsedPool::overlap_error);
        for object in pass.store.objects(Kind::Pool) {
            self.pool_labels.insert(object.name().into(), object.labels().clone());
        }
        let namespaces = pass.store.objects(Kind::Namespace);
        self.pools.values().map(|parsed| parsed.resolve(&namespaces)).collect()
    }

    fn translate_aliases(&mut self, pass: &mut Pass<'_>) -> Aliases {
        pass.parse_kind(
            Kind::Community,
            &mut self.aliases,
            communities::parse_aliases,
            communities::duplicate_alias_error,
        );
        self.aliases.values().flat_map(Clone::clone).collect()
    }

    fn resolve_l2(&self, pass: &mut Pass<'_>, candidates: &Candidates<'_>) -> Vec<L2Advertisement> {
        let mut advertisements = Vec::new();
        for (name, parsed) in &self.l2 {
            let key = (Kind::L2Advertisement, name.clone());
            let advertisement = parsed.resolve(candidates, self.coverages.get(&key));
            pass.coverages.insert(key, advertisement.coverage.clone());
            advertisements.push(advertisement);
        }
        advertisements
    }

    /// Resolves the selectors of the BGPAdvertisements, and reports those that disagree about a route.
    fn resolve_bgp(
        &self,
        pass: &mut Pass<'_>,
        candidates: &Candidates<'_>,
        pools: &[AddressPool],
    ) -> Vec<BgpAdvertisement> {
        let mut by_name = BTreeMap::new();
        for (name, parsed) in &self.bgp {
            let key = (Kind::BgpAdvertisement, name.clone());
            let advertisement = parsed.resolve(candidates, pools, self.coverages.get(&key));
            pass.coverages.insert(key, advertisement.coverage.clone());
            by_name.insert(name.clone(), advertisement);
        }
        for (name, text) in advertisements::conflicts(&by_name) {
            if let Some(object) = pass.store.get(Kind::BgpAdvertisement, &name) {
                pass.problems.insert(Problem::new(Kind::BgpAdvertisement, object, Effect::Partial, text));
            }
        }
        by_name.into_values().collect()
    }

    fn translate_peers(&mut self, pass: &mut Pass<'_>, labels: &Labels) -> Vec<DeclaredPeer> {
        let store = pass.store;
        pass.parse_kind(Kind::BfdProfile, &mut self.profiles, bfd::parse_profile, no_conflict);
        let parse =
            |object: &Object, warnings: &mut Vec<Message>| ParsedPeer::parse(object, store, &self.profiles, warnings);
        pass.parse_kind(Kind::Peer, &mut self.peers, parse, no_conflict);
        self.peers_of(store, labels)
    }

    /// The peers of the last translation that select the node with these labels, the oldest first.
    pub(super) fn peers_of(&self, store: &Store, labels: &Labels) -> Vec<DeclaredPeer> {
        let labels = with_speaker_label(labels);
        let valid_peers = store.objects(Kind::Peer).into_iter().filter_map(|object| self.peers.get(object.name()));
        valid_peers.filter(|parsed| parsed.nodes.matches(&labels)).map(|parsed| parsed.peer.clone()).collect()
    }
}

/// The state of one call of [`Translator::translate`].
struct Pass<'a> {
    store: &'a Store,
    specs: Specs,
    coverages: Coverages,
    problems: BTreeSet<Problem>,
}

impl Pass<'_> {
    /// Replaces `valid_versions` with the result of parsing the current objects of `kind`. An object that `parse`
    /// rejects, or that has a `conflict` with one of higher precedence, keeps its last valid version unless that
    /// conflicts too.
    fn parse_kind<T>(
        &mut self,
        kind: Kind,
        valid_versions: &mut ParsedObjects<T>,
        parse: impl Fn(&Object, &mut Vec<Message>) -> Result<T, Invalid>,
        conflict: fn(&T, &ParsedObjects<T>) -> Option<Invalid>,
    ) {
        let mut previous_versions = std::mem::take(valid_versions);
        let specs = self.specs.entry(kind).or_default();
        let mut objects = self.store.objects(kind);
        objects.sort_by_key(|object| Precedence::of(kind, object, self.store, specs));

        for object in objects {
            let mut warnings = Vec::new();
            let result = parse(object, &mut warnings).and_then(|parsed| match conflict(&parsed, valid_versions) {
                Some(error) => Err(error),
                None => Ok(parsed),
            });
            let parsed = match result {
                Ok(parsed) => {
                    specs.insert(object.name().to_owned(), object.spec.clone());
                    Some(parsed)
                }
                Err(Invalid(text)) => {
                    let last_valid = previous_versions
                        .remove(object.name())
                        .filter(|last_valid| conflict(last_valid, valid_versions).is_none());
                    let effect = if last_valid.is_some() { Effect::Outdated } else { Effect::Rejected };
                    self.problems.insert(Problem::new(kind, object, effect, text));
                    last_valid
                }
            };
            if let Some(parsed) = parsed {
                valid_versions.insert(object.name().to_owned(), parsed);
            }
            self.problems.extend(warnings.into_iter().map(|text| Problem::new(kind, object, Effect::Partial, text)));
        }
        specs.retain(|name, _| valid_versions.contains_key(name));
    }

    /// The overlaps between the pools as they are declared, and the `pools` that are in effect.
    fn overlaps(&self, pools: &[AddressPool]) -> Vec<Overlap> {
        let spec_in_effect = |object: &Object| self.specs.get(&Kind::Pool)?.get(object.name());
        // The pools in effect do not overlap each other.
        let mut waiting = self.store.objects(Kind::Pool);
        waiting.retain(|object| spec_in_effect(object) != Some(&object.spec));
        let declared = waiting.into_iter().filter_map(|object| ParsedPool::parse(object, &mut Vec::new()).ok());
        declared.flat_map(|parsed| parsed.overlaps_with(pools)).collect()
    }
}

/// The conflict check for kinds whose objects cannot invalidate each other.
const fn no_conflict<T>(_: &T, _: &ParsedObjects<T>) -> Option<Invalid> {
    None
}

/// The nodes whose network is available, under each name that vipcast may have there, with their labels.
fn available_nodes(inventory: &Inventory) -> impl Iterator<Item = (&String, Labels)> {
    let available = inventory.by_any_name().filter(|(_, node)| !node.is_network_unavailable);
    available.map(|(name, node)| (name, with_speaker_label(&node.labels)))
}

fn with_speaker_label(labels: &Labels) -> Labels {
    let mut labels = labels.clone();
    labels.insert(SPEAKER_LABEL.to_owned(), "true".to_owned());
    labels
}
