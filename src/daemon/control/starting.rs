//! Serves control requests while the node waits for its configuration.

use tokio::sync::watch;

use crate::base::clock::now;
use crate::base::time::Instant;
use crate::daemon::control::Controllable;
use crate::daemon::status::document::{Configuration, HealthReport, Mode, Since, Status, VERSION, Vip};
use crate::daemon::status::report::moment;
use crate::daemon::status::timestamps::Utc;
use crate::daemon::telemetry;
use crate::settings::Config;

/// A node whose configuration is not complete yet.
#[derive(Debug)]
pub(crate) struct WaitingNode {
    node: String,
    started: Instant,
    mode: Mode,
    vips: Vec<String>,
    /// What it waits for.
    missing: watch::Receiver<String>,
}

impl WaitingNode {
    pub(crate) fn new(config: &Config, missing: watch::Receiver<String>) -> Self {
        Self {
            node: config.node_name.clone(),
            started: now(),
            mode: if config.election.is_some() { Mode::Lease } else { Mode::Anycast },
            vips: config.vips.iter().map(|vip| vip.address().to_string()).collect(),
            missing,
        }
    }
}

impl Controllable for WaitingNode {
    fn status(&self) -> Status {
        let moment = moment();
        let since = Since::new(self.started, &moment);
        let vip = |address: &String| Vip {
            address: address.clone(),
            why_not: Some("this node is waiting to start".to_owned()),
            ..Vip::default()
        };
        let reason = Some(self.missing.borrow().clone());
        Status {
            version: VERSION,
            vipcast: env!("CARGO_PKG_VERSION").to_owned(),
            node: self.node.clone(),
            time: Utc(moment.wall).to_string(),
            started: since.clone(),
            mode: self.mode,
            configuration: Configuration { since: since.clone(), ..Configuration::default() },
            vips: self.vips.iter().map(vip).collect(),
            fitness: HealthReport { state: "waiting".to_owned(), since, reason, last_error: None },
            ..Status::default()
        }
    }

    fn drain(&self, _persistent: bool) -> Result<(), String> {
        Err(self.not_started("drain"))
    }

    fn undrain(&self) -> Result<(), String> {
        Err(self.not_started("undrain"))
    }

    fn log(&self, level: &str) -> Result<(), String> {
        telemetry::set_level_by_name(level)
    }
}

impl WaitingNode {
    fn not_started(&self, what: &str) -> String {
        format!("{what} a node that is still waiting to start: {}", self.missing.borrow().as_str())
    }
}
