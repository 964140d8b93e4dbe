//! API access for a command that a person runs: one server, selected from kubeconfigs as kubectl does.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::credentials::{self, Source};
use super::kubeconfig::{self, CurrentContext, File, Text};
use super::web::Web;
use crate::base::files;

/// kubectl's options for choosing a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    /// The kubeconfigs to merge. If there is none, `~/.kube/config` is used, or else the daemon's default credentials.
    pub(crate) files: Vec<PathBuf>,
    pub(crate) context: Option<String>,
    /// Replaces the cluster's server.
    pub(crate) server: Option<String>,
}

impl Selection {
    /// A client and its server's URL. Runs a credential plugin, so that it can prompt before any timeout starts. Blocks.
    pub(crate) async fn connect(&self) -> Result<(Web, String), String> {
        let mut context = self.context()?;
        if let Some(server) = &self.server {
            context.cluster.server = Text(server.clone());
        }
        let options = Source::fixed(context).credentials()?.options;
        if let Some(auth) = &options.auth {
            auth.secrets(None).await?;
        }
        let server = options.url.to_string();
        Ok((Web::with(options)?, server))
    }

    fn context(&self) -> Result<CurrentContext, String> {
        let default = [files::home_dir().unwrap_or_default().join(".kube/config")];
        let paths = if self.files.is_empty() { &default[..] } else { &self.files };
        let read = |path| match files::read(path, kubeconfig::MAX_BYTES.into()) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            result => {
                let file = result.map_err(|error| error.to_string()).and_then(|bytes| File::parse(&bytes, path));
                Some(file.map_err(|error| format!("kubeconfig {}: {error}", path.display())))
            }
        };
        let files: Vec<File<'_>> = paths.iter().map(PathBuf::as_path).filter_map(read).collect::<Result<_, _>>()?;
        if files.is_empty() {
            let is_default = self.files.is_empty() && self.context.is_none();
            let source = is_default.then(|| credentials::find(Path::new(credentials::KUBEADM)).ok()).flatten();
            let names: Vec<String> = paths.iter().map(|path| path.display().to_string()).collect();
            let missing = || format!("kubeconfig {} does not exist; set --kubeconfig or KUBECONFIG", names.join(", "));
            return source.map(|source| source.context).ok_or_else(missing);
        }
        let unselected = || "the kubeconfig selects no cluster; set --context".to_owned();
        kubeconfig::select(&files, self.context.as_deref())?.ok_or_else(unselected)
    }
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
        let paths = |wanted| {
            let context = kubeconfig::select(&files, wanted)?.unwrap();
            Ok::<_, String>(format!("{} {}", context.cluster.certificate_authority.0, context.user.token_file.0))
        };
        assert_eq!([None, Some("b")].map(|wanted| paths(wanted).unwrap()), ["/2/ca /1/t", "/2/ca /2/t"]);
        assert_eq!(paths(Some("x")).unwrap_err(), "--context \"x\" is not defined; see `kubectl config get-contexts`");
    }

    #[test]
    fn a_missing_file_is_not_replaced_by_other_credentials() {
        let error = Selection { files: vec!["/no/config".into()], ..Selection::default() }.context().unwrap_err();
        assert_eq!(error, "kubeconfig /no/config does not exist; set --kubeconfig or KUBECONFIG");
    }
}
