//! Translates Community objects, which give names to BGP communities, and resolves those names. Performs no I/O.

use std::collections::BTreeMap;

use super::object::Object;
use super::schema::{self, Invalid, invalid};
use super::specs::{AliasSpec, CommunitySpec};
use crate::base::message::Message;
use crate::settings::shortened;
use crate::wire::bgp::{Communities, Community};

/// Communities by name.
pub(super) type Aliases = BTreeMap<String, Community>;

/// The communities of a BGPAdvertisement. Each entry is a name or a value.
pub(super) fn resolve(texts: &[String], aliases: &Aliases) -> Result<Communities, Invalid> {
    let mut communities = Vec::new();
    for text in texts {
        let Some(community) = aliases.get(text).copied().or_else(|| parse_community(text)) else {
            let expected = "expected a value such as 65000:1 or large:65000:1:2, or a name from a Community object";
            return Err(Invalid::new(format!("communities has the invalid entry {}", shortened(text)), expected));
        };
        communities.push(community);
    }
    let communities: Communities = communities.into_iter().collect();
    if communities.encoded_len() > Communities::MAX_LEN {
        return Err(Invalid::new(
            format!("communities exceeds {} bytes in an UPDATE", Communities::MAX_LEN),
            "remove some",
        ));
    }
    Ok(communities)
}

/// Parses `a:b` or `large:a:b:c`.
fn parse_community(text: &str) -> Option<Community> {
    let (value, is_large) = match text.strip_prefix("large:") {
        Some(value) => (value, true),
        None => (text, false),
    };
    // `Community` also parses well-known names such as `no-export`. Here only a Community object defines a name.
    let is_numeric = text.contains(':');
    match value.parse().ok()? {
        community @ Community::Large { .. } if is_large => Some(community),
        community @ Community::Standard(_) if !is_large && is_numeric => Some(community),
        Community::Standard(_) | Community::Extended(_) | Community::Large { .. } => None,
    }
}

/// Parses a Community object.
pub(super) fn parse_aliases(object: &Object, warnings: &mut Vec<Message>) -> Result<Aliases, Invalid> {
    let spec: CommunitySpec = schema::read(&object.spec, warnings)?;
    let mut aliases = Aliases::new();
    for AliasSpec { name, value } in spec.aliases {
        let Some(community) = parse_community(&value) else {
            return Err(Invalid::new(
                format!("{} is not a community", shortened(&value)),
                "expected 65000:1 or large:65000:1:2",
            ));
        };
        if aliases.contains_key(&name) {
            return Err(invalid!("the name {} is defined twice", shortened(&name)));
        }
        aliases.insert(name, community);
    }
    Ok(aliases)
}

/// Describes a name that one of the `others` defines as well.
pub(super) fn duplicate_alias_error(aliases: &Aliases, others: &BTreeMap<String, Aliases>) -> Option<Invalid> {
    others.iter().find_map(|(object, other)| {
        let name = aliases.keys().find(|name| other.contains_key(*name))?;
        Some(invalid!("the name {} is already defined by Community {object}", shortened(name)))
    })
}
