//! Serves control requests while a process for Services leaves them to other processes.

use std::fmt;

use crate::daemon::control::{CommandError, Controllable};
use crate::daemon::status::document::{
    Configuration, Drain, HealthReport, Mode, NodeStatus, Since, VERSION, health_state, known_build,
};
use crate::daemon::status::report::moment;
use crate::daemon::status::settings::RunningSettings;
use crate::daemon::status::timestamps::Utc;
use vipcast_base::time::Instant;
use vipcast_ownership::drain::DrainControl;
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;
use vipcast_settings::Config;

/// Why a process serves nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Idleness {
    /// It does not know its Node yet, and is not ready.
    Undecided,
    Workers,
    Superseded,
    /// The process that superseded it does not answer, so it is not ready.
    AwaitingControlPlane,
    /// It would serve, but the start of the components would forget its drain.
    Drained,
}

impl fmt::Display for Idleness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Undecided => "waiting for the API server to list the Nodes",
            Self::Workers => "idle, because the cluster has workers and --servicesPreferWorkers is set",
            Self::Superseded => "idle, because the control-plane process on this node serves the Services",
            Self::AwaitingControlPlane => {
                "waiting up to 6 minutes for the control-plane process on this node, which served the Services"
            }
            Self::Drained => "idle until the drain is cancelled",
        })
    }
}

/// A process that serves nothing on purpose. It is ready, so that it holds up no rollout.
#[derive(Debug)]
pub(crate) struct IdleNode {
    node: String,
    started: Instant,
    drain_control: DrainControl,
    idleness: publish::Sender<Idleness>,
    settings: RunningSettings,
}

impl IdleNode {
    pub(crate) fn new(config: &Config) -> Self {
        let drain_control = DrainControl::new(config.control_socket.as_deref());
        let idleness = publish::Sender::new(Idleness::Undecided);
        Self {
            node: config.node_name.clone(),
            started: now(),
            drain_control,
            idleness,
            settings: RunningSettings::new(config),
        }
    }

    pub(crate) fn set_idleness(&self, idleness: Idleness) {
        let is_new = self.idleness.set(idleness);
        if is_new {
            tracing::info!(event = "idle_started", "{idleness}");
        }
    }

    /// Whether it has a drain that the start of the components would forget.
    pub(crate) fn has_temporary_drain(&self) -> bool {
        self.drain_control.drains().get().is_temporary()
    }
}

impl Controllable for IdleNode {
    fn status(&self) -> NodeStatus {
        let moment = moment();
        let since = Since::new(self.started, &moment);
        let drains = self.drain_control.drains().get();
        let idleness = *self.idleness.get();
        let is_waiting = matches!(idleness, Idleness::Undecided | Idleness::AwaitingControlPlane);
        let state = if is_waiting { health_state::WAITING } else { health_state::UNCHECKED };
        NodeStatus {
            version: VERSION,
            vipcast: env!("CARGO_PKG_VERSION").to_owned(),
            build: known_build(),
            node: self.node.clone(),
            time: Utc(moment.wall).to_string(),
            started: since.clone(),
            mode: Mode::Anycast,
            configuration: Configuration { since: since.clone(), ..Configuration::default() },
            ignores_services: true,
            health: HealthReport {
                state: state.to_owned(),
                since,
                reason: Some(idleness.to_string()),
                last_error: None,
            },
            drain: Drain::new(&drains, drains.is_wanted(), &moment),
            ..NodeStatus::default()
        }
    }

    fn settings(&self) -> RunningSettings {
        self.settings.clone()
    }

    /// It reads no Service, and publishes no key.
    fn has_private_names(&self) -> bool {
        false
    }

    fn drain(&self, persistent: bool) -> Result<(), CommandError> {
        self.drain_control.drain(persistent).map_err(CommandError::failed)
    }

    fn undrain(&self) -> Result<(), CommandError> {
        self.drain_control.undrain().map_err(CommandError::failed)
    }
}
