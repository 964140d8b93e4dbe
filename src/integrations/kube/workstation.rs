//! API access for a command that a person runs: one server, selected from kubeconfigs as kubectl does.

use std::io::{self, ErrorKind, IsTerminal as _};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use ipnetwork::IpNetwork;
use tower::BoxError;

use super::credentials::{self, Source};
use super::kubeconfig::{self, Console, CurrentContext, File, KubeconfigError, Text};
use crate::http::url::{BaseUrl, UrlError};
use crate::http::{Client, SetupError};
use vipcast_runtime::files;

/// Why no client could be created.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// None of these comma-separated paths exists.
    #[error("kubeconfig {0} does not exist; set --kubeconfig or KUBECONFIG")]
    Missing(String),
    #[error("kubeconfig {}: {}", .0.display(), .1)]
    Read(PathBuf, io::Error),
    #[error("kubeconfig {}: {}", .0.display(), .1)]
    Parse(PathBuf, KubeconfigError),
    #[error("the kubeconfig selects no cluster; set --context")]
    NoCluster,
    #[error("{0}")]
    Authentication(BoxError),
    #[error(transparent)]
    Kubeconfig(#[from] KubeconfigError),
    #[error(transparent)]
    Setup(#[from] SetupError),
    #[error(transparent)]
    Proxy(#[from] InvalidProxy),
}

/// kubectl's options for choosing a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// The kubeconfigs to merge. If there is none, `~/.kube/config` is used, or else the daemon's default credentials.
    pub files: Vec<PathBuf>,
    /// Replaces the `current-context` of the kubeconfigs.
    pub context: Option<String>,
    /// Replaces the cluster's server.
    pub server: Option<String>,
}

impl Selection {
    /// A client and its server's URL. Runs a credential plugin, so that it can prompt before any timeout starts.
    /// Blocks.
    pub async fn connect(&self) -> Result<(Client, String), ConnectError> {
        let mut context = self.load_context()?;
        context.console = if io::stdin().is_terminal() { Console::Terminal } else { Console::Redirected };
        if let Some(server) = &self.server {
            context.cluster.server = Text(server.clone());
        }

        let mut options = Source::fixed(context).credentials()?.options;
        // As in kubectl, the kubeconfig's `proxy-url` takes precedence over the environment.
        if options.proxy.is_none() {
            #[expect(clippy::disallowed_methods, reason = "kubectl's proxy variables are not vipcast options")]
            let variable = |name: &str| std::env::var(name).ok();
            options.proxy = select_proxy(&options.url, variable)?;
        }
        if let Some(auth) = &options.auth {
            auth.secrets(None).await.map_err(ConnectError::Authentication)?;
        }
        let server = options.url.to_string();
        Ok((Client::new(options)?, server))
    }

    /// Reads the kubeconfigs, and returns the selected cluster and user. Blocks.
    fn load_context(&self) -> Result<CurrentContext, ConnectError> {
        let default_paths = [files::home_dir().unwrap_or_default().join(".kube/config")];
        let paths = if self.files.is_empty() { &default_paths[..] } else { &self.files };
        let files = read_existing(paths)?;
        if !files.is_empty() {
            return kubeconfig::select(&files, self.context.as_deref())?.ok_or(ConnectError::NoCluster);
        }

        // Other credentials may belong to another cluster, so they never replace what the user has selected.
        let is_default = self.files.is_empty() && self.context.is_none();
        if is_default && let Ok(source) = credentials::find(Path::new(credentials::KUBEADM_KUBECONFIG)) {
            return Ok(source.context);
        }
        let names: Vec<String> = paths.iter().map(|path| path.display().to_string()).collect();
        Err(ConnectError::Missing(names.join(", ")))
    }
}

/// Parses the kubeconfigs. Like kubectl, skips those that do not exist.
fn read_existing(paths: &[PathBuf]) -> Result<Vec<File<'_>>, ConnectError> {
    let mut parsed = Vec::new();
    for path in paths {
        let content = match files::read_to_string(path, kubeconfig::MAX_BYTES.into()) {
            Ok(content) => content,
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                return Err(ConnectError::Parse(path.clone(), KubeconfigError::Encoding));
            }
            Err(error) => return Err(ConnectError::Read(path.clone(), error)),
        };
        parsed.push(File::parse(&content, path).map_err(|error| ConnectError::Parse(path.clone(), error))?);
    }
    Ok(parsed)
}

