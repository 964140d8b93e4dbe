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
    use std::time::Duration;

    use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use vipcast_host::namespace::expect;
    use vipcast_settings::{MetalDevice, MetalProject};

    fn api(url: &str) -> Equinix {
        let project = MetalProject::Id("p".to_owned());
        let device = MetalDevice::Id("d".to_owned());
        Equinix::new(MetalConfig { api: url.to_owned(), token: "t".into(), project, device, authority: None })
    }

    #[test]
    fn other_requests_do_not_reset_the_backoff_of_an_assignment() {
        let mut api = api("");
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

    #[test]
    fn only_a_delay_that_the_api_names_counts_as_requested() {
        let delay = Duration::from_secs(7);
        for (status, retry_after) in [(429, Some(delay)), (500, None)] {
            let error = MetalError::from_status("look up", status, retry_after, b"", "");
            let failure = api("").track_failures::<()>(Request::LookUp, Err(error)).unwrap_err();
            assert_eq!(failure.is_delay_requested.then_some(failure.retry_delay), retry_after);
        }
    }

    const RESERVATIONS: &str = r#"{"ip_addresses": [{"id": "r", "network": "192.0.2.0", "cidr": 30, "assignments": [
        {"id": "own", "address": "192.0.2.1", "assigned_to": {"href": "/devices/d"}},
        {"id": "other", "address": "192.0.2.2", "assigned_to": {"href": "/devices/e"}}
    ]}]}"#;

    /// Answers one request. Returns its first line and its body.
    async fn answer(stream: TcpStream) -> String {
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
        }
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        stream.read_exact(&mut body).await.unwrap();
        let reply = if head.starts_with("GET /projects/p/ips") { RESERVATIONS } else { r#"{"id": "d"}"# };
        let response =
            format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{reply}", reply.len());
        stream.write_all(response.as_bytes()).await.unwrap();
        format!("{} {}", head.lines().next().unwrap(), String::from_utf8(body).unwrap())
    }

    #[tokio::test]
    async fn assignments_are_told_apart_by_device_and_changed_by_address_and_id() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut api = api(&format!("http://{}", listener.local_addr().unwrap()));
        let requests = publish::Sender::<Vec<String>>::default();
        let mut received = requests.subscribe();
        tokio::spawn(async move {
            loop {
                let request = answer(listener.accept().await.unwrap().0).await;
                requests.update(|requests| requests.push(request));
            }
        });

        let addresses = [1, 2, 3, 9].map(|last| IpAddr::from([192, 0, 2, last]));
        let assignees = Vec::from_iter(api.look_up(&addresses).await.unwrap().into_values().map(Result::ok));
        let expected = [
            Some(Assignee::ThisDevice { id: "own".to_owned() }),
            Some(Assignee::OtherDevice { id: "other".to_owned(), device: "e".to_owned() }),
            Some(Assignee::Unassigned),
            None,
        ];
        assert_eq!(assignees, expected);

        api.unassign("other").await.unwrap();
        api.assign(addresses[1]).await.unwrap();
        let requests = expect("the requests", received.wait_for(|requests| requests.len() == 4)).await.unwrap();
        assert_eq!(
            requests[2..],
            ["DELETE /ips/other HTTP/1.1 ", r#"POST /devices/d/ips HTTP/1.1 {"address":"192.0.2.2"}"#]
        );
    }
}
