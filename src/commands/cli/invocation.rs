//! The flags and variables that the process started with, from which its configuration is built at startup and again
//! at each reload.

mod overrides;

use std::ffi::OsString;

use self::overrides::Overrides;
use super::args::DaemonArgs;
use super::{facts, file};
use vipcast_integrations::kube::local::parse_kubernetes_addr;
use vipcast_settings::options::{KUBERNETES_ADDRESS, METAL_KEY_FILE, OPTIONS, PROVIDER_CONFIG, Spec, named};
use vipcast_settings::{
    Checked, Command, ConfigErrors, Diagnostic, HostFacts, RawConfig, RuntimeInputs, check, intended_variable,
};

/// The subcommand with its flags and variables. Files are not included, because they can change.
pub(super) struct Invocation {
    pub(super) command: Command,
    pub(super) raw: RawConfig,
}

impl Invocation {
    /// Combines the flags with the environment.
    pub(super) fn new(DaemonArgs { command, flags, warning }: DaemonArgs) -> Result<Self, ConfigErrors> {
        let mut raw = RawConfig::new(flags, environment()?);
        if let Some(warning) = warning {
            raw.warn(warning);
        }
        // In kube-vip's `start`, the configuration file takes precedence over flags.
        if command == Command::Start {
            raw = raw.with_file_first();
        }
        Ok(Self { command, raw })
    }

    /// Builds the configuration from the current file and host state.
    pub(super) fn read(&self, inputs: &RuntimeInputs) -> Result<Checked, ConfigErrors> {
        let raw = file::merge(&self.raw, inputs)?;
        let facts = facts::read(&raw, inputs);
        self.check(&raw, &facts)
    }

    /// Builds the configuration for `check`. If `offline`, it is for any other host,
    /// and only the configuration file must exist locally.
    pub(super) fn read_for_check(&self, offline: bool) -> Result<Checked, ConfigErrors> {
        let inputs = RuntimeInputs::default();
        if !offline {
            return self.read(&inputs);
        }
        let check = |raw: &RawConfig, facts: &HostFacts| Ok(note_unread_files(raw, self.check(raw, facts)?));
        let file = file::parse(&self.raw)?;
        if let Some(file) = &file
            && !file.targets().is_empty()
        {
            let own_name = file::configured_node_name(&self.raw, file);
            return Overrides { file, raw: &self.raw, check: &check }.validate(own_name);
        }
        let raw = file::merge_parsed(&self.raw, file.as_ref(), &inputs);
        check(&raw, &HostFacts::elsewhere(&raw))
    }

    fn check(&self, raw: &RawConfig, facts: &HostFacts) -> Result<Checked, ConfigErrors> {
        check(raw, self.command, facts).map(|checked| warn_of_invalid_kubernetes_addr(raw, checked))
    }
}

/// Adds a warning if the Kubernetes client cannot use `kubernetes_addr`.
fn warn_of_invalid_kubernetes_addr(raw: &RawConfig, mut checked: Checked) -> Checked {
    if let Err(error) = parse_kubernetes_addr(&checked.config.kubernetes_addr) {
        let text = error.message().prefixed("ignored: ");
        checked.warnings.push(Diagnostic { subject: raw.name(&KUBERNETES_ADDRESS), text });
    }
    checked
}

/// Adds a note for each file of Equinix Metal credentials, which `--offline` replaces by placeholders.
fn note_unread_files(raw: &RawConfig, mut checked: Checked) -> Checked {
    for spec in [&PROVIDER_CONFIG, &METAL_KEY_FILE] {
        let path = raw.get(spec).text;
        if !path.is_empty() {
            let text = format!("{path:?} was not read, because of --offline; run check on a node to validate it");
            checked.notes.push(Diagnostic { subject: raw.name(spec), text: text.into() });
        }
    }
    checked
}

/// The variables of this process that concern vipcast.
pub(super) fn environment() -> Result<Vec<(String, String)>, ConfigErrors> {
    #[expect(clippy::disallowed_methods, reason = "this is where the environment is read, once")]
    let environment = std::env::vars_os();
    variables(environment)
}

/// Selects the known variables, and likely misspellings of them so that validation can warn about those.
pub(super) fn variables(
    environment: impl Iterator<Item = (OsString, OsString)>,
) -> Result<Vec<(String, String)>, ConfigErrors> {
    let mut variables = Vec::new();
    let mut errors = Vec::new();
    for (name, value) in environment {
        let Some(name) = name.to_str() else { continue };
        let is_known = OPTIONS.iter().any(|spec| spec.variables.contains(&name));
        if !is_known && intended_variable(name).is_none() {
            continue;
        }

        // The options that the help omits have no effect.
        let has_effect = named(name).is_some_and(Spec::is_shown);
        match value.into_string() {
            Ok(value) => variables.push((name.to_owned(), value)),
            // The value of an option that has no effect must not prevent startup.
            Err(value) if !has_effect => {
                variables.push((name.to_owned(), value.to_string_lossy().into_owned()));
            }
            Err(_) => errors.push(Diagnostic { subject: name.to_owned(), text: "the value is not UTF-8".into() }),
        }
    }
    if errors.is_empty() { Ok(variables) } else { Err(ConfigErrors(errors)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_base::message::Message;
    use vipcast_settings::testing::facts;

    #[test]
    fn an_invalid_kubernetes_addr_has_its_own_remedy() {
        let warnings = |address: &str| {
            let variables = [("vip_arp", "true"), ("address", "10.0.0.40"), ("kubernetes_addr", address)];
            let raw = RawConfig::new([], variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
            let checked = Invocation { command: Command::Start, raw: raw.clone() }.check(&raw, &facts()).unwrap();
            Vec::from_iter(checked.warnings.into_iter().map(|warning| warning.text))
        };
        for address in ["ftp://n1", "https://n1:port", "a; b"] {
            let cause = format!("ignored: {address:?} is not a valid URL");
            assert_eq!(warnings(address), [Message::new(cause, "expected https://HOST:PORT")]);
        }
        assert_eq!(warnings("https://n1:6443"), [""; 0]);
    }
}
