//! The options of a manifest: applies implied settings and validates that the pod could start with them.

use std::collections::BTreeSet;
use std::time::Duration;

use super::config_file::{self, ReadFile};
use super::secrets::own_directory;
use super::{ManifestRequest, option_error};
use crate::commands::cli::processes::SERVICES_SOCKET;
use crate::settings::options::{
    ADDRESS, ARP, BGP, CONTROL_PLANE, CONTROL_SOCKET, Class, ETCD_CA, ETCD_CERT, ETCD_KEY, HEALTH_CA, HOOK_CA,
    HOOK_HEADERS, HTTP, Kind, LB_METHOD, MEMBER_KEY, METAL_CA, METALLB_NAMESPACE, OPTIONS, SERVICES,
    SERVICES_NAMESPACE, Spec, TABLE, VIP, named,
};
use crate::settings::{Checked, Command, Config, ConfigErrors, Finding, HostFacts, LeaseStoreKind, Origin, RawConfig};
use crate::settings::{GRACE_PERIOD, SHUTDOWN_ALLOWANCE, check, go_bool, password_files};

/// The default image. It names no registry, because operators use their own.
const DEFAULT_IMAGE: &str = concat!("vipcast:", env!("CARGO_PKG_VERSION"));
/// The metrics address of a Services-only instance.
const SERVICES_HTTP: &str = ":2113";
/// Granted if the configuration file cannot be evaluated.
const ALL_CAPABILITIES: [&str; 4] = ["NET_ADMIN", "NET_BIND_SERVICE", "NET_RAW", "SYS_NICE"];
/// The longest `graceful-shutdown` that a peer can have.
const MAX_GRACEFUL_SHUTDOWN: Duration = Duration::from_secs(60);

/// All options of one manifest.
pub(super) struct Options<'a> {
    pub request: &'a ManifestRequest,
    /// Flags and variables, which the manifest passes on.
    pub raw: RawConfig,
    /// `raw` combined with the configuration file, once per override; empty if no file was read.
    variants: Vec<RawConfig>,
    /// The image with its tag.
    pub image: String,
    pub requirements: Requirements,
    /// Warnings about the options.
    pub warnings: Vec<String>,
}

/// The pod's requirements, derived from the options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Requirements {
    /// The Linux capabilities to add.
    pub capabilities: BTreeSet<&'static str>,
    /// Whether to mount a kubeconfig. A pod that does not use Kubernetes must not wait for that file.
    pub kubeconfig: bool,
    /// Whether to run privileged, because kube-vip's masquerading writes to /proc/sys.
    pub privileged: bool,
    /// `terminationGracePeriodSeconds`.
    pub grace: u64,
}

