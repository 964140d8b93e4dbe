//! The builder in which the rows of the option table are written.
//!
//! A row yields two values. The fields of [`Spec`] are a public interface, so the rest goes into [`Rules`].

use std::ops::RangeInclusive;

use super::{Group, Kind, KubeVipVersions, Mode, Spec, Support};
use crate::Config;
use crate::file::ValueType;

type Text = &'static str;
type Texts = &'static [&'static str];

/// An option with its rules.
pub(crate) struct Row {
    pub(crate) spec: &'static Spec,
    pub(crate) rules: Rules,
}

/// How an option is parsed and reloaded, and where it appears in configuration files.
#[derive(Clone, Copy)]
pub(crate) struct Rules {
    /// The valid values of a numeric option.
    pub(crate) range: Option<NumberRange>,
    /// The values of an enumerated option whose `file_type` does not list them.
    pub(crate) choices: Texts,
    /// The key path in vipcast's file format, such as `bgp.localAS`.
    pub(crate) file_key: Option<Text>,
    /// The type of that key, if it does not follow from the option's kind and range.
    pub(crate) file_type: Option<ValueType>,
    /// The keys in kube-vip's file formats, as `key` or `section.key`. A renamed key is listed under each name.
    pub(crate) kube_vip_keys: Texts,
    /// The invalid values that select the default instead of being errors.
    pub(crate) tolerated: Tolerated,
    /// Copies what the option sets from a new configuration to the running one. `None` if a reload cannot change it.
    pub(crate) reload: Option<Apply>,
    /// The change that needs a restart. An option has both rules if only some of its changes can be reloaded.
    pub(crate) restart: Option<Restart>,
}

/// Copies settings from the new configuration, its second argument, to the running one.
type Apply = fn(&mut Config, &Config);
/// Compares the running configuration with a new one.
type HasChanged = fn(&Config, &Config) -> bool;

/// A change that takes effect only after a restart.
#[derive(Clone, Copy)]
pub(crate) struct Restart {
    /// What the status calls the change. `None` stands for the option's own name.
    pub(crate) name: Option<Text>,
    pub(crate) has_changed: HasChanged,
}

impl Restart {
    pub(super) const fn named(name: Text, has_changed: HasChanged) -> Self {
        Self { name: Some(name), has_changed }
    }
}

impl Rules {
    /// The rules of a row without setters.
    pub(super) const NONE: Self = Self {
        range: None,
        choices: &[],
        file_key: None,
        file_type: None,
        kube_vip_keys: &[],
        tolerated: Tolerated::Values(&[]),
        reload: None,
        restart: None,
    };
}

/// The valid values of a numeric option, both ends included.
#[derive(Clone, Copy)]
pub(crate) struct NumberRange {
    pub(crate) min: u64,
    pub(crate) max: u64,
    /// Completes "is not" in the error, such as "a port".
    pub(crate) noun: Text,
}

/// The invalid values with which kube-vip starts. They select the default, so that a working manifest keeps working.
#[derive(Clone, Copy)]
pub(crate) enum Tolerated {
    Values(Texts),
    AnyInteger,
    AnyValue,
}

impl Tolerated {
    pub(crate) fn includes(self, text: &str) -> bool {
        match self {
            Self::Values(values) => values.contains(&text),
            Self::AnyInteger => text.parse::<i64>().is_ok(),
            Self::AnyValue => true,
        }
    }
}

/// A row under construction.
pub(super) struct Declaration {
    pub(crate) spec: Spec,
    rules: Rules,
    /// Whether the option cannot change while the process runs, so that it needs no reload rule.
    is_constant: bool,
}

impl Declaration {
    // One constructor for each `Kind`. `variables` are the environment variables, and `placeholder` stands for the
    // value in `--help`.

    pub(super) const fn switch(group: Group, flag: Text, variables: Texts, help: Text) -> Self {
        Self::new(group, Kind::Switch, flag, variables, "BOOL", help).default("false")
    }

    pub(super) const fn value(group: Group, flag: Text, variables: Texts, placeholder: Text, help: Text) -> Self {
        Self::new(group, Kind::Value, flag, variables, placeholder, help)
    }

    pub(super) const fn list(group: Group, flag: Text, variables: Texts, placeholder: Text, help: Text) -> Self {
        Self::new(group, Kind::List, flag, variables, placeholder, help)
    }

    pub(super) const fn secret(group: Group, flag: Text, variables: Texts, placeholder: Text, help: Text) -> Self {
        Self::new(group, Kind::Secret, flag, variables, placeholder, help)
    }

    pub(super) const fn secret_list(group: Group, flag: Text, variables: Texts, placeholder: Text, help: Text) -> Self {
        Self::new(group, Kind::SecretList, flag, variables, placeholder, help)
    }

    const fn new(group: Group, kind: Kind, flag: Text, variables: Texts, placeholder: Text, help: Text) -> Self {
        let spec = Spec {
            flag,
            is_flag: true,
            short: None,
            aliases: &[],
            local: &[],
            variables,
            kind,
            value: placeholder,
            default: "",
            help,
            group,
            support: Support::Supported,
            // By default kube-vip has the option, since an unknown version.
            kube_vip_versions: KubeVipVersions::Since(""),
            differs: "",
        };
        Self { spec, rules: Rules::NONE, is_constant: false }
    }

