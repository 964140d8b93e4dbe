use std::path::Path;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::*;
use crate::http::tls::testing::{acceptor, testdata};
use crate::kube::client::tests::Dir;
use crate::kube::local::SERVER_NAME;
use vipcast_host::namespace::closed_port;

/// A request: its path, and whether it carried credentials.
type Request = (String, bool);

/// An HTTP server with a fixed response.
#[derive(Clone)]
struct Server {
    url: String,
    /// The responses to anonymous and to authenticated requests.
    responses: Arc<Mutex<[String; 2]>>,
    /// The requests on each connection.
    received: Arc<Mutex<Vec<Vec<Request>>>>,
}

fn response(status: &str, body: &str) -> String {
    format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

impl Server {
    async fn start(responses: [String; 2]) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let url = format!("http://{}/a/readyz?x=1", listener.local_addr().unwrap());
        let server = Self { url, responses: Arc::new(Mutex::new(responses)), received: Arc::default() };
        let serving = server.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                serving.received.lock().unwrap().push(Vec::new());
                let index = serving.received.lock().unwrap().len() - 1;
                tokio::spawn(serving.clone().connection(BufReader::new(stream), index));
            }
        });
        server
    }

    async fn responding(status: &str, body: &str) -> Self {
        Self::start([response(status, body), String::new()]).await
    }

    async fn connection(self, mut stream: BufReader<tokio::net::TcpStream>, index: usize) {
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                if stream.read_line(&mut head).await.unwrap_or(0) == 0 {
                    return;
                }
            }
            let is_authenticated = head.to_lowercase().contains("authorization: bearer token");
            let path = head.split(' ').nth(1).unwrap().to_owned();
            self.received.lock().unwrap()[index].push((path, is_authenticated));
            let response = self.responses.lock().unwrap()[usize::from(is_authenticated)].clone();
            if stream.write_all(response.as_bytes()).await.is_err() {
                return;
            }
        }
    }

    /// The number of requests on each connection.
    fn requests(&self) -> Vec<usize> {
        self.received.lock().unwrap().iter().map(Vec::len).collect()
    }
}

fn prober(url: &str, kubeconfig: Option<&Path>) -> HttpProber {
    HttpProber::new(ProbeTarget {
        url: url.to_owned(),
        server_name: kubeconfig.map(|_| SERVER_NAME.to_owned()),
        ca: None,
        kubeconfig: kubeconfig.map(Path::to_owned),
        vips: vipcast_runtime::publish::constant(Vec::new()),
        kubernetes_addr: None,
    })
}

async fn check_response(status: &str, body: &str) -> Result<(), ProbeError> {
    let server = Server::responding(status, body).await;
    prober(&server.url, None).check().await
}

fn failed(text: &str) -> Result<(), ProbeError> {
    Err(ProbeError::Failed(text.into()))
}

#[tokio::test]
async fn only_200_passes_and_redirects_are_not_followed() {
    assert_eq!(check_response("200 OK", "ok").await, Ok(()));
    assert_eq!(check_response("204 No Content", "").await, failed("204 No Content"));
    assert_eq!(check_response("503 Service Unavailable", "x").await, failed("503 Service Unavailable"));
    let moved = check_response("302 Found\r\nlocation: http://127.0.0.1:1/", "").await;
    assert_eq!(moved, failed("302 Found: redirects are not followed; configure the final URL"));
}

#[tokio::test]
async fn failed_readyz_checks_are_reported() {
    let body =
        "[+]ping ok\n[-]etcd failed: reason withheld\n[+]log ok\n[-]informer-sync failed: x\nreadyz check failed\n";
    let expected = "500 Internal Server Error: etcd failed: reason withheld, informer-sync failed: x";
    assert_eq!(check_response("500 Internal Server Error", body).await, failed(expected));
}

#[tokio::test]
async fn one_connection_is_kept() {
    let server = Server::responding("200 OK", "ok").await;
    let mut prober = prober(&server.url, None);
    for _ in 0..5 {
        assert_eq!(prober.check().await, Ok(()));
    }
    assert_eq!(server.requests(), [5]);
    assert_eq!(server.received.lock().unwrap()[0][4], ("/a/readyz?x=1".to_owned(), false));
    // An error status does not close it either.
    server.responses.lock().unwrap()[0] = response("500 X", "bad");
    assert_eq!(prober.check().await, failed("500 Internal Server Error"));
    server.responses.lock().unwrap()[0] = response("200 OK", "ok");
    assert_eq!(prober.check().await, Ok(()));
    assert_eq!(server.requests(), [7]);
}

#[tokio::test]
async fn a_large_body_is_not_read() {
    let server = Server::responding("200 OK", "ok").await;
    server.responses.lock().unwrap()[0] = "HTTP/1.1 200 OK\r\ncontent-length: 99999999\r\n\r\n".to_owned();
    let mut prober = prober(&server.url, None);
    assert_eq!((prober.check().await, prober.check().await), (Ok(()), Ok(())));
    assert_eq!(server.requests(), [1, 1]);
}

#[tokio::test]
async fn a_closed_port_is_reported_as_refused() {
    let (_reservation, address) = closed_port();
    let url = format!("http://{address}/readyz");
    let plain = prober(&url, None).check().await;
    assert!(matches!(&plain, Err(ProbeError::Refused(text)) if text.contains("Connection refused")), "{plain:?}");
}

fn tempdir(name: &str) -> PathBuf {
    let path = std::env::temp_dir().join(format!("vipcast-prober-{name}-{}", std::process::id()));
    std::fs::create_dir_all(&path).unwrap();
    path
}

