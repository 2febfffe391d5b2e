//! `GET /`: identifies the service and lists its main endpoints. It requires no credentials, so it
//! reveals nothing about the cluster.

use hyper::header::HeaderMap;
use serde_json::json;

use super::{Answer, accept, answer, page};

const TEXT: &str = "\
This is a node of Quorate, a replicated key-value store.

/kv/{key}      PUT, GET, HEAD and DELETE a value: curl -X PUT --data-binary meow HOST/kv/cat
               POST ?add=1 increments a counter, and PATCH ?ttl_ms=5000 changes the expiry
/transaction   POST reads and writes of several keys, which take effect together
/ready         whether this node is ready to serve requests
/health        whether the process is running
/metrics       metrics for Prometheus
/ui            the web UI
/admin/status  the state of this node and its peers
";

/// Returns the index as text, JSON or HTML, according to `Accept`.
pub(super) fn index(headers: &HeaderMap) -> Answer {
    match accept::preferred(headers, &["text/plain", "application/json", "text/html"]) {
        "text/html" => page::page(),
        "application/json" => answer::json(&json!({
            "name": "quorate",
            "about": "a node of Quorate, a replicated key-value store",
            "paths": {
                "values": "/kv/{key}",
                "ready": "/ready",
                "health": "/health",
                "metrics": "/metrics",
                "page": "/ui",
                "status": "/admin/status",
            },
        })),
        _ => answer::text(TEXT),
    }
}
