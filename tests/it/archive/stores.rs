//! Directories and buckets pass the same tests.

use std::{
    io::{ErrorKind, Read, Write},
    path::Path,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use quorate_tests::{Minio, PATIENCE, S3Server, eventually, request_with};
use quorate_transfer::{ObjectReader, Purpose, Store, open_store, open_store_with};
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};

/// Larger than one part of an upload, and than one piece of a read.
const LARGE_BYTES: usize = 9 << 20;

fn check(store: &Arc<dyn Store>, has_conditions: bool) {
    for _ in 0..2 {
        let warnings = store.prepare(Purpose::Archive).unwrap();
        assert_eq!(warnings.len(), usize::from(!has_conditions), "{warnings:?}");
    }
    assert_eq!(store.prepare(Purpose::Backup).unwrap(), [""; 0]);
    store.check_name("lock").unwrap();
    store.discard_drafts(&|_| true, Duration::ZERO).unwrap();
    let names = || {
        let mut objects = store.list().unwrap();
        objects.retain(|it| it.name != "lock");
        objects.sort_by_key(|it| it.name.clone());
        objects.into_iter().map(|it| format!("{} {}", it.name, it.bytes)).collect::<Vec<_>>()
    };

    let name = "a b+c&d%";
    let bytes = Bytes::from("contents");
    (0..2).for_each(|_| store.put(name, &bytes).unwrap());
    assert_eq!(store.put(name, &"Contents".into()).unwrap_err().kind(), ErrorKind::AlreadyExists);
    assert_eq!((store.size(name).unwrap(), store.size("other").unwrap()), (Some(8), None));
    assert_eq!(store.read(name, 1..4).unwrap(), "ont");
    let failures = [(name, 4..9), (name, 9..10), ("other", 0..1)]
        .map(|(name, range)| store.read(name, range).unwrap_err().kind());
    assert_eq!(failures, [ErrorKind::UnexpectedEof, ErrorKind::UnexpectedEof, ErrorKind::NotFound]);

    let large: Vec<u8> = (0..=250).collect::<Vec<u8>>().repeat(LARGE_BYTES / 251);
    let draft = |name: &str, bytes: &[u8]| {
        let mut draft = store.create(name).unwrap();
        draft.write_all(bytes).and_then(|()| draft.finish()).unwrap();
        draft
    };
    let mut small = draft("first", b"small");
    let mut big = draft("large", &large);
    let similar = [&[1], &large[1..]].concat();
    let mut rival = draft("large", &similar);
    let mut abandoned = draft("abandoned", &large);
    assert!(small.rename("second") && small.commit().is_ok());
    assert_eq!([big.commit().ok(), big.commit().ok()], [Some(()); 2]);
    assert_eq!(rival.commit().unwrap_err().kind(), ErrorKind::AlreadyExists);
    drop(rival);
    store.discard_drafts(&|it| it == "abandoned", Duration::ZERO).unwrap();
    assert_eq!(abandoned.commit().unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(names(), [format!("{name} 8"), format!("large {}", large.len()), "second 5".into()]);
    let mut read = Vec::new();
    ObjectReader::new(store, "large", large.len() as u64).read_to_end(&mut read).unwrap();
    assert!(read == large);

    [name, name, "large"].iter().for_each(|name| store.delete(name).unwrap());
    assert_eq!(names(), ["second 5"]);
}

#[test]
fn a_directory_is_a_store() {
    let directory = tempfile::tempdir().unwrap();
    check(&open_store(&directory.path().join("new/archive")).unwrap(), true);
}

#[test]
#[ignore = "slow"]
fn a_bucket_with_an_object_lock_is_a_store() {
    let Some(minio) = Minio::start(None) else { return };
    let endpoint = format!("http://{}", minio.addr());
    let bucket =
        Bucket::new(endpoint.parse().unwrap(), UrlStyle::Path, "locked", "us-east-1").unwrap();
    let credentials = Credentials::new(Minio::CREDENTIALS.0, Minio::CREDENTIALS.1);
    let header = "x-amz-bucket-object-lock-enabled";
    let rule = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>\
        <Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
    let mut create = bucket.create_bucket(&credentials);
    let mut retain = bucket.create_bucket(&credentials);
    create.headers_mut().insert(header, "true");
    retain.query_mut().insert("object-lock", "");
    for (action, body) in [(create, ""), (retain, rule)] {
        let url = action.sign(Duration::from_mins(10));
        let header = format!("{header}: true");
        let headers = if body.is_empty() { vec![&*header] } else { Vec::new() };
        eventually("the bucket is set up", 4 * PATIENCE, || {
            request_with(
                minio.addr(),
                "PUT",
                &url.as_str()[endpoint.len()..],
                &headers,
                body.as_bytes(),
            )
            .is_ok_and(|it| it.status == 200)
        });
    }

    let variables = minio.variables();
    let open = |url| {
        open_store_with(Path::new(url), &|name| {
            variables.iter().find(|it| it.0 == name).map(|it| it.1.clone())
        })
        .unwrap()
    };
    // These are neither listed nor disturbed.
    for url in ["s3://locked/a b+é/archive/nested", "s3://locked/a b+é/archive2"] {
        open(url).put("neighbor", &"1".into()).unwrap();
    }
    check(&open("s3://locked/a b+é/archive/"), true);
    let mut upload = open("s3://locked/uploading").create("first").unwrap();
    upload.write_all(&vec![0; LARGE_BYTES]).and_then(|()| upload.finish()).unwrap();
    for (url, name, collides) in [
        ("s3://locked", "uploading", true),
        ("s3://locked/a b+é", "archive2", true),
        ("s3://locked/a b+é/archive2/neighbor", "lock", true),
        ("s3://locked/a b+é", "arch", false),
        ("s3://locked/a b+é/archive", "lock", false),
    ] {
        assert_eq!(open(url).check_name(name).is_err(), collides, "{url}/{name}");
    }
    assert!(open("s3://missing").list().unwrap_err().to_string().contains("NoSuchBucket"));
}

/// Creates a bucket, and opens a prefix in it.
fn new_store(server: &S3Server) -> Arc<dyn Store> {
    let endpoint = format!("http://{}", server.addr());
    let (key, secret) = Minio::CREDENTIALS;
    let bucket =
        Bucket::new(endpoint.parse().unwrap(), UrlStyle::Path, "bucket", "us-east-1").unwrap();
    let url = bucket.create_bucket(&Credentials::new(key, secret)).sign(Duration::from_mins(10));
    eventually("the bucket is created", 4 * PATIENCE, || {
        request_with(server.addr(), "PUT", &url.as_str()[endpoint.len()..], &[], b"")
            .is_ok_and(|it| it.status == 200)
    });
    let variables = [
        ("AWS_ENDPOINT_URL", &*endpoint),
        ("AWS_ACCESS_KEY_ID", key),
        ("AWS_SECRET_ACCESS_KEY", secret),
    ];
    let get = |name: &str| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned());
    // After its first write, SeaweedFS blocks others until it is 15 seconds old. They time out, and can land after their retry was deleted.
    let other = open_store_with(Path::new("s3://bucket/ready"), &get).unwrap();
    for name in ["first", "second"] {
        other.put(name, &vec![0; 1 << 20].into()).unwrap();
    }
    let store = open_store_with(Path::new("s3://bucket/a b+é/archive"), &get).unwrap();
    store.check_name("lock").unwrap();
    assert_eq!(store.list().unwrap(), []);
    store
}

#[test]
#[ignore = "needs SeaweedFS; run `.ci/run stores`"]
fn manual_seaweedfs_is_a_store() {
    let server = S3Server::seaweedfs();
    check(&new_store(&server), true);
}

#[test]
#[ignore = "needs rclone; run `.ci/run stores`"]
fn manual_rclone_is_a_store() {
    let server = S3Server::rclone();
    check(&new_store(&server), false);
}
