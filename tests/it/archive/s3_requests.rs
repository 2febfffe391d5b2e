//! The requests to a bucket and to the sources of credentials, against scripted servers.

use std::{
    fs,
    io::{BufRead, BufReader, ErrorKind, Read, Write},
    mem::take,
    net::TcpListener,
    path::Path,
    sync::{Arc, Mutex},
    thread,
};

use quorate_tests::{Cluster, PATIENCE, eventually, run_in};
use quorate_transfer::{Store, open_store_with};

pub(super) const KEYS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "hidden")];
/// In place of a response, this closes the connection.
const DROP: &str = "";
const STORED: &str = "200\r\netag: 1|";
const COMPLETED: &str = "200|<CompleteMultipartUploadResult></CompleteMultipartUploadResult>";

/// An HTTP server that records each request as text.
pub(super) struct Server {
    pub(super) url: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Server {
    /// `respond` returns the status with any headers, a `|`, and the body.
    fn start(mut respond: impl FnMut(&str) -> String + Send + 'static) -> Self {
        Self::with_bodies(move |request, _| {
            respond(request).split_once('|').map(|(head, body)| (head.into(), body.into()))
        })
    }

    /// Like [`start`](Self::start), with whole and binary bodies.
    pub(super) fn with_bodies(
        mut respond: impl FnMut(&str, Vec<u8>) -> Option<(String, Vec<u8>)> + Send + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Self {
            url: format!("http://{}", listener.local_addr().unwrap()),
            requests: Arc::default(),
        };
        let requests = Arc::clone(&server.requests);
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten().map(BufReader::new) {
                let mut request = String::new();
                while stream.read_line(&mut request).is_ok_and(|length| length > 2) {}
                let length = request
                    .lines()
                    .find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
                let mut body = Vec::new();
                stream.by_ref().take(length.unwrap_or(0)).read_to_end(&mut body).unwrap();
                request += &String::from_utf8_lossy(&body[..body.len().min(1_000)]);
                let response = respond(&request, body);
                requests.lock().unwrap().push(request);
                if let Some((head, body)) = response {
                    let (status, headers) = head.split_at(3);
                    let length = body.len();
                    let text = format!(
                        "HTTP/1.1 {status} X{headers}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n"
                    );
                    drop(stream.get_mut().write_all(&[text.as_bytes(), &body].concat()));
                }
            }
        });
        server
    }

    fn scripted(responses: &[&str]) -> Self {
        let mut responses =
            responses.iter().map(ToString::to_string).collect::<Vec<_>>().into_iter();
        Self::start(move |_| responses.next().unwrap_or_else(|| "400|the script has ended".into()))
    }

    /// A store on this server. It never asks the real metadata service.
    pub(super) fn store(&self, variables: &[(&str, &str)]) -> Arc<dyn Store> {
        let own =
            [("AWS_ENDPOINT_URL", &*self.url), ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*self.url)];
        let get = |name: &str| {
            variables.iter().chain(&own).find(|it| it.0 == name).map(|it| it.1.to_owned())
        };
        open_store_with(Path::new("s3://bucket/p"), &get).unwrap()
    }

    fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

fn error(status: u16, code: &str) -> String {
    format!(
        "{status}|<Error><Code>{code}</Code><Message>no</Message><Detail>hidden</Detail></Error>"
    )
}

fn page(name: &str, next: Option<&str>) -> String {
    let next = next.map_or("<IsTruncated>false</IsTruncated>".into(), |it| {
        format!(
            "<IsTruncated>true</IsTruncated><NextContinuationToken>{it}</NextContinuationToken>"
        )
    });
    format!(
        "200|<ListBucketResult>{next}<Contents><Key>p/{name}</Key><Size>1</Size></Contents></ListBucketResult>"
    )
}

