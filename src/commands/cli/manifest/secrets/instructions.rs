//! The notes that show the operator how to create the secret files of a manifest.

use super::{OBJECT_NAME, SECRET_DIRECTORY, Secrets};
use crate::commands::cli::manifest::ManifestKind;
use crate::commands::cli::manifest::options::Options;

/// The temporary directory from which the operator creates the Secret.
const STAGING_DIRECTORY: &str = "vipcast-secrets";

impl Secrets {
    /// Instructions for creating the files or the Secret. They contain no secrets.
    pub fn notes(&self, options: &Options<'_>) -> Vec<String> {
        if self.files.is_empty() && self.operator_files.is_empty() {
            return Vec::new();
        }
        // A static pod has no Secret, and so no operator files.
        if options.request.what == ManifestKind::Pod {
            let head =
                "note: secrets are not in the manifest; write each to its file on every node before the pod starts:";
            let commands = self.install_commands("sudo install", SECRET_DIRECTORY);
            return vec![format!("{head}\n{commands}")];
        }

        let create = format!("kubectl -n {} create secret generic {OBJECT_NAME}", options.namespace());
        let operator_files: String = self.operator_files.values().map(|path| format!(" --from-file={path}")).collect();
        // The operator's own files exist already, so nothing needs to be staged.
        if self.files.is_empty() {
            let head = "note: password files are mounted from a Secret; create it before applying the manifest:";
            return vec![format!("{head} {create}{operator_files}")];
        }

        let head = "note: secrets are not in the manifest; create a Secret before applying it:";
        let commands = self.install_commands("install", STAGING_DIRECTORY);
        let create = format!("{create} --from-file={STAGING_DIRECTORY}{operator_files} && rm -r {STAGING_DIRECTORY}");
        vec![format!("{head}\n{commands}\n  {create}")]
    }

    /// The indented commands that create the files in `directory`. They read each secret from the terminal, which
    /// keeps it out of the shell's history. `install` is the program to run, with or without `sudo`.
    fn install_commands(&self, install: &str, directory: &str) -> String {
        let mut lines = vec![format!("  {install} -d -m 0700 {directory}")];
        for (file, content) in &self.files {
            lines.push(format!("  {install} -m 0600 /dev/stdin {directory}/{file}    # type {content}, Enter, Ctrl-D"));
        }
        lines.join("\n")
    }
}