impl<'a> Options<'a> {
    /// Collects the options without validating them.
    pub fn unchecked(
        request: &'a ManifestRequest,
        flags: Vec<(&'static Spec, String)>,
        variables: Vec<(String, String)>,
    ) -> Self {
        let raw = RawConfig::new(flags, variables);
        let requirements = Requirements {
            capabilities: ["NET_ADMIN"].into(),
            kubeconfig: true,
            privileged: false,
            grace: GRACE_PERIOD.as_secs(),
        };
        Self {
            request,
            raw,
            variants: Vec::new(),
            image: image(request.image.as_deref()),
            requirements,
            warnings: Vec::new(),
        }
    }

    /// Adds the settings of the configuration file. kube-vip interprets files differently, so its image gets none.
    pub fn with_file(mut self, read: ReadFile<'_>) -> Self {
        if let Some(path) = self.raw.file_path()
            && self.is_vipcast()
        {
            match config_file::variants(&self.raw, path, read) {
                Ok(variants) => self.variants = variants,
                // The file may legitimately exist only on the nodes.
                Err(error) => self.warnings.push(format!(
                    "warning: --config-file: {error}. Mounts and permissions that the file requires are omitted, and \
                     pods get every capability that vipcast can use; for an exact manifest, run this command where the \
                     file is readable"
                )),
            }
        }
        self
    }

    /// Every configuration that a pod may run with.
    fn effective(&self) -> &[RawConfig] {
        if self.variants.is_empty() { std::slice::from_ref(&self.raw) } else { &self.variants }
    }

    /// Whether `--config-file` is set but could not be read or parsed here.
    fn has_unread_file(&self) -> bool {
        self.is_vipcast() && self.raw.file_path().is_some() && self.variants.is_empty()
    }

    /// The explicit values of an option on all nodes, including those from the file.
    pub fn values(&self, spec: &'static Spec) -> Vec<&str> {
        let given = self.effective().iter().map(|raw| raw.get(spec)).filter(|given| given.origin != Origin::Default);
        given.map(|given| given.text).collect()
    }

    /// The value or default of an option on each node.
    pub fn values_or_default(&self, spec: &'static Spec) -> BTreeSet<&str> {
        self.effective().iter().map(|raw| raw.get(spec).text).collect()
    }

    /// Collects and validates a daemon's options. If no feature is enabled, `--controlplane` is implied, as in kube-vip
    /// 0.3.
    ///
    /// # Errors
    /// If the image is known to reject the options. For vipcast in a supported mode, this covers all errors that do not
    /// depend on the node.
    pub fn checked(
        request: &'a ManifestRequest,
        mut flags: Vec<(&'static Spec, String)>,
        variables: Vec<(String, String)>,
        read: ReadFile<'_>,
    ) -> Result<Self, ConfigErrors> {
        let mut options = Self::unchecked(request, flags.clone(), variables.clone()).with_file(read);
        options.check_booleans()?;

        let mut implied = options.implied_flags();
        implied.retain(|(spec, _)| !options.is_given(spec));
        if !implied.is_empty() {
            flags.extend(implied.into_iter().map(|(spec, text)| (spec, text.to_owned())));
            options = Self::unchecked(request, flags, variables).with_file(read);
        }

        if options.is_on(&CONTROL_PLANE) && !options.has_address() {
            return Err(option_error(&ADDRESS, "no VIP is set; expected a value such as 10.0.0.40 or 2001:db8::40"));
        }
        options.derive_requirements()?;
        Ok(options)
    }

    /// Determines the pod's privileges, grace period and need for a kubeconfig.
    fn derive_requirements(&mut self) -> Result<(), ConfigErrors> {
        if self.is_on_by("vip_arp") || self.is_on_by("vip_ddns") || !self.is_vipcast() {
            self.requirements.capabilities.insert("NET_RAW");
        }
        self.requirements.privileged = self.raw.get(&LB_METHOD).text == "masquerade";

        if self.has_unread_file() {
            self.requirements.assume_worst_case();
        } else if self.is_vipcast() && !self.is_unsupported() {
            self.evaluate()?;
        }
        Ok(())
    }

    /// The flags that the pod needs in addition to the given ones.
    fn implied_flags(&self) -> Vec<(&'static Spec, &'static str)> {
        if self.is_on(&CONTROL_PLANE) {
            return Vec::new();
        }
        if !self.has_services() {
            // A variable would override the file, which may enable only Services on some or all nodes.
            if self.has_unread_file() && !self.raw.implies_control_plane() {
                return Vec::new();
            }
            return vec![(&CONTROL_PLANE, "true")];
        }
        if !self.is_vipcast() {
            return Vec::new();
        }
        // A Services-only instance must not collide with a control-plane instance on the same node.
        let defaults = [(&CONTROL_SOCKET, SERVICES_SOCKET), (&HTTP, SERVICES_HTTP)];
        defaults.into_iter().filter(|(spec, _)| self.values(spec).is_empty()).collect()
    }

    /// Validates every configuration and collects what any of them needs.
    fn evaluate(&mut self) -> Result<(), ConfigErrors> {
        let validate = |raw| check(raw, Command::Manager, &HostFacts::elsewhere(raw));
        let results: Vec<_> = self.effective().iter().map(validate).collect();
        let has_overrides = results.len() > 1;
        // Only a valid configuration can show that it needs no kubeconfig.
        self.requirements.kubeconfig = results.iter().any(Result::is_err);

        for result in results {
            match result {
                Ok(Checked { config, mut warnings, .. }) => {
                    self.requirements.add_config(&config);
                    // The manifest sets that period.
                    warnings.retain(|warning| !warning.text.contains("terminationGracePeriodSeconds"));
                    self.add_warnings("", &warnings);
                }
                Err(errors) if self.is_validation_conclusive() => return Err(errors),
                Err(ConfigErrors(errors)) => {
                    if !self.variants.is_empty() {
                        self.requirements.assume_worst_case();
                    }
                    let prefix = if has_overrides {
                        "the pod would exit on a node whose overrides do not fix this: "
                    } else {
                        "the pod would fail to start: "
                    };
                    self.add_warnings(prefix, &errors);
                }
            }
        }
        Ok(())
    }

    /// Adds each finding that has not been reported yet.
    fn add_warnings(&mut self, prefix: &str, findings: &[Finding]) {
        for finding in findings {
            let warning = format!("warning: {prefix}{finding}");
            if !self.warnings.contains(&warning) {
                self.warnings.push(warning);
            }
        }
    }

    /// Validates all boolean options.
    fn check_booleans(&self) -> Result<(), ConfigErrors> {
        for &spec in OPTIONS.iter().filter(|spec| spec.kind == Kind::Switch) {
            let text = self.raw.get(spec).text;
            if !text.is_empty() && go_bool(text).is_none() {
                return Err(option_error(spec, format!("{text:?} is not a boolean; expected true or false")));
            }
        }
        Ok(())
    }

    /// Whether validation is conclusive: the mode is supported, and no file on the node can change the result.
    fn is_validation_conclusive(&self) -> bool {
        let has_mode =
            [&BGP, &ARP, &TABLE].into_iter().any(|mode| self.is_on(mode)) || self.metallb_namespace().is_some();
        has_mode && !self.is_unsupported() && !self.has_files()
    }

    /// Whether the configuration depends on files on the node.
    fn has_files(&self) -> bool {
        ["config_file", "provider_config", "metal_key_file"].iter().any(|file| self.text(file).is_some())
    }

    /// The operator's password and token files, excluding `--provider-config`.
    pub fn secret_files(&self) -> Vec<String> {
        let paths = self.effective().iter().flat_map(password_files);
        let mut files: Vec<String> = paths.filter_map(|path| path.to_str().map(str::to_owned)).collect();

        // A hostPath cannot be mounted inside the read-only ConfigMap volume, so files there come from the Secret.
        if let Some(directory) = self.text("config_file").and_then(own_directory) {
            for (_, path) in self.referenced_files() {
                if own_directory(path) == Some(directory) {
                    files.push(path.to_owned());
                }
            }
        }
        files.extend(self.values(&HOOK_HEADERS).into_iter().map(str::to_owned));

        let provider_config = self.text("provider_config");
        files.retain(|path| Some(path.as_str()) != provider_config);
        files
    }

    /// The certificate and key files that options refer to, each with its flag.
    pub fn referenced_files(&self) -> Vec<(&'static str, &str)> {
        let mut files = Vec::new();
        for spec in [&HEALTH_CA, &METAL_CA, &ETCD_CA, &ETCD_CERT, &ETCD_KEY, &MEMBER_KEY, &HOOK_CA] {
            for path in self.values(spec) {
                files.push((spec.flag, path));
            }
        }
        files
    }

    /// Whether an unsupported mode is enabled.
    pub fn is_unsupported(&self) -> bool {
        self.unsupported_mode().is_some()
    }

    fn unsupported_mode(&self) -> Option<&'static Spec> {
        OPTIONS.iter().copied().find(|&spec| matches!(spec.class, Class::Turns(_)) && self.is_on(spec))
    }

    /// A warning if the image would refuse to start with this manifest.
    pub fn unsupported_warning(&self) -> Option<String> {
        if !self.is_vipcast() {
            return None;
        }
        let spec = self.unsupported_mode()?;
        Some(format!("warning: {}: not supported; vipcast will refuse to start with it", Origin::Flag.name(spec)))
    }

    fn has_address(&self) -> bool {
        self.is_given(&ADDRESS) || self.is_given(&VIP) || self.text("config_file").is_some()
    }

    /// Whether the image is vipcast, which is assumed unless it is named `kube-vip`.
    pub fn is_vipcast(&self) -> bool {
        let path = self.image.split('@').next().unwrap_or_default();
        let name = path.rsplit('/').next().unwrap_or_default();
        name.split(':').next() != Some("kube-vip")
    }

    /// Whether a flag or a variable sets the option. The configuration file does not count.
    pub fn is_given(&self, spec: &'static Spec) -> bool {
        self.raw.get(spec).origin != Origin::Default
    }

    /// Whether the value is non-empty. An empty password counts as unset.
    pub fn has(&self, spec: &'static Spec) -> bool {
        !self.raw.get(spec).text.is_empty()
    }

    /// Whether a switch is enabled on any node, including by the configuration file.
    pub fn is_on(&self, spec: &'static Spec) -> bool {
        self.effective().iter().any(|raw| go_bool(raw.get(spec).text) == Some(true))
    }

    pub fn has_services(&self) -> bool {
        self.is_on(&SERVICES) || self.metallb_namespace().is_some()
    }

    pub fn metallb_namespace(&self) -> Option<&str> {
        self.values(&METALLB_NAMESPACE).into_iter().find(|name| !name.is_empty())
    }

    /// Like `is_on`, by variable name.
    pub fn is_on_by(&self, variable: &str) -> bool {
        named(variable).is_some_and(|spec| self.is_on(spec))
    }

    /// An option's first explicit value, by variable name.
    pub fn text(&self, variable: &str) -> Option<&str> {
        self.values(named(variable)?).first().copied()
    }

    /// Whether a provider supplies the peers, in which case startup waits for it.
    pub fn has_provider(&self) -> bool {
        self.text("annotation").is_some() || self.is_on_by("vip_packet")
    }

    /// Whether a liveness probe could fail for a working process: it may be waiting for a provider, or a configuration
    /// file may add one or disable the control socket.
    pub fn may_wait(&self) -> bool {
        self.has_provider() || self.text("config_file").is_some()
    }

    /// The namespace of the objects, as in kube-vip.
    pub fn namespace(&self) -> &str {
        // Never from the file: moving the pod would move its Lease.
        if self.has(&SERVICES_NAMESPACE) { self.raw.get(&SERVICES_NAMESPACE).text } else { "kube-system" }
    }

    /// The lease's namespace with a service account: the one in `--leaseName`, or else the pod's. `--namespace` is
    /// ignored.
    pub fn lease_namespace(&self) -> &str {
        let named = self.text("vip_leasename").and_then(|name| name.split_once('/'));
        named.map_or_else(|| self.namespace(), |(namespace, _)| namespace)
    }
}

impl Requirements {
    fn assume_worst_case(&mut self) {
        self.capabilities.extend(ALL_CAPABILITIES);
        self.grace = (MAX_GRACEFUL_SHUTDOWN + SHUTDOWN_ALLOWANCE).as_secs();
    }

    fn add_config(&mut self, config: &Config) {
        let peers = &config.bgp.peers;
        self.capabilities.extend(config.capabilities().iter().map(|capability| capability.name));
        let reads_node = config.depends_on_labels || config.provider.is_some();
        if reads_node || config.lease_store == LeaseStoreKind::Kubernetes || config.needs_kubernetes() {
            self.kubeconfig = true;
        }

        let longest = peers.iter().filter_map(|peer| peer.graceful_shutdown).max().unwrap_or_default();
        let shutdown = longest + SHUTDOWN_ALLOWANCE;
        let rounded_up = shutdown.as_secs() + u64::from(shutdown.subsec_millis() > 0);
        self.grace = self.grace.max(rounded_up);
    }
}

/// The image reference. As in kube-vip, the tag defaults to the program's version.
pub(super) fn image(given: Option<&str>) -> String {
    let Some(image) = given else { return DEFAULT_IMAGE.to_owned() };
    let name = image.rsplit('/').next().unwrap_or_default();
    if name.contains([':', '@']) { image.to_owned() } else { format!("{image}:{}", env!("CARGO_PKG_VERSION")) }
}
