use std::net::IpAddr;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::*;
use crate::provider::metal::MetalProvider;
use crate::provider::metal::responses::Assignment;
use crate::provider::publisher::{Publisher, Reported};
use vipcast_host::namespace::expect;
use vipcast_runtime::publish;
use vipcast_settings::{Config, ProviderConfig};

fn metal(api: &str) -> Metal {
    let project = MetalProject::Id("p".to_owned());
    let device = MetalDevice::Id("d".to_owned());
    Metal::new(MetalConfig { api: api.to_owned(), token: "t0ken".into(), project, device, authority: None })
}

#[tokio::test]
async fn an_invalid_id_is_never_deleted() {
    // No request is sent: that would fail with another message.
    for id in ["", "../projects/p"] {
        let error = metal("http://127.0.0.1:1").detach(id).await.unwrap_err();
        assert_eq!(error, MetalError::permanent(&format!("remove the assignment {id}"), "invalid ID"));
    }
}

type Responses = &'static [(&'static str, u16, &'static str)];

/// Starts an API that responds to each path with this status and body, or else with 404. A path with a query matches
/// only that query. Returns its URL, and the method, target and body of each request.
async fn recording_api(responses: Responses) -> (String, publish::Receiver<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (log, requests) = publish::channel(Vec::new());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = BufReader::new(stream);
            let mut request = String::new();
            while !request.ends_with("\r\n\r\n") && stream.read_line(&mut request).await.unwrap() > 0 {}
            let length = request.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap_or("0");
            let mut sent_body = String::new();
            (&mut stream).take(length.parse().unwrap()).read_to_string(&mut sent_body).await.unwrap();
            let (line, _) = request.split_once(" HTTP/").unwrap();
            log.update(|log| log.push(format!("{line}{sent_body}")));

            let (_, target) = line.split_once(' ').unwrap();
            let path = target.split('?').next().unwrap();
            let found = responses.iter().find(|(known, ..)| [target, path].contains(known));
            let (status, body) = found.map_or((404, ""), |(_, status, body)| (*status, *body));
            let status = if request.contains("x-auth-token: t0ken\r\n") { status } else { 401 };
            let head = format!("HTTP/1.1 {status} x\r\nconnection: close\r\ncontent-length: {}\r\n\r\n", body.len());
            stream.write_all((head + body).as_bytes()).await.unwrap();
        }
    });
    (format!("http://{address}"), requests)
}

async fn api(responses: Responses) -> String {
    recording_api(responses).await.0
}

#[tokio::test]
async fn an_unreadable_entry_affects_only_its_own_address() {
    const RESPONSES: &[(&str, u16, &str)] = &[
        (
            "/projects/p/ips",
            200,
            r#"{"ip_addresses": [
                {"id": "r-1", "address": "192.0.2.1", "assignments": [{"href": "/ips/a"}]},
                {"id": "r-2", "network": "192.0.2.2", "cidr": 31, "assignments": [{"href": "/ips/a"}, {"href": "/ips/b"}]}
            ]}"#,
        ),
        ("/ips/a", 500, ""),
        ("/ips/b", 200, r#"{"id": "b", "address": "192.0.2.2", "assigned_to": {"href": "/devices/d"}}"#),
    ];
    let [one, two, three] = [1, 2, 3].map(|last| IpAddr::from([192, 0, 2, last]));
    let found = metal(&api(RESPONSES).await).look_up(&[one, two, three]).await.unwrap();
    let found: Vec<_> =
        found.into_iter().map(|(address, result)| (address, result.map_err(|error| error.to_string()))).collect();
    let unreadable = || Err("look up the assignment a: API server error (500)".to_owned());
    let b = Assignment { id: "b".to_owned(), device: "d".to_owned() };
    assert_eq!(found, [(one, unreadable()), (two, Ok(Some(b))), (three, unreadable())]);
}

