//! The daemon options that a manifest passes on to its pods.
//!
//! Flags and variables are the same on all nodes. A configuration file can have per-node overrides, so an option can
//! have several values, and one manifest must suit all of them. The accessors state which sources they consult.

use std::collections::BTreeSet;

use super::config_file::{self, ReadFile};
use super::image::Image;
use super::objects::Names;
use super::{ManifestKind, ManifestRequest, option_error, services};
use crate::commands::cli::args::Flags;
use crate::daemon::control::location::SERVICES_SOCKET;
use vipcast_settings::options::{
    ADDRESS, ANNOTATIONS, CONFIG_FILE, CONTROL_PLANE, CONTROL_SOCKET, HTTP, Kind, METAL, METALLB_NAMESPACE, OPTIONS,
    SERVICES, SERVICES_NAMESPACE, Spec, Support, VIP,
};
use vipcast_settings::{ConfigErrors, Origin, RawConfig, go_bool};

/// The metrics address of a Services-only instance.
const SERVICES_HTTP: &str = ":2113";
/// The namespace of the generated objects, unless Services are watched in only one.
const DEFAULT_NAMESPACE: &str = "kube-system";

/// All options of one manifest.
pub(super) struct Options<'a> {
    pub(crate) request: &'a ManifestRequest,
    pub(crate) image: Image,
    /// Flags and variables, without the configuration file.
    pub(crate) raw: RawConfig,
    /// `raw` combined with the configuration file, once per override; empty if no file was read.
    variants: Vec<RawConfig>,
    /// Set if reading the configuration file failed.
    pub(crate) file_warning: Option<String>,
}

impl<'a> Options<'a> {
    /// Collects the flags and variables.
    pub(crate) fn new(request: &'a ManifestRequest, flags: Flags, variables: Vec<(String, String)>) -> Self {
        let image = Image::new(request.image.as_deref());
        Self { request, image, raw: RawConfig::new(flags, variables), variants: Vec::new(), file_warning: None }
    }

    /// Adds the settings of the configuration file. kube-vip interprets files differently, so its image gets none.
    pub(crate) fn with_file(mut self, read: ReadFile<'_>) -> Self {
        if let Some(path) = self.raw.file_path()
            && self.is_vipcast()
        {
            match config_file::variants(&self.raw, path, read) {
                Ok(variants) => self.variants = variants,
                // The file may legitimately exist only on the nodes.
                Err(error) => {
                    self.file_warning = Some(format!(
                        "warning: --config-file: {error}. Mounts and permissions that the file requires are omitted, \
                         and pods get every capability that vipcast can use; for an exact manifest, run this command \
                         where the file is readable"
                    ));
                }
            }
        }
        self
    }

    /// Collects the options of a Pod or a DaemonSet, and adds the flags that they imply.
    ///
    /// # Errors
    /// If a boolean is invalid, or the control plane has no VIP. Neither vipcast nor kube-vip would start.
    pub(crate) fn for_workload(
        request: &'a ManifestRequest,
        mut flags: Flags,
        variables: Vec<(String, String)>,
        read: ReadFile<'_>,
    ) -> Result<Self, ConfigErrors> {
        let mut options = Self::new(request, flags.clone(), variables.clone()).with_file(read);
        options.check_booleans()?;

        // The implied flags depend on the given ones, so the options are collected a second time with both.
        let mut implied = options.implied_flags();
        implied.retain(|(spec, _)| !options.is_set_by_flag_or_variable(spec));
        if !implied.is_empty() {
            flags.extend(implied.into_iter().map(|(spec, text)| (spec, text.to_owned())));
            options = Self::new(request, flags, variables).with_file(read);
        }

        let may_have_vip = options.is_set_by_flag_or_variable(&ADDRESS)
            || options.is_set_by_flag_or_variable(&VIP)
            || options.has_config_file();
        if options.is_on(&CONTROL_PLANE) && !may_have_vip {
            return Err(option_error(&ADDRESS, "no VIP is set; expected a value such as 10.0.0.40 or 2001:db8::40"));
        }
        Ok(options)
    }

    fn check_booleans(&self) -> Result<(), ConfigErrors> {
        for &spec in OPTIONS.iter().filter(|spec| spec.kind == Kind::Switch) {
            let text = self.raw.get(spec).text;
            if !text.is_empty() && go_bool(text).is_none() {
                return Err(option_error(spec, format!("{text:?} is not a boolean; expected true or false")));
            }
        }
        Ok(())
    }

    /// The flags that the pod needs in addition to the given ones.
    fn implied_flags(&self) -> Vec<(&'static Spec, &'static str)> {
        // A control-plane instance runs with the defaults.
        if self.is_on(&CONTROL_PLANE) {
            return Vec::new();
        }
        if !self.has_services() && !self.is_services_bundle() {
            // A variable would override the file, which may enable only Services on some or all nodes.
            if self.has_unread_file() && !self.raw.implies_control_plane() {
                return Vec::new();
            }
            // kube-vip 0.3 serves the control plane if no feature is enabled.
            return vec![(&CONTROL_PLANE, "true")];
        }

        // A Services-only instance of vipcast must not collide with a control-plane instance on the same node.
        if !self.is_vipcast() {
            return Vec::new();
        }
        let mut defaults = vec![(&CONTROL_SOCKET, SERVICES_SOCKET), (&HTTP, SERVICES_HTTP)];
        if let ManifestKind::Services { ranges, .. } = &self.request.what {
            defaults.extend(services::default_flags(self, ranges));
        }
        defaults.into_iter().filter(|(spec, _)| self.values(spec).is_empty()).collect()
    }

