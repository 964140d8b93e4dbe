use super::*;

fn classify(code: u16, reason: &str) -> CallError {
    status_error(&Status::failure("why", reason).with_code(code))
}

#[test]
fn refusals_are_answers() {
    let cases = [
        (409, "Conflict", Rejection::Conflict),
        (409, "AlreadyExists", Rejection::AlreadyExists),
        (404, "NotFound", Rejection::NotFound("why".to_owned())),
        (410, "Expired", Rejection::Expired),
        (422, "Invalid", Rejection::Other { code: 422, reason: "Invalid".to_owned(), message: "why".to_owned() }),
    ];
    for (code, reason, refusal) in cases {
        assert_eq!(classify(code, reason), CallError::Rejected(refusal));
    }
}

#[test]
fn a_terminating_namespace_is_no_missing_permission() {
    let details = serde_json::json!({"causes": [{"reason": "NamespaceTerminating", "field": "metadata.namespace"}]});
    let status = serde_json::json!({"code": 403, "reason": "Forbidden", "message": "why", "details": details});
    let rejection = Rejection::Other { code: 403, reason: "Forbidden".to_owned(), message: "why".to_owned() };
    assert_eq!(status_error(&serde_json::from_value(status).unwrap()), CallError::Rejected(rejection));
}

#[test]
fn faults_are_failures_with_a_remedy() {
    let renew = "authentication failed; renew the token or client certificate (kubeadm certs renew) (401 R: why)";
    let overloaded = Fault::Throttled(Duration::ZERO);
    let cases = [
        (401, Fault::Account, Some(AuthFailure::ApiAccount), renew),
        (404, Fault::Other, None, "the API server is unavailable or overloaded (404 R: why)"),
        (429, overloaded, None, "the API server is unavailable or overloaded (429 R: why)"),
        (500, Fault::Other, None, "API server error (500 R: why)"),
        (503, Fault::Other, None, "API server error (503 R: why)"),
    ];
    for (code, fault, auth_failure, text) in cases {
        let message = Message::plain(text).with_auth_failure(auth_failure);
        assert_eq!(classify(code, "R"), CallError::Unavailable(ServerFailure { fault, message }));
    }
    let denied = Message::plain("not permitted (403 R: why)").with_auth_failure(Some(AuthFailure::ApiAccount));
    assert_eq!(classify(403, "R"), CallError::forbidden(denied));
}

#[test]
fn only_a_failed_connection_blames_the_ca() {
    let text = "invalid peer certificate: UnknownIssuer";
    let error = call_error(kube::Error::Service(text.into()));
    assert_eq!(error.message().auth_failure, Some(AuthFailure::UnknownCa));
    // The server quotes an error of its own.
    assert_eq!(status_error(&Status::failure(text, "R").with_code(500)).message().auth_failure, None);
}

#[test]
fn certificate_faults_are_named_as_configuration() {
    assert_eq!(
        add_certificate_remedy("invalid peer certificate: UnknownIssuer"),
        "invalid peer certificate: UnknownIssuer (configuration error: the API server's certificate must be signed \
         by the kubeconfig's CA and be valid for the server's address or the name `kubernetes`)"
    );
    assert_eq!(add_certificate_remedy("connection refused"), "connection refused");
}