/// Otherwise an assignment that the response lacks would count as absent, and another device would lose its address.
#[tokio::test]
async fn a_partial_or_invalid_list_is_an_error_that_quotes_no_secret() {
    let cases: [(&[_], _); 3] = [
        (&[("/projects/p/ips", 200, r#"{"ip_addresses": [], "meta": {"total": 1}}"#)], "ends after 0 of 1 entries"),
        (&[("/projects/p/ips", 200, r#"{"ip_addresses": "t0ken"}"#)], "invalid API response"),
        (&[("/projects/p/ips", 422, r#"{"errors": ["bad t0ken"]}"#)], "bad "),
    ];
    for (responses, expected) in cases {
        let error = metal(&api(responses).await).look_up(&[[192, 0, 2, 1].into()]).await.unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("t0ken"), "{error}");
    }
}

#[tokio::test]
async fn an_assignment_counts_as_removed_only_if_it_is_gone() {
    let mut metal = metal(&api(&[("/ips/removed", 204, ""), ("/ips/failed", 500, ""), ("/ips/denied", 403, "")]).await);
    for (id, is_removed) in [("removed", true), ("missing", true), ("failed", false), ("denied", false)] {
        assert_eq!(metal.detach(id).await.is_ok(), is_removed, "{id}");
    }
}

#[tokio::test]
async fn the_device_is_looked_up_again_only_after_a_404() {
    const DEVICE: (&str, u16, &str) = ("/devices/d", 200, r#"{"id": "d"}"#);
    let cases: [(&[_], _); 2] = [(&[DEVICE], false), (&[DEVICE, ("/devices/d/bgp/neighbors", 500, "")], true)];
    for (responses, is_cached) in cases {
        let mut metal = metal(&api(responses).await);
        let error = metal.neighbors().await.unwrap_err().to_string();
        assert_eq!((error.contains("BGP neighbours"), metal.device.is_some()), (true, is_cached), "{error}");
    }
}

#[tokio::test]
async fn an_address_is_assigned_to_the_device_that_the_names_select() {
    let (url, requests) = recording_api(&[
        ("/projects", 200, r#"{"projects": [{"id": "q", "name": "lab 2"}, {"id": "p", "name": "lab"}]}"#),
        (
            "/projects/p/devices",
            200,
            r#"{"devices": [{"id": "e", "hostname": "n10.lab"}, {"id": "d", "hostname": "n1.lab"}]}"#,
        ),
        ("/devices/d/ips", 201, ""),
        ("/ips/a", 204, ""),
    ])
    .await;
    let mut metal = metal(&url);
    metal.config.project = MetalProject::Name("lab".to_owned());
    metal.config.device = MetalDevice::Names(vec!["n1.lab".to_owned()]);
    metal.detach("a").await.unwrap();
    for last in [1, 2] {
        metal.attach([192, 0, 2, last].into()).await.unwrap();
    }
    let requests = requests.get();
    let expected = [
        "DELETE /ips/a",
        "GET /projects?name=lab",
        "GET /projects/p/devices?hostname=n1",
        r#"POST /devices/d/ips{"address":"192.0.2.1"}"#,
        r#"POST /devices/d/ips{"address":"192.0.2.2"}"#,
    ];
    assert_eq!(Vec::from_iter(requests.iter().filter_map(|request| request.split("&per_page").next())), expected);
}

#[tokio::test]
async fn a_refused_assignment_is_an_error() {
    let mut metal = metal(&api(&[("/devices/d", 200, r#"{"id": "d"}"#), ("/devices/d/ips", 422, "")]).await);
    let error = metal.attach([192, 0, 2, 1].into()).await.unwrap_err().to_string();
    assert!(error.starts_with("assign 192.0.2.1 to device d: "), "{error}");
}

#[tokio::test]
async fn a_reservation_on_a_later_page_is_found_and_a_deleted_assignment_counts_as_none() {
    const RESPONSES: Responses = &[
        (
            "/projects/p/ips?include=assignments&per_page=50&page=1",
            200,
            r#"{"ip_addresses": [{"id": "r-1", "address": "192.0.2.1"}], "meta": {"current_page": 1, "last_page": 2}}"#,
        ),
        (
            "/projects/p/ips?include=assignments&per_page=50&page=2",
            200,
            r#"{"ip_addresses": [{"id": "r-2", "address": "192.0.2.2", "assignments": [{"href": "/ips/gone"}]}]}"#,
        ),
    ];
    let [reserved, unknown] = [2, 3].map(|last| IpAddr::from([192, 0, 2, last]));
    let found = metal(&api(RESPONSES).await).look_up(&[reserved, unknown]).await.unwrap();
    assert!(matches!((&found[&reserved], &found[&unknown]), (Ok(None), Err(LookupError::NotReserved(_)))), "{found:?}");
}

#[tokio::test]
async fn the_provider_publishes_the_neighbours_or_why_it_has_none() {
    const DEVICE: (&str, u16, &str) = ("/devices/d", 200, r#"{"id": "d"}"#);
    const NEIGHBORS: &str = r#"{"bgp_neighbors": [{"customer_as": 65010, "peer_as": 1, "peer_ips": ["10.0.0.1"]}]}"#;
    let cases: [(Responses, _, _); 2] = [
        (&[DEVICE, ("/devices/d/bgp/neighbors", 200, NEIGHBORS)], Some(65010), None),
        (&[("/devices/d", 401, "")], None, Some(vipcast_base::findings::AuthFailure::MetalToken)),
    ];
    for (responses, local_as, auth_failure) in cases {
        let provider = Some(ProviderConfig::Metal(metal(&api(responses).await).config));
        let config = Config { provider, ..vipcast_settings::testing::config(&[], &[]) };
        let (publisher, mut reported) = Publisher::new();
        tokio::spawn(MetalProvider::new(&config).unwrap().run(publisher));
        let has_result = |reported: &Reported| {
            reported.learned.provided.is_some() || reported.errors().iter().any(|it| it.cause.starts_with("failed to"))
        };
        let reported = expect("the result", reported.wait_for(has_result)).await.unwrap();
        assert_eq!(reported.learned.provided.as_ref().and_then(|provided| provided.local_as), local_as);
        let failures = Vec::from_iter(reported.errors().iter().map(|error| error.auth_failure));
        assert_eq!(failures, Vec::from_iter(auth_failure.map(Some)));
    }
}
