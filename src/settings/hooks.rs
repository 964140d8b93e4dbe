//! The settings of the hooks that run when this node gains or loses a VIP.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use ipnetwork::IpNetwork;

use super::scalar::{decimal, is_host_name};

/// At least one of `gain` and `loss` is set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hooks {
    pub(crate) gain: Option<Hook>,
    pub(crate) loss: Option<Hook>,
    /// The VIPs that hooks run for. Empty means all.
    pub(crate) addresses: Vec<IpNetwork>,
    /// The timeout of one attempt.
    pub(crate) timeout: Duration,
    pub(crate) retries: u32,
    pub(crate) headers_file: Option<PathBuf>,
    pub(crate) ca: Option<PathBuf>,
}

impl Hooks {
    pub(crate) fn covers(&self, address: IpAddr) -> bool {
        self.addresses.is_empty() || self.addresses.iter().any(|network| network.contains(address))
    }
}

/// What runs on one event. It is displayed without arguments, credentials, path or query, which may be secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Hook {
    Command(Program),
    Http(HttpCall),
}

impl fmt::Display for Hook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Command(program) => write!(f, "{}", program.path.display()),
            Self::Http(call) => write!(f, "{} {}", call.method, call.url.origin),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Program {
    pub(crate) path: PathBuf,
    pub(crate) arguments: Vec<Template>,
}

impl Program {
    /// Parses words separated by white space, or a JSON array. The error never quotes the text.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        const EXAMPLE: &str = r#"["/opt/hook", "an argument"]"#;
        let words: Vec<String> = if text.trim_start().starts_with('[') {
            serde_json::from_str(text).map_err(|error| {
                format!(
                    "is not a JSON array of strings (column {}); expected a value such as {EXAMPLE}",
                    error.column()
                )
            })?
        } else if let Some(special) = text.chars().find(|c| "'\"\\|&;<>$`".contains(*c)) {
            return Err(format!(
                "contains {special:?}, but no shell interprets the command; to pass it literally, write a JSON array \
                 such as {EXAMPLE}"
            ));
        } else {
            text.split_whitespace().map(str::to_owned).collect()
        };
        if words.iter().any(|word| word.contains('\0')) {
            return Err("contains a NUL character; remove it".to_owned());
        }
        let is_path = |word: &String| word.starts_with('/') && !word.contains("{{");
        let Some((path, arguments)) = words.split_first().filter(|(first, _)| is_path(first)) else {
            return Err(
                "does not start with the absolute path of a program; expected a value such as /opt/hook".to_owned()
            );
        };
        if path.contains(char::is_whitespace) {
            return Err(format!("has white space in the program's path; make each argument an item, as in {EXAMPLE}"));
        }
        let arguments = arguments.iter().map(|word| Template::parse(word)).collect::<Result<_, _>>()?;
        Ok(Self { path: path.into(), arguments })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HttpCall {
    pub(crate) method: &'static str,
    pub(crate) url: Url,
    pub(crate) body: Option<Template>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Url {
    /// `SCHEME://HOST[:PORT]`.
    pub(crate) origin: String,
    /// `USER:PASSWORD`, percent-encoded.
    pub(crate) login: Option<Template>,
    /// The path and the query.
    pub(crate) target: Template,
}

impl Url {
    /// Parses an HTTP or HTTPS URL. The error never quotes the text.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let invalid = |why: &str| format!("the URL (not shown) {why}");
        let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
        let scheme = scheme.to_ascii_lowercase();
        if scheme != "http" && scheme != "https" {
            return Err(invalid("has no valid scheme; start it with https:// or http://"));
        }
        let plain = Template::parse(rest)?.expand(|_| "0".to_owned());
        if !plain.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"#<>\\^`{|}".contains(&byte)) {
            return Err(invalid("contains a space or a special character such as # or {; percent-encode it"));
        }
        let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (login, address) = authority.rsplit_once('@').unwrap_or(("", authority));
        // With a slash in the password, the user name would be taken for the host and displayed.
        if authority.contains("{{") || !is_address(address) || (login.is_empty() && target.contains('@')) {
            return Err(invalid(
                "has an invalid host or port; expected [USER:PASSWORD@]HOST[:PORT] without placeholders, and any \
                 other @, or a / or ? in the password, percent-encoded",
            ));
        }
        Ok(Self {
            origin: format!("{scheme}://{address}"),
            login: (!login.is_empty()).then(|| Template(login.to_owned())),
            target: Template(if target.starts_with('/') { target.to_owned() } else { format!("/{target}") }),
        })
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.origin.starts_with("https:")
    }

    /// Whether the URL has a password, or a query parameter that is named like a credential.
    pub(crate) fn has_credentials(&self) -> bool {
        let query = self.target.0.split_once('?').unwrap_or_default().1.to_ascii_lowercase();
        let mut names = query.split('&').filter_map(|pair| pair.split('=').next());
        let is_credential =
            |name: &str| ["auth", "key", "pass", "secret", "sig", "token"].iter().any(|it| name.contains(it));
        self.login.is_some() || names.any(is_credential)
    }
}

/// Whether `text` is `HOST[:PORT]`.
fn is_address(text: &str) -> bool {
    let (host, port) = text.rsplit_once(':').filter(|_| !text.ends_with(']')).unwrap_or((text, "1"));
    let literal = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let is_host = literal.map_or_else(|| is_host_name(host), |ip| ip.parse::<std::net::Ipv6Addr>().is_ok());
    is_host && decimal(port).is_some_and(|port| (1..=65_535).contains(&port))
}

/// A value that describes the event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Placeholder {
    Event,
    Vip,
    Node,
    Term,
    Services,
}

impl Placeholder {
    pub(crate) const ALL: [Self; 5] = [Self::Event, Self::Vip, Self::Node, Self::Term, Self::Services];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Event => "event",
            Self::Vip => "vip",
            Self::Node => "node",
            Self::Term => "term",
            Self::Services => "services",
        }
    }

    /// The placeholder that `text` starts with, after the opening braces, and the text that follows it.
    fn strip(text: &str) -> Option<(Self, &str)> {
        Self::ALL.into_iter().find_map(|one| Some((one, text.strip_prefix(one.name())?.strip_prefix("}}")?)))
    }
}

/// Text with placeholders such as `{{vip}}`. It may be secret, so `Debug` hides it.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Template(String);

impl Template {
    /// The error never quotes the text.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.split("{{").skip(1).all(|rest| Placeholder::strip(rest).is_some()) {
            return Ok(Self(text.to_owned()));
        }
        let known = Placeholder::ALL.map(|one| format!("{{{{{}}}}}", one.name())).join(", ");
        Err(format!("contains an unknown placeholder; expected one of {known}"))
    }

    /// Replaces the placeholders. Their values are not expanded again.
    pub(crate) fn expand(&self, value: impl Fn(Placeholder) -> String) -> String {
        let mut parts = self.0.split("{{");
        let first = parts.next().unwrap_or_default().to_owned();
        parts.filter_map(Placeholder::strip).fold(first, |text, (one, rest)| text + &value(one) + rest)
    }

    pub(crate) fn names_vip(&self) -> bool {
        self.0.contains("{{vip}}")
    }

    /// The text as configured.
    pub(crate) fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Template {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}