#[test]
fn a_listing_has_every_page_despite_throttling_and_cut_responses() {
    let first = page("a", Some("x+/="));
    let last = page("b", None);
    let cut = last.split_once("<Contents>").unwrap().0;
    let server = Server::scripted(&[
        &error(503, "SlowDown"),
        &first,
        DROP,
        "429|",
        cut,
        &error(500, "InternalError"),
        &last,
    ]);
    let names: Vec<_> = server.store(&KEYS).list().unwrap().into_iter().map(|it| it.name).collect();
    assert_eq!(names, ["a", "b"]);
    assert!(server.requests()[6].contains("continuation-token=x%2B%2F%3D&"));

    let endless = Server::scripted(&[&first, &first]);
    assert!(endless.store(&KEYS).list().is_err());
}

#[test]
fn a_write_whose_response_was_lost_is_told_from_that_of_another_follower() {
    for (stored, outcome) in [("own", None), ("two", Some(ErrorKind::AlreadyExists))] {
        let head = format!("{STORED}{stored}");
        let body = format!("206|{stored}");
        let server = Server::scripted(&[
            DROP,
            &error(409, "ConditionalRequestConflict"),
            "412|",
            &head,
            &body,
        ]);
        assert_eq!(
            server.store(&KEYS).put("name", &"own".into()).err().map(|it| it.kind()),
            outcome
        );
        assert!(
            server.requests()[..3]
                .iter()
                .all(|it| it.contains("if-none-match: *") && it.contains("content-md5: "))
        );
    }
}

