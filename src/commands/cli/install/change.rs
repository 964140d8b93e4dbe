//! Derives the files that a command line changes. Writes nothing.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use secrecy::ExposeSecret as _;
use serde_json::json;

use super::command::InstallRequest;
use super::error::Error;
use super::options::Options;
use super::pod::{self, Pod, set_at, text_at};
use super::store::{self, Files, Store};
use super::{comments, diff, edits, report};
use crate::commands::cli::file;
use crate::commands::cli::invocation::environment;
use crate::commands::cli::manifest::{self, Image, ManifestRequest, SECRET_DIRECTORY, SecretFile};
use vipcast_runtime::{clock, files};
use vipcast_settings::options::SERVICES_ELECTION;
use vipcast_settings::{ConfigErrors, FilePassword, RawConfig, go_bool, password_files};

/// Any image for which the generator writes kube-vip's pod.
const KUBE_VIP_IMAGE: &str = "kube-vip:v1";
/// A new value makes the kubelet replace the pod. `kubectl rollout restart` sets it too.
const RESTART_ANNOTATION: &str = "kubectl.kubernetes.io/restartedAt";

pub(super) struct Change {
    pub(super) manifest: PathBuf,
    pub(super) before: Option<Pod>,
    pub(super) after: Pod,
    /// Only the files that differ from those on the node.
    pub(super) files: Files,
    /// The configuration file of the new pod.
    pub(super) config_file: Option<PathBuf>,
    /// What the operator should know before confirming.
    pub(super) notes: Vec<String>,
}

impl Change {
    /// Applies the options of the command line to the installed pod.
    pub(super) fn forward(request: &InstallRequest) -> Result<Self, Error> {
        let given = Options::new(&RawConfig::new(request.flags.clone(), environment()?));
        let (manifest, before) = pod::find(request.manifest.as_deref())?;
        let (after, secrets) = next_pod(request, &given, before.as_ref())?;

        let options = Options::of(&after)?;
        let mut change = Self {
            manifest,
            files: changed_secrets(Path::new(SECRET_DIRECTORY), secrets)?,
            config_file: options.raw().file_path().map(Path::to_owned),
            notes: unused_secrets(before.as_ref(), &options),
            before,
            after,
        };
        if change.replaces_pod() {
            change.render()?;
        } else if !change.files.is_empty() {
            // A running session keeps the previous password, so a wrong one would show only at the next restart.
            change.add_restart("a new pod has to show that the changed secret works")?;
        }
        Ok(change)
    }

    /// Returns to the files from before the last change.
    pub(super) fn rollback(request: &InstallRequest, store: &Store) -> Result<Self, Error> {
        if !request.flags.is_empty() || request.pod.image.is_some() {
            return Err(Error::RollbackWithOptions);
        }
        let snapshot = store.previous()?.ok_or(Error::NoBackup)?;
        // Without a manifest, the cluster would lose its endpoint.
        let after = snapshot.pod().ok_or(Error::NoBackup)?;
        let before = store::read(&snapshot.manifest)?.and_then(|content| Pod::from_bytes(&content));

        let mut files = Files::new();
        for (path, content) in snapshot.files {
            if store::read(&path)? != content {
                files.insert(path, content);
            }
        }
        Ok(Self { manifest: snapshot.manifest, before, after, files, config_file: None, notes: Vec::new() })
    }

    /// Whether the kubelet will stop the installed pod, and start another.
    pub(super) fn replaces_pod(&self) -> bool {
        self.before.as_ref() != Some(&self.after)
    }

    pub(super) fn add_restart(&mut self, reason: &str) -> Result<(), Error> {
        let time = jiff::Timestamp::from_second(clock::wall().as_secs().cast_signed()).unwrap_or_default();
        let mut annotations = self.after.frame.pointer("/metadata/annotations").cloned().unwrap_or_default();
        if !annotations.is_object() {
            annotations = json!({});
        }
        set_at(&mut annotations, "", RESTART_ANNOTATION, Some(json!(time.to_string())));
        set_at(&mut self.after.frame, "/metadata", "annotations", Some(annotations));
        self.notes.push(reason.to_owned());
        self.render()
    }

    /// Adds the manifest to the files.
    fn render(&mut self) -> Result<(), Error> {
        let old_content = store::read(&self.manifest)?.unwrap_or_default();
        let old_text = files::decode(&old_content).map_err(Error::io("read", &self.manifest))?;
        let text = comments::carry_over(&old_text, &manifest::yaml_document(&self.after.to_document()));
        self.files.insert(self.manifest.clone(), Some(text.into_bytes()));
        Ok(())
    }
}

type Secrets = BTreeMap<String, SecretFile>;

