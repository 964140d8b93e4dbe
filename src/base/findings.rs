//! What is wrong, and what to do about it.
//!
//! Each check publishes its current findings to one list through a `Publisher`. The log, Events, the status and the
//! metrics only render that list.

use std::borrow::Cow;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::keyed::Set;

/// All current findings, the most severe first.
pub type Findings = Set<Finding>;

/// One thing that is wrong. The texts are not escaped, and hold no secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Finding {
    pub severity: Severity,
    pub object: Object,
    pub code: Code,
    /// What is wrong with the object, which it need not name again.
    pub cause: String,
    /// What the operator can do, in the imperative.
    pub remedy: String,
    /// A shell command that applies the remedy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// The code of a finding of the same node that explains this one, if that finding exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caused_by: Option<Code>,
    /// Only the node itself knows it.
    #[serde(skip)]
    pub auth_failure: Option<AuthFailure>,
}

/// Which credentials an error shows to be wrong. It is set where the error arises, and travels beside the text. The
/// process exits if they come from a file that has been replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AuthFailure {
    /// No trusted CA has signed the server's certificate.
    UnknownCa,
    /// A server has sent a TLS alert about the client's certificate.
    CertificateAlert,
    /// A server has sent any other TLS alert, which may concern that certificate too.
    OtherAlert,
    /// An API server has answered with 401 or 403.
    ApiAccount,
    /// A server has denied a health check, also with the kubeconfig's credentials.
    HealthCheck,
    /// etcd has denied access to the user of the client certificate.
    EtcdUser,
    /// A BGP peer has ignored both signed and unsigned SYNs.
    BgpPassword,
    /// Equinix Metal's API has answered with 401.
    MetalToken,
    /// A hook's server has answered with 401 or 403.
    HookHeaders,
}

/// How much a finding matters. The more severe value sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something does not work.
    Error,
    /// It works, but with a limitation, or not as intended.
    Warning,
    /// Nothing is wrong, but another setting may serve better. It is no part of the metrics, Events or the headline.
    Advice,
}

/// What a finding is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Object {
    pub kind: Kind,
    pub name: String,
}

/// The kinds of objects, in the order of the list: causes come before their effects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Setting,
    Interface,
    Peer,
    Pool,
    /// Any other API object. The name is `KIND NAMESPACE/NAME`.
    Resource,
    Address,
    Node,
    Lease,
    /// The name is `NAMESPACE/NAME`.
    Service,
    /// Anything else, including the kinds of later releases. The name describes it in full.
    #[serde(other)]
    Other,
}

/// The stable name of a type of finding, in snake case. Each check declares its codes as constants.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Code(Cow<'static, str>);

impl Finding {
    pub fn new(
        severity: Severity,
        code: Code,
        object: Object,
        cause: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self {
            severity,
            object,
            code,
            cause: cause.into(),
            remedy: remedy.into(),
            command: None,
            caused_by: None,
            auth_failure: None,
        }
    }

    pub fn error(code: Code, object: Object, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(Severity::Error, code, object, cause, remedy)
    }

    pub fn warning(code: Code, object: Object, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(Severity::Warning, code, object, cause, remedy)
    }

    pub fn with_command(self, command: impl Into<String>) -> Self {
        Self { command: Some(command.into()), ..self }
    }

    pub fn caused_by(self, code: Option<Code>) -> Self {
        Self { caused_by: code, ..self }
    }

    pub fn is_advice(&self) -> bool {
        self.severity == Severity::Advice
    }

    /// The cause and the remedy, for a place that already names the object.
    pub fn message(&self) -> String {
        format!("{}; {}", self.cause, self.remedy)
    }
}

impl Severity {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Advice => "advice",
        }
    }
}

impl Kind {
    /// The object of this kind that has `name`.
    pub fn named(self, name: impl fmt::Display) -> Object {
        Object { kind: self, name: name.to_string() }
    }
}

impl Code {
    pub const fn new(name: &'static str) -> Self {
        Self(Cow::Borrowed(name))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = match self.kind {
            Kind::Interface => "interface ",
            Kind::Peer => "peer ",
            Kind::Pool => "pool ",
            Kind::Address => "address ",
            Kind::Node => "node ",
            Kind::Lease => "lease ",
            Kind::Service => "Service ",
            Kind::Setting | Kind::Resource | Kind::Other => "",
        };
        write!(f, "{prefix}{}", self.name)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.object, self.message())
    }
}

/// Lists the first few items, and counts the rest.
pub fn summarize(items: impl IntoIterator<Item = impl fmt::Display>) -> String {
    const MAX_SHOWN: usize = 3;
    let mut items = items.into_iter();
    let shown: Vec<String> = items.by_ref().take(MAX_SHOWN).map(|item| item.to_string()).collect();
    match items.count() {
        0 => shown.join(", "),
        hidden => format!("{} and {hidden} more", shown.join(", ")),
    }
}