    pub(super) const fn default(mut self, text: Text) -> Self {
        self.spec.default = text;
        self
    }

    pub(super) const fn alias(mut self, flags: Texts) -> Self {
        self.spec.aliases = flags;
        self
    }

    /// Adds spellings that only one subcommand accepts, as pairs of the subcommand and the name.
    pub(super) const fn subcommand_flags(mut self, spellings: &'static [(Text, Text)]) -> Self {
        self.spec.local = spellings;
        self
    }

    pub(super) const fn short(mut self, letter: char) -> Self {
        self.spec.short = Some(letter);
        self
    }

    /// Marks an option that has no global flag.
    pub(super) const fn no_global_flag(mut self) -> Self {
        self.spec.is_flag = false;
        self
    }

    /// Marks a switch that enables an unsupported mode.
    pub(super) const fn enables_unsupported(mut self, mode: Mode) -> Self {
        self.spec.support = Support::EnablesUnsupported(mode);
        self
    }

    /// Marks a setting of an unsupported mode.
    pub(super) const fn configures_unsupported(mut self, mode: Mode) -> Self {
        self.spec.support = Support::ConfiguresUnsupported(mode);
        self
    }

    /// Marks an option that has no effect, because its behaviour is built in.
    pub(super) const fn built_in(mut self, explanation: Text) -> Self {
        self.spec.support = Support::BuiltIn(explanation);
        self
    }

    /// Marks an option whose behaviour vipcast lacks, so that setting it causes a warning.
    pub(super) const fn ignored(mut self, reason: Text) -> Self {
        self.spec.support = Support::Ignored(reason);
        self
    }

    /// Marks a vipcast extension.
    pub(super) const fn extension(mut self) -> Self {
        self.spec.kube_vip_versions = KubeVipVersions::Extension;
        self
    }

    /// Names the version of kube-vip that introduced the option.
    pub(super) const fn kube_vip_since(mut self, version: Text) -> Self {
        self.spec.kube_vip_versions = KubeVipVersions::Since(version);
        self
    }

    /// Marks an option that kube-vip had from version `first` to `last`.
    pub(super) const fn kube_vip_between(mut self, first: Text, last: Text) -> Self {
        self.spec.kube_vip_versions = KubeVipVersions::Between(first, last);
        self
    }

    /// Describes the difference from kube-vip.
    pub(super) const fn differs(mut self, text: Text) -> Self {
        self.spec.differs = text;
        self
    }

    /// Declares a numeric option. `noun` names a valid value in errors, such as "a port".
    pub(super) const fn number(mut self, range: RangeInclusive<u64>, noun: Text) -> Self {
        self.rules.range = Some(NumberRange { min: *range.start(), max: *range.end(), noun });
        self
    }

    /// Declares the values that shell completion offers.
    pub(super) const fn choices(mut self, values: Texts) -> Self {
        self.rules.choices = values;
        self
    }

    /// Declares the key in vipcast's file format.
    pub(super) const fn file_key(mut self, path: Text) -> Self {
        self.rules.file_key = Some(path);
        self
    }

    /// Overrides the type of the file key. The file can be stricter than the flag, which must accept kube-vip's values.
    pub(super) const fn file_type(mut self, value_type: ValueType) -> Self {
        self.rules.file_type = Some(value_type);
        self
    }

    /// Declares the keys in kube-vip's file formats.
    pub(super) const fn kube_vip_keys(mut self, paths: Texts) -> Self {
        self.rules.kube_vip_keys = paths;
        self
    }

    /// Declares the invalid values that select the default with a warning.
    pub(super) const fn tolerates(mut self, values: Tolerated) -> Self {
        self.rules.tolerated = values;
        self
    }

    /// Marks an option that a reload applies.
    pub(super) const fn reloads(mut self, apply: Apply) -> Self {
        self.rules.reload = Some(apply);
        self
    }

    /// Marks an option whose change needs a restart, and is reported under its own name.
    pub(super) const fn restart_if(self, has_changed: HasChanged) -> Self {
        self.restart_with(Restart { name: None, has_changed })
    }

    /// Marks an option whose change needs a restart, and is reported together with related options.
    pub(super) const fn restart_with(mut self, restart: Restart) -> Self {
        self.rules.restart = Some(restart);
        self
    }

    /// Marks an option that no file sets, so that it cannot change while the process runs.
    pub(super) const fn constant(mut self) -> Self {
        self.is_constant = true;
        self
    }

    /// Completes the row. A supported option without a reload class does not compile, because a reload would ignore it.
    pub(super) const fn into_rules(self) -> Rules {
        let has_reload_class = self.rules.reload.is_some() || self.rules.restart.is_some() || self.is_constant;
        assert!(has_reload_class || !self.spec.is_supported(), "declare reloads, restart_if, restart_with or constant");
        self.rules
    }
}
