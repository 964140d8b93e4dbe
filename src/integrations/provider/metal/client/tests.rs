use std::net::IpAddr;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::*;
use crate::provider::metal::responses::Assignment;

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

/// Starts an API that responds to each path with this status and body, or else with 404. Returns its URL.
async fn api(responses: &'static [(&'static str, u16, &'static str)]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = BufReader::new(stream);
            let mut request = String::new();
            while !request.ends_with("\r\n\r\n") && stream.read_line(&mut request).await.unwrap() > 0 {}
            let path = request.split([' ', '?']).nth(1).unwrap();
            let found = responses.iter().find(|(known, ..)| *known == path);
            let (status, body) = found.map_or((404, ""), |(_, status, body)| (*status, *body));
            let head = format!("HTTP/1.1 {status} x\r\nconnection: close\r\ncontent-length: {}\r\n\r\n", body.len());
            stream.write_all((head + body).as_bytes()).await.unwrap();
        }
    });
    format!("http://{address}")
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
