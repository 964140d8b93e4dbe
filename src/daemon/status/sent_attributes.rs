//! The path attributes that each BGP peer was sent, for the status document. Pure.

use serde::{Deserialize, Serialize};

use vipcast_wire::bgp::Origin;

/// The routes that one peer was sent with equal attributes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SentAttributes {
    /// As in the list of peers.
    pub(crate) peer: String,
    pub(crate) routes: Vec<String>,
    pub(crate) origin: Origin,
    /// Empty for iBGP.
    pub(crate) as_path: Vec<u32>,
    pub(crate) next_hop: String,
    pub(crate) med: Option<u32>,
    /// `null` for eBGP.
    pub(crate) local_pref: Option<u32>,
    pub(crate) communities: Vec<String>,
}

impl SentAttributes {
    /// Names the routes and their attributes in one sentence.
    pub(super) fn describe(&self) -> String {
        let routes = match self.routes.as_slice() {
            [route] => route.clone(),
            routes => format!("{} routes", routes.len()),
        };
        let as_path = describe_as_path(&self.as_path);

        let mut attributes = vec![format!("ORIGIN {}", self.origin), format!("AS path {as_path}")];
        attributes.extend(self.med.map(|med| format!("MED {med}")));
        attributes.extend(self.local_pref.map(|local_pref| format!("LOCAL_PREF {local_pref}")));
        attributes.push(format!("next hop {}", self.next_hop));
        if !self.communities.is_empty() {
            attributes.push(format!("communities {}", self.communities.join(" ")));
        }
        format!("{routes} sent with {}", attributes.join(", "))
    }
}

pub(crate) fn describe_as_path(as_path: &[u32]) -> String {
    match as_path {
        [] => "empty".to_owned(),
        [asn] => asn.to_string(),
        // The path repeats the local AS.
        [asn, ..] => format!("{asn} x {}", as_path.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_attributes_that_were_sent_are_described() {
        let external = SentAttributes {
            peer: "10.77.0.1:179".to_owned(),
            routes: vec!["10.88.0.40/32".to_owned()],
            origin: Origin::Incomplete,
            as_path: vec![65000; 13],
            next_hop: "10.77.0.11".to_owned(),
            med: Some(7),
            local_pref: None,
            communities: Vec::new(),
        };
        assert_eq!(
            external.describe(),
            "10.88.0.40/32 sent with ORIGIN incomplete, AS path 65000 x 13, MED 7, next hop 10.77.0.11"
        );

        let internal = SentAttributes {
            routes: vec!["10.88.0.40/32".to_owned(), "10.88.0.41/32".to_owned()],
            origin: Origin::Igp,
            as_path: Vec::new(),
            med: None,
            local_pref: Some(100),
            communities: vec!["65000:1".to_owned(), "no-export".to_owned()],
            ..external
        };
        assert_eq!(
            internal.describe(),
            "2 routes sent with ORIGIN igp, AS path empty, LOCAL_PREF 100, next hop 10.77.0.11, communities 65000:1 \
             no-export"
        );
    }
}
