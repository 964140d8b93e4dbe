//! Elastic IPs of Equinix Metal, for [`ElasticIpSync`].

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::assignment::Assignee;
use super::{ApiFailure, Assignments, ElasticIpApi, ElasticIpBackend, ElasticIpStatuses, ElasticIpSync};
use vipcast_base::provider::ProviderStatuses;
use vipcast_base::vip::Vip;
use vipcast_integrations::provider::metal::{Assignment, Metal, MetalError, Retry, retry_delay};
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::MetalConfig;

/// The handles of a running Elastic IP task.
pub(crate) struct Handles {
    pub(crate) backend: ElasticIpBackend,
    pub(crate) statuses: publish::Receiver<ElasticIpStatuses>,
    pub(crate) provider: publish::Receiver<ProviderStatuses>,
}

/// Starts the Elastic IP task for these control-plane VIPs.
pub(crate) fn start(tasks: &mut Tasks, metal: MetalConfig, vips: &[Vip]) -> Handles {
    let (sync, backend, statuses) = ElasticIpSync::new(Equinix::new(metal), vips);
    let provider = sync.provider_statuses();
    tasks.spawn("Elastic IP sync", sync.run());
    Handles { backend, statuses, provider }
}

/// A kind of request. Each has its own backoff, because a lookup succeeds before every failed assignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Request {
    LookUp,
    Assign(IpAddr),
    Unassign,
}

/// The API client and its counts of consecutive failures.
#[derive(Debug)]
struct Equinix {
    metal: Metal,
    failures: BTreeMap<Request, u32>,
}

impl Equinix {
    const fn new(config: MetalConfig) -> Self {
        Self { metal: Metal::new(config), failures: BTreeMap::new() }
    }

    /// Counts consecutive failures, and gives an error the retry delay that follows from their number.
    fn track_failures<T>(&mut self, request: Request, result: Result<T, MetalError>) -> Result<T, ApiFailure> {
        match result {
            Ok(value) => {
                self.failures.remove(&request);
                Ok(value)
            }
            Err(error) => {
                let retry = error.retry;
                let failures = self.failures.entry(request).or_default();
                *failures = failures.saturating_add(1);
                let is_delay_requested = matches!(retry, Retry::After(_));
                Err(ApiFailure {
                    text: error.message(),
                    retry_delay: retry_delay(retry, *failures),
                    is_delay_requested,
                })
            }
        }
    }

    async fn look_up_assignees(&mut self, addresses: &[IpAddr]) -> Result<Assignments, MetalError> {
        let own_device = self.metal.device().await?.id;
        let lookups = self.metal.look_up(addresses).await?;

        let mut assignments = Assignments::new();
        for (address, lookup) in lookups {
            let assignee = lookup.map(|assignment| match assignment {
                None => Assignee::Unassigned,
                Some(Assignment { id, device }) if device == own_device => Assignee::ThisDevice { id },
                Some(Assignment { id, device }) => Assignee::OtherDevice { id, device },
            });
            assignments.insert(address, assignee.map_err(|error| error.to_string()));
        }
        Ok(assignments)
    }
}

impl ElasticIpApi for Equinix {
    async fn look_up(&mut self, addresses: &[IpAddr]) -> Result<Assignments, ApiFailure> {
        let lookups = self.look_up_assignees(addresses).await;
        self.track_failures(Request::LookUp, lookups)
    }

    async fn assign(&mut self, address: IpAddr) -> Result<(), ApiFailure> {
        let result = self.metal.attach(address).await;
        self.track_failures(Request::Assign(address), result)
    }

    async fn unassign(&mut self, id: &str) -> Result<(), ApiFailure> {
        let result = self.metal.detach(id).await;
        self.track_failures(Request::Unassign, result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_settings::{MetalDevice, MetalProject};

    #[test]
    fn other_requests_do_not_reset_the_backoff_of_an_assignment() {
        let project = MetalProject::Id("p".to_owned());
        let device = MetalDevice::Id("d".to_owned());
        let mut api =
            Equinix::new(MetalConfig { api: String::new(), token: "t".into(), project, device, authority: None });
        let [refused, accepted] = [1, 2].map(|last| Request::Assign(IpAddr::from([192, 0, 2, last])));

        let delays = [(); 7].map(|()| {
            for request in [Request::LookUp, Request::Unassign, accepted] {
                api.track_failures(request, Ok(())).unwrap();
            }
            let error = MetalError::from_status("assign", 422, None, b"", "");
            api.track_failures::<()>(refused, Err(error)).unwrap_err().retry_delay.as_secs()
        });
        assert_eq!(delays, [1, 2, 4, 8, 16, 30, 30]);

        api.track_failures(refused, Ok(())).unwrap();
        let error = MetalError::from_status("assign", 422, None, b"", "");
        assert_eq!(api.track_failures::<()>(refused, Err(error)).unwrap_err().retry_delay.as_secs(), 1);
    }
}