    /// Whether the command is `manifest services`.
    pub(crate) const fn is_services_bundle(&self) -> bool {
        matches!(self.request.what, ManifestKind::Services { .. })
    }

    pub(crate) const fn names(&self) -> &'static Names {
        if self.is_services_bundle() { &Names::SERVICES } else { &Names::KUBE_VIP }
    }

    /// Every configuration that a pod may run with.
    pub(crate) fn configurations(&self) -> &[RawConfig] {
        if self.has_read_file() { &self.variants } else { std::slice::from_ref(&self.raw) }
    }

    /// Whether a flag or a variable sets the option. The configuration file does not count.
    pub(crate) fn is_set_by_flag_or_variable(&self, spec: &'static Spec) -> bool {
        self.raw.get(spec).origin != Origin::Default
    }

    /// Whether the flag, variable or default is non-empty. The configuration file does not count.
    pub(crate) fn has_value(&self, spec: &'static Spec) -> bool {
        !self.raw.get(spec).text.is_empty()
    }

    /// The explicit values of an option on all nodes, including those from the file.
    pub(crate) fn values(&self, spec: &'static Spec) -> Vec<&str> {
        let values = self.configurations().iter().map(|raw| raw.get(spec));
        values.filter(|value| value.origin != Origin::Default).map(|value| value.text).collect()
    }

    /// The first of [`Self::values`]. A value that is set for all nodes precedes those of overrides.
    pub(crate) fn first_value(&self, spec: &'static Spec) -> Option<&str> {
        self.values(spec).first().copied()
    }

    /// The value or default of an option on each node.
    pub(crate) fn values_or_default(&self, spec: &'static Spec) -> BTreeSet<&str> {
        self.configurations().iter().map(|raw| raw.get(spec).text).collect()
    }

    /// Whether a switch is enabled on any node, including by the configuration file.
    pub(crate) fn is_on(&self, spec: &'static Spec) -> bool {
        self.configurations().iter().any(|raw| go_bool(raw.get(spec).text) == Some(true))
    }

    /// Whether the pods run vipcast rather than kube-vip.
    pub(crate) fn is_vipcast(&self) -> bool {
        self.image.is_vipcast()
    }

    pub(crate) fn has_config_file(&self) -> bool {
        self.is_set_by_flag_or_variable(&CONFIG_FILE)
    }

    /// Whether the settings of the configuration file are known.
    pub(crate) fn has_read_file(&self) -> bool {
        !self.variants.is_empty()
    }

    /// Whether vipcast will use a configuration file that could not be read or parsed here.
    pub(crate) fn has_unread_file(&self) -> bool {
        self.file_warning.is_some()
    }

    /// The switch of an enabled kube-vip mode that vipcast does not support.
    pub(crate) fn unsupported_mode(&self) -> Option<&'static Spec> {
        // This class marks the switches that turn on such a mode.
        let mut unsupported_switches =
            OPTIONS.iter().copied().filter(|spec| matches!(spec.support, Support::EnablesUnsupported(_)));
        unsupported_switches.find(|&spec| self.is_on(spec))
    }

    /// Whether the pods run vipcast in a mode that it supports, so that its validation and its RBAC rules apply.
    pub(crate) fn runs_supported_mode(&self) -> bool {
        self.is_vipcast() && self.unsupported_mode().is_none()
    }

    pub(crate) fn has_services(&self) -> bool {
        self.is_on(&SERVICES) || self.has_metallb()
    }

    /// Whether any node reads MetalLB's objects.
    pub(crate) fn has_metallb(&self) -> bool {
        !self.metallb_namespaces().is_empty()
    }

    /// The namespaces from which the nodes read MetalLB's objects.
    pub(crate) fn metallb_namespaces(&self) -> BTreeSet<&str> {
        self.values(&METALLB_NAMESPACE).into_iter().filter(|name| !name.is_empty()).collect()
    }

    /// Whether Node annotations or Equinix Metal supply the BGP settings at run time.
    pub(crate) fn has_provider(&self) -> bool {
        self.first_value(&ANNOTATIONS).is_some() || self.is_on(&METAL)
    }

    /// The namespace of the generated objects. As in kube-vip, it is the one that is watched for Services.
    pub(crate) fn namespace(&self) -> &str {
        // Never from the file: moving the pod would move its Lease.
        if self.has_value(&SERVICES_NAMESPACE) { self.raw.get(&SERVICES_NAMESPACE).text } else { DEFAULT_NAMESPACE }
    }
}
