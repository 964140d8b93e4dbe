//! API access for a command that a person runs: one server, selected from kubeconfigs as kubectl does.

mod proxy;

use std::io::{self, ErrorKind, IsTerminal as _};
use std::path::{Path, PathBuf};

use tower::BoxError;

use super::credentials::{self, Source};
use super::kubeconfig::{self, Console, CurrentContext, File, KubeconfigError, Text};
use crate::base::files;
use crate::integrations::http::{Client, SetupError};

/// Why no client could be created.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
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
    Proxy(#[from] proxy::InvalidProxy),
}

/// kubectl's options for choosing a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    /// The kubeconfigs to merge. If there is none, `~/.kube/config` is used, or else the daemon's default credentials.
    pub(crate) files: Vec<PathBuf>,
    /// Replaces the `current-context` of the kubeconfigs.
    pub(crate) context: Option<String>,
    /// Replaces the cluster's server.
    pub(crate) server: Option<String>,
}

impl Selection {
    /// A client and its server's URL. Runs a credential plugin, so that it can prompt before any timeout starts.
    /// Blocks.
    pub(crate) async fn connect(&self) -> Result<(Client, String), ConnectError> {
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
            options.proxy = proxy::select(&options.url, variable)?;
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
        let content = match files::read(path, kubeconfig::MAX_BYTES.into()) {
            Ok(content) => content,
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) => return Err(ConnectError::Read(path.clone(), error)),
        };
        parsed.push(File::parse(&content, path).map_err(|error| ConnectError::Parse(path.clone(), error))?);
    }
    Ok(parsed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_merged_and_paths_resolved_against_the_file_that_has_them() {
        let first = "current-context: a\ncontexts:\n- {name: a, context: {cluster: c, user: u}}\n\
                     - {name: b, context: {cluster: c, user: v}}\nusers: [{name: u, user: {tokenFile: t}}]";
        let second = "current-context: b\nclusters: [{name: c, cluster: {server: s, certificate-authority: ca}}]\n\
                      users: [{name: u, user: {token: ignored}}, {name: v, user: {tokenFile: t}}]";
        let files = [(first, "/1/config"), (second, "/2/config")];
        let files = files.map(|(text, path)| File::parse(text.as_bytes(), Path::new(path)).unwrap());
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
}