#[test]
fn write_only_credentials_tell_an_unknown_outcome_from_an_existing_object() {
    let denied = error(403, "AccessDenied");
    let script = [DROP, "412|", &denied, &denied, &denied];
    for (script, cause) in [(&script[..], "response was lost"), (&script[1..], "exists already")] {
        let error = Server::scripted(script).store(&KEYS).put("name", &"own".into()).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
}

#[test]
fn the_page_of_a_gateway_is_neither_a_write_nor_an_object() {
    let page = "200|<html>maintenance</html>";
    let throttled = error(400, "ThrottlingException");
    let server = Server::scripted(&[page, "200|", &throttled, STORED, page, "206|own"]);
    let store = server.store(&KEYS);
    store.put("name", &"own".into()).unwrap();
    assert_eq!(server.requests().len(), 4);
    assert_eq!(store.read("name", 0..3).unwrap(), "own");
}

#[test]
fn only_the_specified_result_and_an_object_complete_an_upload() {
    let page = "200\r\netag: 1|<html>maintenance</html>";
    let failed = error(200, "InternalError");
    let (server, _, error) = complete(&[&failed, page, "202|", COMPLETED], true);
    let parts = "<PartNumber>2</PartNumber><ETag>1</ETag>";
    assert_eq!(
        (error, server.requests().iter().filter(|it| it.contains(parts)).count()),
        (None, 4)
    );
    assert_eq!(complete(&[COMPLETED], false).2, Some(ErrorKind::NotFound));
}

/// Uploads two parts, and returns the result of completing the upload with these responses. With `is_stored`, the object
/// appears after the last one, and one look later if that is an error.
fn complete(responses: &[&str], is_stored: bool) -> (Server, Arc<dyn Store>, Option<ErrorKind>) {
    let mut responses: Vec<_> = responses.iter().rev().map(ToString::to_string).collect();
    let mut token = String::new();
    let mut is_late = responses[0] != COMPLETED;
    let mut is_busy = true;
    let server = Server::start(move |request| match request.split_once(' ').unwrap().0 {
        "POST" if token.is_empty() => {
            token.extend(request.lines().find(|it| it.starts_with("x-amz-meta-")));
            "200|<Result><UploadId>u</UploadId></Result>".into()
        }
        "POST" => responses.pop().unwrap(),
        "HEAD" if !is_stored || !responses.is_empty() || take(&mut is_late) => "404|".into(),
        "HEAD" => format!("200\r\netag: 1\r\n{token}|"),
        _ if take(&mut is_busy) => error(503, "SlowDown"),
        _ => STORED.into(),
    });
    let store = server.store(&[KEYS[0], KEYS[1], ("AWS_SSE_KMS_KEY_ID", "alias/backups")]);
    let mut draft = store.create("name").unwrap();
    draft.write_all(&vec![0; (8 << 20) + 1]).and_then(|()| draft.finish()).unwrap();
    let error = draft.commit().err().map(|it| it.kind());
    (server, store, error)
}

#[test]
#[ignore = "slow"]
fn a_backup_begins_a_new_upload_after_a_conflict() {
    let cluster = Cluster::of(1).start();
    let mut uploads = 0;
    for key in 0..9 {
        cluster.node("n1").put(key.to_string(), "a".repeat(1_000_000)).expect_status(204);
    }
    let server = Server::start(move |request| match request.split_once(' ').unwrap().0 {
        "POST" if request.contains("?uploads") => {
            uploads += 1;
            format!("200|<R><UploadId>{uploads}</UploadId></R>")
        }
        "POST" if request.contains("uploadId=1") => error(409, "ConditionalRequestConflict"),
        "POST" => COMPLETED.into(),
        "PUT" => STORED.into(),
        _ => error(403, "AccessDenied"),
    });
    let env = [
        KEYS[0],
        KEYS[1],
        ("AWS_ENDPOINT_URL_S3", &server.url),
        ("AWS_CONFIG_FILE", "/dev/null"),
        ("no_proxy", "*"),
    ];
    let done = run_in(cluster.folder(), &["backup", "--all", "--quick", "s3://bucket/a"], &env);
    assert!(done.code == Some(0) && done.stderr.contains("starts again"), "{done:?}");
    assert_eq!(server.requests().iter().filter(|it| it.starts_with("POST")).count(), 4);
}

#[test]
fn a_completion_that_outlasts_a_gateway_is_awaited() {
    assert_eq!(complete(&["504|", &error(404, "NoSuchUpload")], true).2, None);
}

#[test]
fn only_the_first_request_for_an_object_asks_for_encryption() {
    let (server, store, _) = complete(&[COMPLETED], true);
    store.put("other", &"bytes".into()).unwrap();
    for request in server.requests() {
        let is_first = request.contains("?uploads") || request.contains("/other");
        let headers = ["encryption: aws:kms", "kms-key-id: alias/backups"];
        assert_eq!(headers.map(|it| request.contains(it)), [is_first; 2], "{request}");
    }
}

#[test]
fn a_file_that_is_too_large_for_one_request_is_uploaded_in_parts() {
    let mut is_stored = false;
    let server = Server::start(move |request| match request.split_once(' ').unwrap().0 {
        "PUT" if !request.contains("partNumber") => "413|".into(),
        "POST" if request.contains("?uploads") => "200|<R><UploadId>u</UploadId></R>".into(),
        "POST" => {
            is_stored = true;
            COMPLETED.into()
        }
        "HEAD" if !is_stored => "404|".into(),
        _ => STORED.into(),
    });
    server.store(&KEYS).put("name", &vec![0; (8 << 20) + 1].into()).unwrap();
}

#[test]
fn a_range_is_located_by_the_response_and_a_wrong_one_is_not_damage() {
    let part = |range, body| format!("206\r\ncontent-range: bytes {range}/9|{body}");
    let server = Server::scripted(&[&part("0-2", "abc"), &part("3-5", "def"), &part("3-5", "def")]);
    let store = server.store(&KEYS);
    assert_eq!(store.read("name", 1..5).unwrap(), "bcde");
    assert_eq!(store.read("name", 0..3).unwrap_err().kind(), ErrorKind::PermissionDenied);
}

#[test]
fn a_proxy_gets_the_requests_for_the_store_but_not_those_for_an_agent() {
    let proxy = Server::scripted(&["204|"]);
    let server = Server::scripted(&[r#"200|{"AccessKeyId":"k","SecretAccessKey":"s"}"#, "204|"]);
    let url = proxy.url.replace("//", "//a:b@");
    let agent = format!("{}/agent", server.url);
    server
        .store(&[("HTTP_PROXY", &url), ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &agent)])
        .delete("name")
        .unwrap();
    server
        .store(&[KEYS[0], KEYS[1], ("HTTP_PROXY", &url), ("NO_PROXY", "127.0.0.1")])
        .delete("name")
        .unwrap();
    let [request] = &proxy.requests()[..] else { panic!("{:?}", proxy.requests()) };
    assert!(request.starts_with(&format!("DELETE {}/bucket/p/name ", server.url)), "{request}");
    assert!(request.contains("proxy-authorization: Basic YTpi"), "{request}");
}

#[test]
fn a_rejected_upload_is_lost_so_that_the_follower_does_not_retry_it() {
    let (.., error) = complete(&[&error(400, "InvalidPart")], false);
    assert_eq!(error, Some(ErrorKind::NotFound));
}

#[test]
fn an_upload_whose_response_was_lost_is_told_from_a_rival_and_the_loser_is_aborted() {
    for (suffix, outcome) in [("", None), ("0", Some(ErrorKind::AlreadyExists))] {
        let mut token = String::new();
        let mut completions = [DROP, "412|"].into_iter();
        let server = Server::start(move |request| match request.split_once(' ').unwrap().0 {
            "POST" if token.is_empty() => {
                token.extend(request.lines().find(|it| it.starts_with("x-amz-meta-")));
                "200|<Result><UploadId>u</UploadId></Result>".into()
            }
            "POST" => completions.next().unwrap().into(),
            "HEAD" if completions.len() > 0 => "404|".into(),
            "HEAD" => format!("200\r\netag: 1\r\n{token}{suffix}|"),
            _ => STORED.into(),
        });
        let mut draft = server.store(&KEYS).create("name").unwrap();
        draft.write_all(&vec![0; (8 << 20) + 1]).and_then(|()| draft.finish()).unwrap();
        assert_eq!(draft.commit().err().map(|it| it.kind()), outcome);
        drop(draft);
        assert_eq!(server.requests().last().unwrap().starts_with("DELETE"), outcome.is_some());
    }
}

#[test]
fn a_name_is_accepted_if_the_credentials_cannot_check_it() {
    Server::start(|_| error(403, "AccessDenied")).store(&KEYS).check_name("name").unwrap();
}

#[test]
fn conditions_stay_in_use_if_only_uploads_in_parts_lack_them() {
    let (server, store, error) = complete(&["501|", COMPLETED], true);
    assert_eq!(error, None);
    store.put("other", &"bytes".into()).unwrap();
    assert!(server.requests().last().unwrap().contains("if-none-match: *"));
}

#[test]
fn a_listing_tells_a_missing_object_from_a_forbidden_one() {
    for (listed, size) in [("name2", Ok(None)), ("name", Err(ErrorKind::PermissionDenied))] {
        let server = Server::scripted(&["403|", &error(403, "AccessDenied"), &page(listed, None)]);
        assert_eq!(server.store(&KEYS).size("name").map_err(|it| it.kind()), size);
        let server = Server::scripted(&[&error(403, "AccessDenied"), &page(listed, None)]);
        let kind = server.store(&KEYS).read("name", 0..1).unwrap_err().kind();
        assert_eq!(kind, size.err().unwrap_or(ErrorKind::NotFound));
    }
}

#[test]
fn a_retry_leaves_a_connection_that_returns_errors() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for (stream, status) in listener.incoming().flatten().zip([503, 204]) {
            thread::spawn(move || {
                for _ in
                    BufReader::new(&stream).lines().map_while(Result::ok).filter(String::is_empty)
                {
                    drop(write!(&stream, "HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n"));
                }
            });
        }
    });
    Server { url, requests: Arc::default() }.store(&KEYS).delete("name").unwrap();
}

