//! Serves control requests while the node waits for its configuration.

use crate::daemon::checks::state::starting;
use crate::daemon::control::{CommandError, Controllable};
use crate::daemon::reload::startup::WaitReason;
use crate::daemon::status::document::{
    Configuration, HealthReport, Mode, NodeStatus, Since, VERSION, Vip, health_state,
};
use crate::daemon::status::report::moment;
use crate::daemon::status::settings::RunningSettings;
use crate::daemon::status::timestamps::Utc;
use vipcast_base::time::Instant;
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;
use vipcast_settings::Config;

/// A node whose configuration is not complete yet.
#[derive(Debug)]
pub(crate) struct WaitingNode {
    node: String,
    started: Instant,
    mode: Mode,
    vips: Vec<String>,
    /// The settings without those that a provider has yet to supply.
    settings: RunningSettings,
    /// Why the configuration is not complete, such as a missing Node annotation.
    wait_reason: publish::Receiver<WaitReason>,
}

impl WaitingNode {
    pub(crate) fn new(config: &Config, wait_reason: publish::Receiver<WaitReason>) -> Self {
        Self {
            node: config.node_name.clone(),
            started: now(),
            mode: if config.election.is_some() { Mode::Lease } else { Mode::Anycast },
            vips: config.vips.iter().map(|vip| vip.address().to_string()).collect(),
            settings: RunningSettings::new(config),
            wait_reason,
        }
    }

    fn not_started(&self, command: &'static str) -> CommandError {
        CommandError::NotStarted { command, reason: self.wait_reason.get().to_string() }
    }
}

impl Controllable for WaitingNode {
    fn status(&self) -> NodeStatus {
        let moment = moment();
        let since = Since::new(self.started, &moment);
        let vips = self.vips.iter().map(|address| Vip {
            address: address.clone(),
            why_not: Some("this node is waiting to start".to_owned()),
            ..Vip::default()
        });
        let reason = Some(self.wait_reason.get().to_string());
        NodeStatus {
            version: VERSION,
            vipcast: env!("CARGO_PKG_VERSION").to_owned(),
            node: self.node.clone(),
            time: Utc(moment.wall).to_string(),
            started: since.clone(),
            mode: self.mode,
            configuration: Configuration { since: since.clone(), ..Configuration::default() },
            findings: vec![starting(&self.node, &self.wait_reason.get().to_string())],
            vips: vips.collect(),
            health: HealthReport { state: health_state::WAITING.to_owned(), since, reason, last_error: None },
            ..NodeStatus::default()
        }
    }

    fn settings(&self) -> RunningSettings {
        self.settings.clone()
    }

    fn drain(&self, _persistent: bool) -> Result<(), CommandError> {
        Err(self.not_started("drain"))
    }

    fn undrain(&self) -> Result<(), CommandError> {
        Err(self.not_started("undrain"))
    }
}
