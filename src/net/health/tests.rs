//! Health checks against loopback servers.

use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpSocket};

use super::*;
use crate::net::http::mock;
use crate::package::parse;

const PATIENT: Duration = Duration::from_secs(60);
const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\nstatus: UP";

fn resource(keys: &str) -> Resource {
    let text = format!(
        "name = \"p\"\nnodes = [\"n\"]\n[[resource]]\nkind = \"program\"\ncommand = [\"/x\"]\ncheck = {{ {keys} }}"
    );
    parse("p", &text).unwrap().resources.remove(0)
}

/// Runs `check = { KEYS }`. The file `/file` has the given content.
async fn run(keys: &str, file: &str, within: Duration) -> Result<(), String> {
    let result = match resource(keys).check.unwrap().question {
        CheckMethod::Http(page) => http(&page, within).await,
        CheckMethod::Request(check) => request(&check, &[("/file".to_owned(), file.to_owned())].into(), within).await,
        other => panic!("{other:?}"),
    };
    assert!(!format!("{result:?}").contains("SECRET"), "{result:?}");
    result
}

#[tokio::test]
async fn the_status_and_body_decide_the_result() {
    for (response, keys, failure) in [
        (OK, "", None),
        (OK, "status = 204", Some("returned 200 instead of 204")),
        (OK, "status = \"2xx\"", None),
        (OK, "status = [\"300-399\", 401]", Some("returned 200 instead of 300-399 or 401")),
        ("HTTP/1.1 302 x\r\nlocation: /\r\ncontent-length: 0\r\n\r\n", "status = 302", None),
        (OK, "body = \"UP\", body_regex = '^status:\\s+UP$'", None),
        (OK, "body = \"DOWN\"", Some("does not contain")),
        (OK, "body_regex = '^UP'", Some("does not match")),
        ("HTTP/1.0 200 OK\r\nconnection: close\r\n\r\nUP", "body = \"UP\"", None),
        ("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 9\r\n\r\nUP", "", Some("incomplete response")),
        ("220 mail ready\r\n", "", Some("did not return a valid HTTP response")),
    ] {
        let (address, _) = mock::serve(&[response], None).await;
        let result = run(&format!("http = \"http://{address}/SECRET?t=SECRET\", {keys}"), "", PATIENT).await;
        match failure {
            None => assert_eq!(result, Ok(()), "{keys}"),
            Some(expected) => assert!(result.as_ref().is_err_and(|why| why.contains(expected)), "{keys}: {result:?}"),
        }
    }
}

#[tokio::test]
async fn the_timeout_covers_the_body_up_to_the_size_limit() {
    let head = "HTTP/1.1 200 OK\r\ncontent-length: 9999999\r\n\r\n";
    for response in ["", head] {
        let (address, _) = mock::serve(&[response], None).await;
        let why = run(&format!("http = \"http://{address}/\""), "", Duration::from_millis(300)).await.unwrap_err();
        assert!(why.ends_with("within 300ms"), "{why}");
    }
    let (address, _) = mock::serve(&[&format!("{head}{}", "x".repeat(BODY_MAX_BYTES))], None).await;
    assert_eq!(run(&format!("http = \"http://{address}/\""), "", PATIENT).await, Ok(()));
}

#[tokio::test]
async fn headers_and_credentials_are_sent() {
    let (address, mut requests) = mock::serve(&[OK], None).await;
    for (user, keys, header) in [
        ("", "", format!("host: {address}")),
        ("", "server_name = \"web.test\"", format!("host: web.test:{}", address.port())),
        ("", "headers = { Host = \"other\" }", "host: other".to_owned()),
        ("", "headers = { X-Key = { file = \"/file\" } }", "x-key: p@ss".to_owned()),
        ("", "token = { file = \"/file\" }", "authorization: Bearer p@ss".to_owned()),
        ("", "username = \"bot\", password = { file = \"/file\" }", "authorization: Basic Ym90OnBAc3M=".to_owned()),
        ("bot:p%40ss@", "", "authorization: Basic Ym90OnBAc3M=".to_owned()),
    ] {
        run(&format!("http = \"http://{user}{address}?a=b\", {keys}"), "p@ss", PATIENT).await.unwrap();
        let request = requests.recv().await.unwrap();
        assert!(
            request.starts_with("GET /?a=b HTTP/1.1\r\n") && request.contains(&format!("{header}\r\n")),
            "{request}"
        );
        assert_eq!(request.matches("host: ").count(), 1, "{request}");
    }
    let keys = format!("http = \"http://{address}\", headers = {{ X-Key = {{ file = \"/file\" }} }}");
    assert!(run(&keys, "SECRET\r\nX-Other: 1", PATIENT).await.unwrap_err().contains("invalid characters"));
}

#[tokio::test]
async fn https_verifies_the_certificate_unless_told_otherwise() {
    let (tls, own) = mock::self_signed("web.test");
    let (_, other) = mock::self_signed("web.test");
    let (address, _) = mock::serve(&[OK], Some(tls)).await;
    for (keys, file, passes) in [
        ("ca_file = \"/file\", server_name = \"web.test\"", own.as_str(), true),
        ("ca_file = \"/file\", server_name = \"other.test\"", &own, false),
        ("ca_file = \"/file\"", &own, false),
        ("ca_file = \"/file\", server_name = \"web.test\"", &other, false),
        ("ca_file = \"/file\", server_name = \"web.test\"", "not PEM", false),
        ("server_name = \"web.test\"", "", false),
        ("insecure = true", "", true),
    ] {
        let result = run(&format!("http = \"https://{address}/\", {keys}"), file, PATIENT).await;
        assert_eq!(result.is_ok(), passes, "{keys}: {result:?}");
        assert!(result.err().is_none_or(|why| why.contains("certificate")), "{keys}");
    }
}

#[tokio::test]
async fn a_port_passes_only_while_something_listens() {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    let refused = Err(format!("nothing is listening on {address}"));
    assert_eq!(tcp(address, PATIENT).await, refused);
    assert_eq!(run(&format!("http = \"http://{address}\""), "", PATIENT).await, refused);
    let _listener = socket.listen(1).unwrap();
    assert_eq!(tcp(address, PATIENT).await, Ok(()));
}

#[tokio::test]
async fn a_verified_certificate_is_reported_two_weeks_before_it_expires() {
    let (address, _) = mock::serve(&[OK], Some(mock::self_signed("web.test").0)).await;
    let expiry = rcgen::CertificateParams::default().not_after.unix_timestamp().cast_unsigned();
    for (keys, days_left, warns) in
        [("ca_file = \"/file\"", 15, false), ("ca_file = \"/file\"", 13, true), ("insecure = true", 13, false)]
    {
        let resource = resource(&format!("http = \"https://{address}/\", {keys}"));
        let found = certificate_warning(&resource, WallMillis((expiry - days_left * 86_400) * 1000), PATIENT).await;
        assert_eq!(found.is_some_and(|finding| finding.is_warning()), warns, "{keys}, {days_left} days");
    }
}

#[tokio::test]
async fn a_refused_handshake_names_the_supported_ciphers_and_keys() {
    const HANDSHAKE_FAILURE: [u8; 7] = [21, 3, 3, 0, 2, 2, 40];
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let keys = format!("http = \"https://{}/\", insecure = true", listener.local_addr().unwrap());
    let refuse = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(&HANDSHAKE_FAILURE).await.unwrap();
        stream
    };
    let (result, _open) = tokio::join!(run(&keys, "", PATIENT), refuse);
    let why = result.unwrap_err();
    assert!(why.contains("AES-GCM") && why.contains("P-521"), "{why}");
}