#[tokio::test]
async fn credentials_are_sent_only_to_a_server_that_requires_them() {
    let dir = tempdir("known");
    let kubeconfig = dir.join("admin.conf");
    let text = "{current-context: c, contexts: [{name: c, context: {cluster: k, user: u}}], clusters: [{name: k, cluster: \
                {server: 'https://10.0.0.1:6443'}}], users: [{name: u, user: {token: TOKEN}}]}";
    std::fs::write(&kubeconfig, text).unwrap();
    let server = Server::start([response("401 Unauthorized", "x"), response("200 OK", "ok")]).await;
    let mut prober = prober(&server.url, Some(&kubeconfig));
    assert_eq!((prober.check().await, prober.check().await), (Ok(()), Ok(())));
    let authenticated =
        |server: &Server| server.received.lock().unwrap().concat().into_iter().map(|(_, k)| k).collect::<Vec<_>>();
    assert_eq!(authenticated(&server), [false, true, true]);
    // Rejected credentials are reported, and the next check is anonymous again.
    server.responses.lock().unwrap()[1] = response("403 Forbidden", "x");
    let text = "403 Forbidden (allow anonymous access to this path, or grant it to the kubeconfig's user)";
    let expected = Err(ProbeError::Failed(Message::plain(text).with_auth_failure(Some(AuthFailure::HealthCheck))));
    assert_eq!(prober.check().await, expected);
    server.responses.lock().unwrap()[0] = response("200 OK", "ok");
    assert_eq!(prober.check().await, Ok(()));
    assert_eq!(authenticated(&server)[3..], [true, false]);
    std::fs::remove_dir_all(dir).unwrap();
}

#[tokio::test]
async fn a_missing_ca_is_reported_with_its_remedy() {
    let dir = tempdir("ca");
    let absent = dir.join("admin.conf");
    let text = |result: Result<(), ProbeError>| match result {
        Err(ProbeError::Fault(text)) => text.to_string().replace(&dir.display().to_string(), "DIR"),
        other => panic!("{other:?}"),
    };
    let error = text(prober("https://127.0.0.1:1/readyz", Some(&absent)).check().await);
    assert!(error.starts_with(
        "failed to find credentials for the Kubernetes API: there is no kubeconfig DIR/admin.conf, and no service account"
    ));
    assert!(error.ends_with(
        "; or set --controlPlaneHealthCheckCAPath (control_plane_health_check_ca_path) to the API server's CA (kubeadm: \
         /etc/kubernetes/pki/ca.crt); or disable the check with --controlPlaneHealthCheckAddress off"
    ));
    let with = |ca: PathBuf| {
        let mut prober = prober("https://127.0.0.1:1/readyz", Some(&absent));
        prober.target.ca = Some(ca);
        prober
    };
    let named = "failed to read --controlPlaneHealthCheckCAPath (control_plane_health_check_ca_path) DIR";
    let error = text(with(dir.join("ca.crt")).check().await);
    assert_eq!(error, format!("{named}/ca.crt: no such file; check the path and that it is mounted into the pod"));
    let error = text(with(dir.clone()).check().await);
    let directory = "is a directory; kubelet creates one if a hostPath volume without a type does not exist";
    assert_eq!(error, format!("{named}: {directory}"));
    std::fs::write(dir.join("ca.crt"), "nothing").unwrap();
    let error = text(with(dir.join("ca.crt")).check().await);
    assert_eq!(error, format!("{named}/ca.crt: no certificate found; expected PEM"));
    std::fs::remove_dir_all(&dir).unwrap();
}

#[tokio::test]
async fn a_server_that_has_just_started_causes_no_permission_advice() {
    let server = Server::responding("403 Forbidden", "x").await;
    let mut prober = prober(&server.url, None);
    prober.refused_at = Some(clock::now());
    assert_eq!(prober.check().await, failed("403 Forbidden (the server has just started)"));
}

#[tokio::test]
async fn a_name_that_resolves_to_a_vip_is_a_configuration_error() {
    let server = Server::responding("200 OK", "ok").await;
    let mut prober = prober(&server.url.replace("127.0.0.1", "localhost"), None);
    let vips = ["127.0.0.1", "::1"].map(|text| text.parse().unwrap()).into();
    prober.target.vips = vipcast_runtime::publish::constant(vips);
    let result = prober.check().await;
    assert!(
        matches!(&result, Err(ProbeError::Fault(text)) if text.cause.contains("resolves to the virtual IP")),
        "{result:?}"
    );
}

#[tokio::test]
async fn an_unknown_ca_is_a_configuration_error_that_ends_when_the_file_is_replaced() {
    let dir = Dir::new("prober-ca");
    let server = crate::kube::client::tests::Server::with_tls(acceptor("api.crt"), |_, _| "200 OK").await;
    let ca = dir.0.join("ca.crt");
    let mut prober = prober(&server.url, None);
    prober.target.ca = Some(ca.clone());

    std::fs::copy(testdata("ca.crt"), &ca).unwrap();
    let Err(ProbeError::Fault(message)) = prober.check().await else { panic!("no configuration error") };
    assert_eq!(message.auth_failure, Some(AuthFailure::UnknownCa));
    std::fs::copy(testdata("cluster.crt"), &ca).unwrap();
    assert_eq!(prober.check().await, Ok(()));

    // A file that is being replaced does not make the node unhealthy.
    std::fs::write(&ca, "").unwrap();
    prober.reload_at = clock::now();
    assert_eq!(prober.check().await, Ok(()));
}
