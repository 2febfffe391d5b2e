//! `GET /ui`: the web console. It contains no data; its scripts fetch that through the HTTP API, like any other client.
//!
//! The scripts are ES modules that are served as they are written. `app.js` is the entry point.

use base64::{Engine, prelude::BASE64_STANDARD};
use hyper::{
    StatusCode,
    header::{CONTENT_SECURITY_POLICY, HeaderValue, REFERRER_POLICY},
};

use super::{Answer, answer, problem::Problem};

const HTML: &str = include_str!("page.html");

macro_rules! files {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!($name))),*] };
}

/// The name and content of each file under `/ui/`.
const FILES: &[(&str, &str)] = files![
    "page.css",
    "api.js",
    "app.js",
    "bytes.js",
    "chart.js",
    "collection.js",
    "collection-pager.js",
    "collection-view.js",
    "database.js",
    "dom.js",
    "top.js",
    "editor.js",
    "element.js",
    "format.js",
    "header.js",
    "key-list.js",
    "key-view.js",
    "listing.js",
    "nodes.js",
    "overview.js",
    "receipt.js",
    "replicas.js",
    "ring.js",
    "router.js",
    "siblings.js",
    "state.js",
    "tokens.js",
    "traffic.js",
    "value-view.js",
    "watch.js",
];

pub(super) fn page() -> Answer {
    let mut random = [0; 18];
    getrandom::fill(&mut random).expect("the system has random numbers");
    let nonce = BASE64_STANDARD.encode(random);
    // `'self'` would also allow stored values, which have the same origin and any content type.
    // Imported modules inherit the nonce.
    let policy = format!(
        "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; connect-src 'self'; \
         img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'"
    );
    let policy = HeaderValue::try_from(policy).expect("base64 is plain ASCII");
    let html = HTML.replace("{{nonce}}", &nonce);
    let mut answer =
        answer::with_body(StatusCode::OK, Some("text/html; charset=utf-8"), html.into());
    answer.headers_mut().insert(CONTENT_SECURITY_POLICY, policy);
    answer.headers_mut().insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    answer
}

/// `GET /ui/{file}`: a script or the style sheet.
pub(super) fn file(name: &str) -> Result<Answer, Problem> {
    let Some((_, text)) = FILES.iter().find(|(known, _)| *known == name) else {
        return Err(Problem::new(StatusCode::NOT_FOUND, "no such path"));
    };
    let media_type = if name.ends_with(".css") {
        "text/css; charset=utf-8"
    } else {
        "text/javascript; charset=utf-8"
    };
    Ok(answer::with_body(StatusCode::OK, Some(media_type), text.as_bytes().into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_response_allows_only_scripts_with_its_own_nonce() {
        let [one, other] = [page(), page()].map(|it| it.headers()[CONTENT_SECURITY_POLICY].clone());
        assert_ne!(one, other);
        let policy = one.to_str().unwrap();
        assert!(policy.starts_with("default-src 'none'; script-src 'nonce-"), "{policy}");
        assert!(!policy.contains("unsafe"), "{policy}");
    }

    #[test]
    fn every_imported_module_is_served() {
        for (name, text) in FILES {
            for import in text.split(" from './").skip(1) {
                let imported = import.split('\'').next().unwrap();
                assert!(file(imported).is_ok(), "{name} imports {imported}");
            }
        }
        assert!(file("mod.rs").is_err());
    }
}