#[test]
fn a_wrong_region_and_a_wrong_clock_are_corrected_and_a_rejection_has_no_secret() {
    let server = Server::scripted(&[
        "301\r\nx-amz-bucket-region: eu-west-3|",
        "403\r\ndate: Sun, 09 Sep 2001 01:46:40 GMT|",
        &error(403, "AccessDenied"),
    ]);
    let store = server.store(&[KEYS[0], KEYS[1], ("AWS_SESSION_TOKEN", "hidden-token")]);
    let rejection = store.delete("name").unwrap_err();
    assert_eq!(
        (rejection.kind(), &*rejection.to_string()),
        (ErrorKind::PermissionDenied, "status 403 AccessDenied: no")
    );
    let last = &server.requests()[2];
    assert!(
        last.contains("id/20010909/eu-west-3/s3")
            && last.contains("x-amz-security-token: hidden-token")
            && last.starts_with("DELETE /bucket/p/name HTTP"),
        "{last}"
    );
}

#[test]
fn temporary_credentials_are_renewed_when_they_expire_and_when_they_are_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let token_file = directory.path().join("token").display().to_string();
    for source in ["web identity", "container", "instance"] {
        fs::write(&token_file, "first.token\n").unwrap();
        let mut issued = 0;
        let server = Server::start(move |request| {
            let line = request.lines().next().unwrap();
            let mut issue = |proof: &str| {
                assert!(request.contains(proof), "{request}");
                issued += 1;
                // Only the second ones expire within the test.
                (
                    format!("key{issued}"),
                    if issued == 2 { soon() } else { "2999-01-01T00:00:00Z".into() },
                )
            };
            let json = |(key, expiry): (String, String)| {
                format!(
                    r#"200|{{"AccessKeyId":"{key}","SecretAccessKey":"s","Token":"t","Expiration":"{expiry}"}}"#
                )
            };
            match line.rsplit_once(' ').unwrap().0 {
                "POST /" => {
                    let (key, expiry) = issue(
                        "RoleArn=arn%3Arole&RoleSessionName=quorate&WebIdentityToken=first%2Etoken",
                    );
                    format!(
                        "200|<R><AccessKeyId>{key}</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>{expiry}</Expiration></R>"
                    )
                }
                "GET /agent" => json(issue("authorization: first.token\r")),
                "PUT /latest/api/token" => "200|session".into(),
                "GET /latest/meta-data/iam/security-credentials/" => "200|role\n".into(),
                "GET /latest/meta-data/iam/security-credentials/role" => {
                    json(issue("x-aws-ec2-metadata-token: session"))
                }
                _ if request.contains("Credential=key1") => error(400, "ExpiredToken"),
                _ => "204|".into(),
            }
        });
        let agent = format!("{}/agent", server.url);
        let store = server.store(&match source {
            "web identity" => {
                vec![("AWS_WEB_IDENTITY_TOKEN_FILE", &*token_file), ("AWS_ROLE_ARN", "arn:role")]
            }
            "container" => vec![
                ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*agent),
                ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &*token_file),
            ],
            _ => Vec::new(),
        });
        eventually(source, PATIENCE, || {
            store.delete("name").unwrap();
            server.requests().last().unwrap().contains("Credential=key3")
        });
    }
}