/// The pod with the `given` options, and the secrets that they name.
pub(super) fn next_pod(
    request: &InstallRequest,
    given: &Options,
    installed: Option<&Pod>,
) -> Result<(Pod, Secrets), Error> {
    if request.pod.in_cluster {
        return Err(Error::InCluster);
    }
    let image = choose_image(request, installed)?;
    let generator = ManifestRequest { image: Some(image.clone()), ..request.pod.clone() };
    let Some(installed) = installed else {
        let mut options = Options::new(&RawConfig::default());
        options.change(given);
        return Ok(generate(&generator, &options)?);
    };

    let old_options = Options::of(installed)?;
    let mut options = old_options.clone();
    if installed.is_kube_vip() {
        if go_bool(options.with_file().get(&SERVICES_ELECTION).text) == Some(true) && !request.is_forced {
            return Err(Error::ServicesElection);
        }
        options.keep_kube_vip_timers(installed.image(), given);
    }
    options.change(given);
    for name in options.unevaluated() {
        report(format_args!(
            "note: {name} stays, but is checked as if unset, because only the kubelet knows its value"
        ));
    }

    let (generated, secrets) = generate(&generator, &options)?;
    let base = base_pod(&generator, &old_options, installed).unwrap_or_else(|| generated.clone());
    let mut pod = edits::carry_over(&base, installed, &generated, &options);
    set_at(&mut pod.container, "", "image", Some(json!(image)));
    // kube-vip's generator has written `Always`, which cannot start an imported image.
    if installed.is_kube_vip() && text_at(&pod.container, "/imagePullPolicy") == "Always" {
        set_at(&mut pod.container, "", "imagePullPolicy", generated.container.get("imagePullPolicy").cloned());
    }
    Ok((if diff::is_equivalent(installed, &pod) { installed.clone() } else { pod }, secrets))
}

fn choose_image(request: &InstallRequest, installed: Option<&Pod>) -> Result<String, Error> {
    match (request.pod.image.as_deref(), installed) {
        (None, Some(pod)) if pod.is_kube_vip() => Err(Error::RunsKubeVip),
        (None, Some(pod)) => Ok(pod.image().to_owned()),
        (given, _) => {
            let image = Image::new(given);
            let reference = image.reference().to_owned();
            if image.is_vipcast() { Ok(reference) } else { Err(Error::KubeVipImage(reference)) }
        }
    }
}

fn generate(request: &ManifestRequest, options: &Options) -> Result<(Pod, Secrets), ConfigErrors> {
    let (document, secrets) = manifest::static_pod(request, options.flags.clone(), &file::read)?;
    // The generator's container has the name that identifies it.
    let mut pod = Pod::new(json!(document)).unwrap_or(Pod { frame: json!({}), container: json!({}) });
    edits::complete(&mut pod, options);
    Ok((pod, secrets))
}

/// The pod that a generator has written for the installed options. `None` if none accepts them.
///
/// A manifest without the control socket's directory is kube-vip's, even if its image has since been replaced.
fn base_pod(request: &ManifestRequest, options: &Options, installed: &Pod) -> Option<Pod> {
    let for_image = |image: Option<String>| {
        let request = ManifestRequest { image, password_in_manifest: Some(true), ..request.clone() };
        generate(&request, options).ok().map(|(pod, _)| pod)
    };
    if !installed.is_kube_vip()
        && let Some(base) = for_image(request.image.clone())
    {
        let control = base.mounts().into_iter().find(|mount| text_at(mount.mount, "/name") == "control");
        if control.is_none_or(|mount| installed.host_path(mount.path()).is_some()) {
            return Some(base);
        }
    }
    for_image(Some(KUBE_VIP_IMAGE.to_owned()))
}

/// The secrets that differ from those in `directory`.
pub(super) fn changed_secrets(directory: &Path, secrets: Secrets) -> Result<Files, Error> {
    let mut files = Files::new();
    for (name, SecretFile { description, content }) in secrets {
        let path = directory.join(name);
        let stored = store::read(&path)?;
        match (content, stored) {
            (None, None) => return Err(Error::NotStored { path, description }),
            (None, Some(_)) => {}
            (Some(secret), Some(stored)) if holds(&stored, secret.expose_secret()) => {}
            (Some(secret), _) => {
                files.insert(path, Some(secret.expose_secret().as_bytes().to_vec()));
            }
        }
    }
    Ok(files)
}

/// A file that was written by hand may end with a line break.
fn holds(content: &[u8], secret: &str) -> bool {
    content == secret.as_bytes() || FilePassword::parse(content).is_ok_and(|it| it.secret.expose_secret() == secret)
}

/// A note for each stored secret that the new options do not name. It is easy to forget when retyping `--bgppeers`.
fn unused_secrets(before: Option<&Pod>, options: &Options) -> Vec<String> {
    let Some(Ok(old_options)) = before.map(Options::of) else { return Vec::new() };
    let in_use = password_files(&options.with_file());
    let mut unused = password_files(&old_options.raw());
    unused.retain(|path| path.starts_with(SECRET_DIRECTORY) && !in_use.contains(path));
    let note =
        |path: &PathBuf| format!("the pod no longer reads {}; x as the password keeps it in use", path.display());
    unused.iter().map(note).collect()
}
