//! Preflight checks of the node priority and the hooks. No hook is run.

use super::{Check, PreflightReport};
use crate::daemon::checks::host::check_hook;
use crate::daemon::hooks::Event;
use vipcast_settings::hooks::Hooks;
use vipcast_settings::{Config, Priority};

impl PreflightReport {
    /// Adds the checks of the priority and the hooks, if they are set. If `offline`, local files are not examined.
    pub(crate) fn with_priority_and_hooks(mut self, config: &Config, offline: bool) -> Self {
        if config.priority != Priority::default() {
            self.checks.push(priority_check(config.priority));
        }
        if let Some(settings) = &config.hooks {
            self.checks.extend(hook_checks(settings, offline));
        }
        self
    }
}

fn priority_check(Priority { value, failback }: Priority) -> Check {
    let behaviour = match failback {
        Some(delay) => format!("replaces a leader with a lower priority after {} s of health", delay.as_secs()),
        None => "does not replace a healthy leader".to_owned(),
    };
    Check::pass("priority", format!("{value}; this node {behaviour}"))
}

fn hook_checks(settings: &Hooks, offline: bool) -> Vec<Check> {
    // The HTTP client needs a runtime, although it sends nothing.
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let _context = runtime.as_ref().map(tokio::runtime::Runtime::enter);

    let mut checks = Vec::new();
    for event in Event::ALL {
        let Some(hook) = event.hook(settings) else { continue };
        let name = format!("{} hook", event.name());
        let finding = if offline { None } else { check_hook(settings, event) };
        checks.push(Check::pass(name, format!("{hook} (not run)")).unless(finding));
    }
    checks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hook_is_examined_unless_the_check_is_offline_and_its_arguments_are_not_shown() {
        let config = vipcast_settings::testing::config(&[("lossHookCommand", "/no/such/hook Sesame")], &[]);
        for (offline, exit_code) in [(true, 0), (false, 1)] {
            let report = PreflightReport::default().with_priority_and_hooks(&config, offline);
            assert_eq!((report.checks.len(), report.exit_code()), (1, exit_code));
            assert!(!report.json().contains("Sesame"), "{report:?}");
        }
    }
}
