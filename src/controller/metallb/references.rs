//! Finds the names in lists that refer to no object. Such an entry selects nothing, and the others apply. Performs no I/O.

use std::collections::BTreeSet;

use serde_json::Value;

use super::object::{Kind, Object};
use super::store::Store;
use super::translate::{Effect, Problem};
use crate::findings::{nearest, similar};
use vipcast_base::message::Message;
use vipcast_settings::shortened;

/// The most names that are reported for one list.
const MAX_REPORTED: usize = 10;

/// A field of the objects of kind `owner` that lists objects of kind `target`.
struct Reference {
    owner: Kind,
    /// Its path below `spec`.
    field: &'static str,
    target: Kind,
}

const NAMESPACES: Reference =
    Reference { owner: Kind::Pool, field: "serviceAllocation.namespaces", target: Kind::Namespace };

const REFERENCES: [Reference; 4] = [
    Reference { owner: Kind::BgpAdvertisement, field: "peers", target: Kind::Peer },
    Reference { owner: Kind::BgpAdvertisement, field: "ipAddressPools", target: Kind::Pool },
    Reference { owner: Kind::L2Advertisement, field: "ipAddressPools", target: Kind::Pool },
    NAMESPACES,
];

impl Reference {
    fn names<'a>(&self, object: &'a Object) -> BTreeSet<&'a str> {
        let list = self.field.split('.').try_fold(&object.spec, |value, key| value.get(key));
        list.and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str).collect()
    }

    /// `others` are the existing names that the list lacks.
    fn warning(&self, name: &str, others: &[&str]) -> Message {
        let cause = format!("{} lists {}, but no {} has that name", self.field, shortened(name), self.target.name());
        let mut remedy = "create it, or correct the name".to_owned();
        if let Some(intended) = similar(name, others.iter().copied()) {
            remedy = format!("did you mean {intended}?");
        } else if let Some((_, closest)) = nearest(name, others.iter().copied()) {
            remedy = format!("{remedy}; the nearest is {closest}");
        }
        if self.target == Kind::Pool {
            remedy = format!("{remedy} (keep a deleted pool listed while Services have its addresses)");
        }
        Message::new(cause, remedy)
    }
}

/// A problem for each listed name that no object has. An invalid object has a problem of its own, and a deleted pool
/// for which `was_pool` holds may still have Services.
pub(super) fn unknown_names(store: &Store, was_pool: impl Fn(&str) -> bool) -> Vec<Problem> {
    let mut problems = Vec::new();
    for reference in &REFERENCES {
        let Reference { owner, target, .. } = *reference;
        let is_known = |name: &str| store.get(target, name).is_some() || (target == Kind::Pool && was_pool(name));
        for object in store.objects(owner) {
            let listed = reference.names(object);
            for name in listed.iter().filter(|name| !is_known(name)).take(MAX_REPORTED) {
                let mut others: Vec<&str> = store.objects(target).into_iter().map(Object::name).collect();
                // Every cluster has Namespaces, so this account may not list them.
                if target == Kind::Namespace && others.is_empty() {
                    break;
                }
                others.retain(|other| !listed.contains(other));
                problems.push(Problem::new(owner, object, Effect::UnknownName, reference.warning(name, &others)));
            }
        }
    }
    problems
}

/// Whether an IPAddressPool lists the Namespace with this name.
pub(super) fn lists_namespace(store: &Store, name: &str) -> bool {
    store.objects(NAMESPACES.owner).into_iter().any(|pool| NAMESPACES.names(pool).contains(name))
}

/// The remedy for a name that makes its object invalid: the `known` one that it is a typo of, or else `otherwise`.
pub(super) fn remedy<'a>(name: &str, known: impl Iterator<Item = &'a str>, otherwise: &str) -> String {
    similar(name, known).map_or_else(|| otherwise.to_owned(), |intended| format!("did you mean {intended}?"))
}
