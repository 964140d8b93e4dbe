//! What a pod needs in order to run with its options: capabilities, a kubeconfig and time to shut down.
//!
//! For vipcast's image, each configuration that a node may run is validated as the daemon would, and the pod gets what
//! any of them needs. If a configuration cannot be evaluated here, the pod gets the most that any could need.

use std::collections::BTreeSet;
use std::time::Duration;

use super::CANNOT_START;
use super::options::Options;
use vipcast_settings::options::{ARP, DDNS, LB_METHOD, SERVICES};
use vipcast_settings::{
    Checked, Command, Config, ConfigErrors, Diagnostic, GRACE_PERIOD, HostFacts, LeaseStoreKind, SHUTDOWN_ALLOWANCE,
    check, shutdown,
};

/// Every capability that some feature uses.
const ALL_CAPABILITIES: [&str; 4] = ["NET_ADMIN", "NET_BIND_SERVICE", "NET_RAW", "SYS_NICE"];
/// The longest `graceful-shutdown` that a peer can have.
const MAX_GRACEFUL_SHUTDOWN: Duration = Duration::from_secs(60);

/// What the pod must provide so that vipcast works on every node.
pub(super) struct Requirements {
    /// The Linux capabilities to add.
    pub(crate) capabilities: BTreeSet<&'static str>,
    /// Whether to mount a kubeconfig. A pod that does not use Kubernetes must not wait for that file.
    pub(crate) needs_kubeconfig: bool,
    /// Whether to run privileged, because kube-vip's masquerading writes to /proc/sys.
    pub(crate) is_privileged: bool,
    /// `terminationGracePeriodSeconds`.
    pub(crate) grace_seconds: u64,
    /// The findings of the validation that do not prevent a manifest.
    pub(crate) warnings: Vec<String>,
    /// The options without effect. `None` if no configuration has been validated.
    pub(crate) notes: Option<Vec<Diagnostic>>,
}

impl Requirements {
    /// Determines the requirements of a Pod or a DaemonSet.
    ///
    /// # Errors
    /// If vipcast would reject the options on every node.
    pub(crate) fn derive(options: &Options<'_>) -> Result<Self, ConfigErrors> {
        let mut requirements = Self {
            capabilities: ["NET_ADMIN"].into(),
            needs_kubeconfig: true,
            is_privileged: options.raw.get(&LB_METHOD).text == "masquerade",
            grace_seconds: GRACE_PERIOD.as_secs(),
            warnings: Vec::new(),
            notes: None,
        };
        // ARP, DHCP and the open connections of Services use raw sockets. kube-vip's manifests always grant this.
        if options.is_on(&ARP) || options.is_on(&DDNS) || options.is_on(&SERVICES) || !options.is_vipcast() {
            requirements.capabilities.insert("NET_RAW");
        }

        // vipcast's validation does not apply to kube-vip's image or to its other modes, which keep the values above.
        if options.has_unread_file() {
            requirements.assume_worst_case();
        } else if options.runs_supported_mode() {
            requirements.add_configurations(options)?;
        }
        Ok(requirements)
    }

    /// Provides for a configuration whose needs are unknown.
    fn assume_worst_case(&mut self) {
        self.capabilities.extend(ALL_CAPABILITIES);
        self.grace_seconds = (MAX_GRACEFUL_SHUTDOWN + SHUTDOWN_ALLOWANCE).as_secs();
    }

    /// Validates every configuration and collects what any of them needs.
    fn add_configurations(&mut self, options: &Options<'_>) -> Result<(), ConfigErrors> {
        let error_prefix = if options.configurations().len() > 1 {
            "the pod would exit on a node whose overrides do not fix this: "
        } else {
            "the pod would fail to start: "
        };

        // Each configuration that needs a kubeconfig sets this again.
        self.needs_kubeconfig = false;
        for raw in options.configurations() {
            match check(raw, Command::Manager, &HostFacts::elsewhere(raw)) {
                Ok(checked) => self.add_valid_configuration(checked),
                // Other files hold only credentials, which the validation assumes to be valid.
                Err(errors) if !options.has_config_file() => return Err(errors),
                Err(ConfigErrors(errors)) => {
                    // Only a valid configuration can show that it needs no kubeconfig.
                    self.needs_kubeconfig = true;
                    // The file may be fixed on the node, and can then enable any feature without a new manifest.
                    if options.has_read_file() {
                        self.assume_worst_case();
                    }
                    self.add_warnings(error_prefix, &errors);
                }
            }
        }
        // One valid configuration is enough, because each node may have an override.
        if self.notes.is_none() {
            let text = "--config-file: the pod cannot start on any node; correct the errors above";
            self.warnings.push(format!("{CANNOT_START}{text}"));
        }
        Ok(())
    }

    fn add_valid_configuration(&mut self, Checked { config, mut warnings, notes }: Checked) {
        self.capabilities.extend(config.capabilities().iter().map(|capability| capability.name));
        if needs_kubeconfig(&config) {
            self.needs_kubeconfig = true;
        }

        let peers = &config.bgp.peers;
        self.grace_seconds = self.grace_seconds.max(shutdown::required_seconds(peers));
        // The manifest sets the grace period, so the advice to extend it does not apply.
        if let Some(advice) = shutdown::grace_period_warning(peers) {
            warnings.retain(|warning| warning.text.cause != advice);
        }
        self.add_warnings("", &warnings);

        // With overrides, an option is unused only if no node uses it.
        match &mut self.notes {
            Some(common) => common.retain(|note| notes.contains(note)),
            None => self.notes = Some(notes),
        }
    }

    /// Adds each finding once, although several configurations may have it.
    fn add_warnings(&mut self, prefix: &str, findings: &[Diagnostic]) {
        for finding in findings {
            let warning = format!("warning: {prefix}{finding}");
            if !self.warnings.contains(&warning) {
                self.warnings.push(warning);
            }
        }
    }
}

/// Whether the daemon contacts the Kubernetes API with this configuration.
fn needs_kubeconfig(config: &Config) -> bool {
    config.reads_node() || config.lease_store == LeaseStoreKind::Kubernetes || config.needs_kubernetes()
}
