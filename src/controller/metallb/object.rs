//! One Rust type for all watched kinds, so that the binary holds one copy of the watch code.

use std::borrow::Cow;
use std::fmt;

use kube::api::{Api, ObjectMeta};
use kube::core::DynamicResourceScope;
use kube::{Client, Resource};
use serde::Deserialize;
use serde_json::Value;

use vipcast_integrations::kube::partial::metadata;

/// MetalLB's API group.
pub(crate) const GROUP: &str = "metallb.io";

/// The kinds of object that this mode reads or writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    #[default]
    Pool,
    L2Advertisement,
    BgpAdvertisement,
    Peer,
    BfdProfile,
    Community,
    L2Status,
    BgpStatus,
    Secret,
    Namespace,
    /// A CustomResourceDefinition.
    Definition,
}

/// How the API refers to a kind.
struct Names {
    api_version: &'static str,
    kind: &'static str,
    plural: &'static str,
}

impl Kind {
    /// The kinds that users write.
    pub const CONFIGURATION: [Self; 6] =
        [Self::Pool, Self::L2Advertisement, Self::BgpAdvertisement, Self::Peer, Self::BfdProfile, Self::Community];

    const fn names(self) -> Names {
        const V1BETA1: &str = "metallb.io/v1beta1";
        match self {
            Self::Pool => Names { api_version: V1BETA1, kind: "IPAddressPool", plural: "ipaddresspools" },
            Self::L2Advertisement => {
                Names { api_version: V1BETA1, kind: "L2Advertisement", plural: "l2advertisements" }
            }
            Self::BgpAdvertisement => {
                Names { api_version: V1BETA1, kind: "BGPAdvertisement", plural: "bgpadvertisements" }
            }
            Self::Peer => Names { api_version: "metallb.io/v1beta2", kind: "BGPPeer", plural: "bgppeers" },
            Self::BfdProfile => Names { api_version: V1BETA1, kind: "BFDProfile", plural: "bfdprofiles" },
            Self::Community => Names { api_version: V1BETA1, kind: "Community", plural: "communities" },
            Self::L2Status => Names { api_version: V1BETA1, kind: "ServiceL2Status", plural: "servicel2statuses" },
            Self::BgpStatus => Names { api_version: V1BETA1, kind: "ServiceBGPStatus", plural: "servicebgpstatuses" },
            Self::Secret => Names { api_version: "v1", kind: "Secret", plural: "secrets" },
            Self::Namespace => Names { api_version: "v1", kind: "Namespace", plural: "namespaces" },
            Self::Definition => Names {
                api_version: "apiextensions.k8s.io/v1",
                kind: "CustomResourceDefinition",
                plural: "customresourcedefinitions",
            },
        }
    }

    pub(crate) const fn api_version(self) -> &'static str {
        self.names().api_version
    }

    pub const fn name(self) -> &'static str {
        self.names().kind
    }

    pub const fn plural(self) -> &'static str {
        self.names().plural
    }

    /// The name of its CustomResourceDefinition.
    pub fn definition(self) -> String {
        format!("{}.{GROUP}", self.plural())
    }

    /// Its objects in `namespace`, which a cluster-scoped kind disregards.
    pub fn api(self, client: Client, namespace: &str) -> Api<Object> {
        if matches!(self, Self::Namespace | Self::Definition) {
            return Api::all_with(client, &self);
        }
        Api::namespaced_with(client, namespace, &self)
    }
}

/// An object of any [`Kind`]. The spec stays JSON, so that a malformed one cannot fail a whole list.
#[derive(Clone, Default, PartialEq, Deserialize)]
pub struct Object {
    #[serde(deserialize_with = "metadata")]
    pub(crate) metadata: ObjectMeta,
    #[serde(default)]
    pub spec: Value,
    #[serde(default)]
    pub status: Value,
    /// The type of a Secret.
    #[serde(rename = "type")]
    pub(super) secret_type: Option<String>,
    pub(super) data: Option<SecretData>,
}

/// The only key of a Secret that is kept in memory.
#[derive(Clone, PartialEq, Deserialize)]
pub(super) struct SecretData {
    /// In base64.
    pub(super) password: Option<String>,
}

impl Object {
    pub fn name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }
}

/// Omits the content, which may have a password.
impl fmt::Debug for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Resource for Object {
    type DynamicType = Kind;
    type Scope = DynamicResourceScope;

    fn kind(kind: &Kind) -> Cow<'_, str> {
        kind.name().into()
    }

    fn group(kind: &Kind) -> Cow<'_, str> {
        kind.api_version().split_once('/').map_or("", |(group, _)| group).into()
    }

    fn version(kind: &Kind) -> Cow<'_, str> {
        kind.api_version().rsplit('/').next().unwrap_or_default().into()
    }

    fn plural(kind: &Kind) -> Cow<'_, str> {
        kind.plural().into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
