//! The settings of the hooks that run when this node gains or loses a VIP.
//!
//! A hook is a command or an HTTP call. Its arguments, URL and body are [`Template`]s, in which placeholders such as
//! `{{vip}}` stand for the details of the event. Any of them may hold credentials, so none is ever displayed.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::path::PathBuf;
use std::time::Duration;

use ipnetwork::IpNetwork;

use super::scalar::{has_only_url_characters, is_host_name, is_port};

pub(crate) const METHODS: [&str; 5] = ["GET", "POST", "PUT", "PATCH", "DELETE"];
const ARRAY_EXAMPLE: &str = r#"["/opt/hook", "an argument"]"#;
/// A hook's command line is not passed to a shell, so these characters would not do what the operator expects.
const SHELL_CHARACTERS: &str = "'\"\\|&;<>$`";

/// A query parameter whose name contains one of these is taken for a credential.
const CREDENTIAL_NAMES: [&str; 6] = ["auth", "key", "pass", "secret", "sig", "token"];

/// Why a command, URL or body is invalid. The message never quotes it, because it may hold credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HookError {
    #[error("is not a JSON array of strings (column {column}); expected a value such as {ARRAY_EXAMPLE}")]
    NotAnArray { column: usize },
    #[error(
        "contains {0:?}, but no shell interprets the command; to pass it literally, write a JSON array such as \
         {ARRAY_EXAMPLE}"
    )]
    ShellSyntax(char),
    #[error("contains a NUL character; remove it")]
    Nul,
    #[error("does not start with the absolute path of a program; expected a value such as /opt/hook")]
    NoProgram,
    #[error("has white space in the program's path; make each argument an item, as in {ARRAY_EXAMPLE}")]
    SpaceInPath,
    #[error("the URL (not shown) has no valid scheme; start it with https:// or http://")]
    UrlScheme,
    #[error("the URL (not shown) contains a space or a special character such as # or {{; percent-encode it")]
    UrlCharacter,
    #[error(
        "the URL (not shown) has an invalid host or port; expected [USER:PASSWORD@]HOST[:PORT] without placeholders, \
         and any other @, or a / or ? in the password, percent-encoded"
    )]
    UrlAuthority,
    #[error("contains an unknown placeholder; expected one of {}", Placeholder::list())]
    UnknownPlaceholder,
}

/// The hooks of this node, and the settings that they share. At least one of `gain` and `loss` is set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hooks {
    pub gain: Option<Hook>,
    pub loss: Option<Hook>,
    /// The VIPs that hooks run for. Empty means all.
    pub addresses: Vec<IpNetwork>,
    /// The timeout of one attempt.
    pub timeout: Duration,
    /// How often a failed attempt is repeated.
    pub retries: u32,
    /// A file with headers for the HTTP calls.
    pub headers_file: Option<PathBuf>,
    /// The CA certificate file for HTTPS calls.
    pub ca: Option<PathBuf>,
}

impl Hooks {
    /// Whether the hooks run for the VIP at `address`.
    pub fn covers(&self, address: IpAddr) -> bool {
        self.addresses.is_empty() || self.addresses.iter().any(|network| network.contains(address))
    }
}

/// What runs on one event. It is displayed without arguments, credentials, path or query, which may be secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hook {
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

/// A command, which is run without a shell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    pub path: PathBuf,
    pub arguments: Vec<Template>,
}

impl Program {
    /// Parses arguments separated by white space, or a JSON array.
    pub fn parse(text: &str) -> Result<Self, HookError> {
        let argv = split_command(text)?;
        if argv.iter().any(|argument| argument.contains('\0')) {
            return Err(HookError::Nul);
        }

        let (path, arguments) = argv.split_first().ok_or(HookError::NoProgram)?;
        // Neither PATH nor the event may choose the program.
        if !path.starts_with('/') || path.contains("{{") {
            return Err(HookError::NoProgram);
        }
        if path.contains(char::is_whitespace) {
            return Err(HookError::SpaceInPath);
        }

        let arguments = arguments.iter().map(|argument| Template::parse(argument)).collect::<Result<_, _>>()?;
        Ok(Self { path: path.into(), arguments })
    }
}

fn split_command(text: &str) -> Result<Vec<String>, HookError> {
    if text.trim_start().starts_with('[') {
        return serde_json::from_str(text).map_err(|error| HookError::NotAnArray { column: error.column() });
    }
    if let Some(character) = text.chars().find(|c| SHELL_CHARACTERS.contains(*c)) {
        return Err(HookError::ShellSyntax(character));
    }
    Ok(text.split_whitespace().map(str::to_owned).collect())
}

/// An HTTP request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpCall {
    pub method: &'static str,
    pub url: Url,
    pub body: Option<Template>,
}

/// The URL of a hook, split so that only `origin` is ever displayed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    /// `SCHEME://HOST[:PORT]`.
    pub origin: String,
    /// `USER:PASSWORD`, percent-encoded.
    pub login: Option<Template>,
    /// The path and the query.
    pub target: Template,
}