/// The RFC 3339 time in one to two seconds.
fn soon() -> String {
    jiff::Timestamp::from_second(super::now_s().cast_signed() + 2).unwrap().to_string()
}

#[test]
fn a_profile_has_the_keys_and_the_region_and_no_other_source_replaces_it() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join(".aws")).unwrap();
    let write =
        |name: &str, text: &str| fs::write(directory.path().join(".aws").join(name), text).unwrap();
    write(
        "config",
        "[default]\nregion = wrong\n[profile backup]\nregion = eu-north-1\n[profile sso]\nsso_account_id = 1\n",
    );
    write("credentials", "# keys\n[backup]\naws_access_key_id = own\naws_secret_access_key = s\n");
    let server = Server::scripted(&["204|"]);
    let home = ("HOME", directory.path().to_str().unwrap());
    server.store(&[home, ("AWS_PROFILE", "backup")]).delete("name").unwrap();
    let error = server.store(&[home, ("AWS_PROFILE", "sso")]).delete("name").unwrap_err();
    assert!(error.to_string().contains("uses sso_account_id"), "{error}");
    let [request] = &server.requests()[..] else { panic!("{:?}", server.requests()) };
    assert!(request.contains("Credential=own/") && request.contains("/eu-north-1/"), "{request}");
}