/// A proxy variable is not a URL.
#[derive(Debug, thiserror::Error)]
#[error("{name} {reason}")]
pub struct InvalidProxy {
    name: &'static str,
    reason: UrlError,
}

/// The proxy for `server`, if any. `variable` looks up an environment variable.
fn select_proxy(server: &BaseUrl, variable: impl Fn(&str) -> Option<String>) -> Result<Option<BaseUrl>, InvalidProxy> {
    let name = if server.scheme() == "http" { "HTTP_PROXY" } else { "HTTPS_PROXY" };
    let Some(proxy) = lookup(&variable, name) else { return Ok(None) };

    let host = server.host().to_lowercase();
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback());
    let exceptions = lookup(&variable, "NO_PROXY").unwrap_or_default().to_lowercase();
    if is_loopback || exceptions.split(',').any(|entry| excludes(entry.trim(), &host, server.port())) {
        return Ok(None);
    }
    BaseUrl::proxy(&proxy).map(Some).map_err(|reason| InvalidProxy { name, reason })
}

/// The first non-empty value of the variable, in upper or lower case.
fn lookup(variable: impl Fn(&str) -> Option<String>, name: &str) -> Option<String> {
    let values = [variable(name), variable(&name.to_lowercase())];
    values.into_iter().flatten().find(|value| !value.is_empty())
}

