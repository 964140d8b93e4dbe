//! Translates Community objects, which give names to BGP communities, and resolves those names. Performs no I/O.

use std::collections::BTreeMap;

use super::object::Object;
use super::references;
use super::schema::{self, Invalid, invalid};
use super::specs::{AliasSpec, CommunitySpec};
use vipcast_base::message::Message;
use vipcast_settings::{check_community_limit, shortened};
use vipcast_wire::bgp::{Communities, Community};

/// Communities by name.
pub(super) type Aliases = BTreeMap<String, Community>;

/// The communities of a BGPAdvertisement. Each entry is a name or a value.
pub(super) fn resolve(texts: &[String], aliases: &Aliases) -> Result<Communities, Invalid> {
    let mut communities = Vec::new();
    for text in texts {
        let Some(community) = aliases.get(text).copied().or_else(|| parse_community(text)) else {
            let expected = "expected a value such as 65000:1 or large:65000:1:2, or a name from a Community object";
            let remedy = references::remedy(text, aliases.keys().map(String::as_str), expected);
            return Err(Invalid::new(format!("communities has the invalid entry {}", shortened(text)), remedy));
        };
        communities.push(community);
    }
    let communities: Communities = communities.into_iter().collect();
    check_community_limit(&communities).map_err(|error| Invalid(error.prefixed("communities ")))?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_communities_are_reported_with_the_limit() {
        let resolved = |count| resolve(&Vec::from_iter((0..count).map(|n: u16| format!("1:{n}"))), &Aliases::new());
        assert_eq!(resolved(767).unwrap().iter().count(), 767);
        let expected =
            "communities has 768 entries, which take 3076 bytes; the limit is 3072 bytes, or 767 standard communities";
        assert_eq!(resolved(768).unwrap_err().to_string(), expected);
    }
}
