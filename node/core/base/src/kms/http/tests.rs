//! The client against servers of the test's own, which misbehave in turn.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

fn variable(name: &str) -> Option<String> {
    let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
    names.contains(&name).then(|| "test".to_owned())
}

/// Decrypts at a server that sends this status and body, or nothing for status 0. Also returns the
/// request.
async fn decrypt(status: u16, body: &str) -> (Result<Vec<u8>, KeyError>, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let client = Client::new(&url, "eu-west-1", World::real(), variable).expect("a client");
    let serve = async {
        let mut stream = listener.accept().await.expect("a call").0;
        let mut request = vec![];
        while !request.ends_with(b"}}") {
            assert!(stream.read_buf(&mut request).await.expect("a request") > 0);
        }
        if status > 0 {
            let response =
                format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            let _ = stream.write_all(response.as_bytes()).await;
        }
        (stream, String::from_utf8(request).expect("text"))
    };
    let (result, (_stream, request)) = tokio::join!(client.decrypt(b"blob", "orders"), serve);
    (result, request)
}

#[tokio::test]
async fn a_call_is_signed_and_names_its_stream() {
    let (key, request) = decrypt(200, r#"{"Plaintext": "a2V5"}"#).await;
    assert_eq!(key, Ok(b"key".to_vec()));
    for part in [
        "TrentService.Decrypt",
        "/eu-west-1/kms/aws4_request",
        "x-amz-date;x-amz-security-token;x-amz-target",
        r#""tristream:stream":"orders""#,
    ] {
        assert!(request.contains(part), "{part} in {request}");
    }
}

#[tokio::test]
async fn refusals_get_the_names_of_kinesis() {
    for (kind, name) in [
        ("DisabledException", "KMSDisabledException"),
        ("com.amazonaws.kms#NotFoundException", "KMSNotFoundException"),
        ("AccessDeniedException", "KMSAccessDeniedException"),
        ("ThrottlingException", "KMSThrottlingException"),
        ("InvalidCiphertextException", "KMSInvalidStateException"),
    ] {
        let body = json!({"__type": kind, "message": "why"}).to_string();
        assert_eq!(decrypt(400, &body).await.0, Err(KeyError::Refused(format!("{name}: why"))));
    }
}

#[tokio::test]
async fn a_server_that_fails_is_silent_or_sends_nonsense_is_unavailable() {
    let large = json!({"Plaintext": "A".repeat(RESPONSE_BYTES_MAX)}).to_string();
    let internal = r#"{"__type": "KMSInternalException"}"#;
    for (status, body) in [(500, internal), (404, "<html>"), (200, "{}"), (200, &large), (0, "")] {
        let (result, _) = decrypt(status, body).await;
        assert!(matches!(result, Err(KeyError::Unavailable(_))), "{status}: {result:?}");
    }
}

#[test]
fn bad_settings_are_refused() {
    for url in ["", "kms:1", "ftp://kms", "http://a:b@kms", "http://kms/a", "http://kms:99999"] {
        assert!(crate::kms::parse_endpoint(url).is_err(), "{url}");
    }
    for url in ["http://kms", "https://kms:8443/", "http://[::1]:1"] {
        assert!(crate::kms::parse_endpoint(url).is_ok(), "{url}");
    }
    let error = Client::new("http://kms", "r", World::real(), |_| None).err().expect("no key");
    assert!(error.to_string().contains("AWS_ACCESS_KEY_ID"), "{error}");
}