/// Whether one entry of `NO_PROXY` matches the server.
fn excludes(entry: &str, host: &str, port: u16) -> bool {
    if entry == "*" {
        return true;
    }
    // An IPv6 address contains colons, so a port is split off only if the entry is not an address or a network.
    let pattern = match entry.rsplit_once(':') {
        Some((pattern, only_port)) if entry.parse::<IpNetwork>().is_err() => {
            if only_port.parse() != Ok(port) {
                return false;
            }
            pattern.trim_matches(['[', ']'])
        }
        Some(_) | None => entry,
    };

    if let Ok(address) = host.parse::<IpAddr>() {
        return pattern.parse::<IpNetwork>().is_ok_and(|network| network.contains(address));
    }
    // `example.com` matches itself and its subdomains. `.example.com` and `*.example.com` match only the subdomains.
    let domain = pattern.trim_start_matches('*');
    if domain.starts_with('.') {
        return host.ends_with(domain);
    }
    !domain.is_empty() && (host == domain || host.ends_with(&format!(".{domain}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kube::client::tests::{Dir, Server, kubeconfig};

    #[test]
    fn files_are_merged_and_paths_resolved_against_the_file_that_has_them() {
        let first = "current-context: a\ncontexts:\n- {name: a, context: {cluster: c, user: u}}\n\
                     - {name: b, context: {cluster: c, user: v}}\nusers: [{name: u, user: {tokenFile: t}}]";
        let second = "current-context: b\nclusters: [{name: c, cluster: {server: s, certificate-authority: ca}}]\n\
                      users: [{name: u, user: {token: ignored}}, {name: v, user: {tokenFile: t}}]";
        let files = [(first, "/1/config"), (second, "/2/config")];
        let files = files.map(|(text, path)| File::parse(text, Path::new(path)).unwrap());
        let paths = |context_name| {
            let context = kubeconfig::select(&files, context_name).unwrap().unwrap();
            format!("{} {}", context.cluster.certificate_authority.0, context.user.token_file.0)
        };
        assert_eq!([None, Some("b")].map(paths), ["/2/ca /1/t", "/2/ca /2/t"]);
        let error = kubeconfig::select(&files, Some("x")).unwrap_err();
        assert_eq!(error.to_string(), "--context \"x\" is not defined; see `kubectl config get-contexts`");
    }

    #[test]
    fn a_missing_file_is_not_replaced_by_other_credentials() {
        let error = Selection { files: vec!["/no/config".into()], ..Selection::default() }.load_context().unwrap_err();
        assert_eq!(error.to_string(), "kubeconfig /no/config does not exist; set --kubeconfig or KUBECONFIG");
    }

    fn proxy(server: &str, variables: &[(&str, &str)]) -> Result<Option<String>, InvalidProxy> {
        let variable =
            |wanted: &str| variables.iter().find(|(name, _)| *name == wanted).map(|(_, value)| (*value).to_owned());
        let proxy = select_proxy(&BaseUrl::server(server, "https").unwrap(), variable)?;
        Ok(proxy.map(|url| url.to_string()))
    }

    #[test]
    fn the_scheme_selects_the_variable_and_upper_case_takes_precedence() {
        let variables =
            [("HTTPS_PROXY", "a:1"), ("https_proxy", "b:2"), ("HTTP_PROXY", ""), ("http_proxy", "socks5://c")];
        assert_eq!(proxy("https://api.test", &variables).unwrap().unwrap(), "http://a:1");
        assert_eq!(proxy("http://api.test", &variables).unwrap().unwrap(), "socks5://c:1080");
        assert_eq!(proxy("https://api.test", &variables[2..]).unwrap(), None);
    }

    #[test]
    fn an_invalid_proxy_is_an_error_that_hides_its_password() {
        let error = proxy("https://api.test", &[("https_proxy", "ftp://user:secret@proxy")]).unwrap_err();
        assert_eq!(
            error.to_string(),
            "HTTPS_PROXY \"***@proxy\" is not a valid URL; expected http://, https:// or socks5://"
        );
    }

    #[test]
    fn loopback_and_no_proxy_bypass_the_proxy() {
        let is_direct =
            |server, exceptions| proxy(server, &[("HTTPS_PROXY", "p:1"), ("no_proxy", exceptions)]).unwrap().is_none();
        let direct = [
            ("localhost:6443", ""),
            ("127.0.0.2", ""),
            ("[::1]:6443", ""),
            ("api.test", "*"),
            ("API.test", "other, api.TEST"),
            ("api.test", "test"),
            ("api.test", ".test"),
            ("api.test", "*.test"),
            ("api.test:6443", "api.test:6443"),
            ("192.0.2.1", "192.0.2.0/24"),
            ("192.0.2.1:6443", "192.0.2.1:6443"),
            ("[2001:db8::1]", "2001:db8::1"),
            ("[2001:db8::1]", "[2001:db8::1]:443"),
        ];
        for (server, exceptions) in direct {
            assert!(is_direct(server, exceptions), "{server} {exceptions}");
        }
        let proxied = [
            ("api.test", ""),
            ("api.test", ".api.test"),
            ("api.test", "pi.test"),
            ("api.test:6443", "api.test:443"),
            ("192.0.2.1", "2.1,198.51.100.0/24"),
        ];
        for (server, exceptions) in proxied {
            assert!(!is_direct(server, exceptions), "{server} {exceptions}");
        }
    }

    #[tokio::test]
    async fn a_command_connects_to_the_server_that_it_names_with_the_kubeconfigs_token() {
        let dir = Dir::new("workstation");
        let [configured, named] = [Server::start(|_, _| "200 OK").await, Server::start(|_, _| "200 OK").await];
        // A proxy in the kubeconfig makes the test independent of the environment. It also acts as the server.
        let cluster = format!("{}, proxy-url: '{}'", configured.url, named.url);
        let selection = |user| Selection {
            files: vec![dir.0.join("absent"), kubeconfig(&dir, &cluster, user)],
            context: None,
            server: Some(named.url.clone()),
        };
        let (client, url) = selection("token: T").connect().await.unwrap();
        client.send(http::Request::new(Vec::new()), 100).await.unwrap();
        assert_eq!((&url, named.headers("authorization")), (&named.url, vec!["Bearer T".to_owned()]));

        let result = selection("tokenFile: absent").connect().await;
        assert!(matches!(result, Err(ConnectError::Authentication(_))));
    }
}
