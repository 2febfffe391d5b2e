//! Formats layouts, and the plans of layout changes.

use std::fmt::Write as _;

use quorate_server::size;
use serde_json::Value;

/// Formats a plan for the operator: the old and new layouts, any risks, and the data that will move.
pub(super) fn describe(present: &Value, plan: &Value) -> String {
    let (from, to) = (shown(&present["nodes"], present), shown(&plan["after_nodes"], plan));
    let mut text = format!("from: {from}\nto:   {to}\n");
    let [n, r, w] = ["n", "r", "w"].map(|name| plan[name].as_u64().unwrap_or_default());
    if r + w <= n {
        text += "r + w is not greater than n, so a read may miss an acknowledged write\n";
    }
    if let Some(share) = plan["share_at_risk"].as_f64().filter(|share| *share > 0.0) {
        let percent = (share * 100.0).ceil();
        let _ = writeln!(
            text,
            "{percent} % of the keys may lose acknowledged writes: a write quorum of their owners is lost"
        );
    }
    for part in plan["moves"].as_array().into_iter().flatten() {
        let percent = part["share_of_copies"].as_f64().unwrap_or_default() * 100.0;
        let node = part["to"].as_str().unwrap_or_default();
        let _ = write!(text, "{node} receives {percent:.1} % of all copies");
        if let Some(bytes) = part["bytes"].as_u64() {
            let from = part["from"].as_array().into_iter().flatten().map(|from| {
                let bytes = from["bytes"].as_u64().unwrap_or_default();
                format!("{} from {}", size(bytes), from["node"].as_str().unwrap_or_default())
            });
            let from = from.collect::<Vec<_>>().join(", ");
            let _ = write!(text, ", about {}: {from}", size(bytes));
        }
        text.push('\n');
    }
    text + &warnings(plan)
}

/// Formats the warnings in a plan, one per line.
pub(super) fn warnings(plan: &Value) -> String {
    let warnings = plan["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str);
    warnings.map(|warning| format!("warning: {warning}\n")).collect()
}

/// Formats a layout on one line: `n1, n2 (weight 2, zone "b"), n3 with n=3 r=2 w=2`.
pub(super) fn shown(nodes: &Value, sizes: &Value) -> String {
    let nodes = nodes.as_array().into_iter().flatten().map(|node| {
        let id = node["id"].as_str().unwrap_or_default();
        let weight =
            node["weight"].as_f64().filter(|it| *it != 1.0).map(|it| format!("weight {it}"));
        let zone = node["zone"].as_str().map(|zone| format!("zone {zone:?}"));
        let details: Vec<_> = weight.into_iter().chain(zone).collect();
        if details.is_empty() { id.to_owned() } else { format!("{id} ({})", details.join(", ")) }
    });
    let nodes = nodes.collect::<Vec<_>>().join(", ");
    format!("{nodes} with n={} r={} w={}", sizes["n"], sizes["r"], sizes["w"])
}