impl Url {
    /// Parses an HTTP or HTTPS URL.
    pub fn parse(text: &str) -> Result<Self, HookError> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
        let scheme = scheme.to_ascii_lowercase();
        if scheme != "http" && scheme != "https" {
            return Err(HookError::UrlScheme);
        }

        // Braces are valid only in placeholders, so check the characters with a dummy value in their place.
        let sample_url = Template::parse(rest)?.expand(|_| "0".to_owned());
        if !has_only_url_characters(&sample_url) {
            return Err(HookError::UrlCharacter);
        }

        let authority_end = rest.find(['/', '?']).unwrap_or(rest.len());
        let (authority, target) = rest.split_at(authority_end);
        let (login, address) = authority.rsplit_once('@').unwrap_or(("", authority));
        // With a slash in the password, the user name would be taken for the host and displayed.
        let has_split_login = login.is_empty() && target.contains('@');
        if has_split_login || authority.contains("{{") || !is_host_and_port(address) {
            return Err(HookError::UrlAuthority);
        }

        let login = if login.is_empty() { None } else { Some(Template(login.to_owned())) };
        let target = if target.starts_with('/') { target.to_owned() } else { format!("/{target}") };
        Ok(Self { origin: format!("{scheme}://{address}"), login, target: Template(target) })
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.origin.starts_with("https:")
    }

    /// Whether the URL has a password, or a query parameter that is named like a credential.
    pub fn has_credentials(&self) -> bool {
        let (_path, query) = self.target.0.split_once('?').unwrap_or_default();
        let query = query.to_ascii_lowercase();
        let mut names = query.split('&').filter_map(|pair| pair.split('=').next());
        let has_credential_parameter = names.any(|name| CREDENTIAL_NAMES.iter().any(|part| name.contains(part)));
        self.login.is_some() || has_credential_parameter
    }
}

/// Whether `text` is `HOST[:PORT]`.
fn is_host_and_port(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        // The last colon of a bracketed address is no port separator.
        Some((host, port)) if !text.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    };

    let literal = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let is_host = match literal {
        Some(ip) => ip.parse::<Ipv6Addr>().is_ok(),
        None => is_host_name(host),
    };
    is_host && port.is_none_or(is_port)
}

/// A value that describes the event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placeholder {
    /// `gain` or `loss`.
    Event,
    /// The address, without a prefix length.
    Vip,
    /// This node's name.
    Node,
    /// A number that increases with each owner of the VIP, so that a receiver can reject late calls.
    Term,
    /// The Services that use the VIP.
    Services,
}

impl Placeholder {
    pub const ALL: [Self; 5] = [Self::Event, Self::Vip, Self::Node, Self::Term, Self::Services];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Event => "event",
            Self::Vip => "vip",
            Self::Node => "node",
            Self::Term => "term",
            Self::Services => "services",
        }
    }

    /// All placeholders as they are written, for messages.
    fn list() -> String {
        Self::ALL.map(|placeholder| format!("{{{{{}}}}}", placeholder.name())).join(", ")
    }

    /// The placeholder that `text` starts with, after the opening braces, and the text that follows it.
    fn strip_leading(text: &str) -> Option<(Self, &str)> {
        Self::ALL.into_iter().find_map(|placeholder| {
            let after_name = text.strip_prefix(placeholder.name())?;
            let rest = after_name.strip_prefix("}}")?;
            Some((placeholder, rest))
        })
    }
}

/// Text with placeholders such as `{{vip}}`. It may be secret, so `Debug` hides it.
#[derive(Clone, PartialEq, Eq)]
pub struct Template(String);

impl Template {
    /// Checks that every `{{` starts a known placeholder.
    pub fn parse(text: &str) -> Result<Self, HookError> {
        let mut after_braces = text.split("{{").skip(1);
        if after_braces.all(|rest| Placeholder::strip_leading(rest).is_some()) {
            return Ok(Self(text.to_owned()));
        }
        Err(HookError::UnknownPlaceholder)
    }

    /// Replaces the placeholders. Their values are not expanded again.
    pub fn expand(&self, value: impl Fn(Placeholder) -> String) -> String {
        let mut parts = self.0.split("{{");
        let mut text = parts.next().unwrap_or_default().to_owned();
        for (placeholder, rest) in parts.filter_map(Placeholder::strip_leading) {
            text.push_str(&value(placeholder));
            text.push_str(rest);
        }
        text
    }

    /// Whether the expanded text differs between VIPs by containing the address.
    pub(crate) fn names_vip(&self) -> bool {
        self.0.contains("{{vip}}")
    }

    /// Whether it contains no other placeholder than this one.
    pub(crate) fn has_only(&self, allowed: Placeholder) -> bool {
        let mut placeholders = self.0.split("{{").skip(1).filter_map(Placeholder::strip_leading);
        placeholders.all(|(placeholder, _)| placeholder == allowed)
    }

    /// The text as configured.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Template {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}
