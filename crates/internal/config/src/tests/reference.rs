//! Checks that `docs/reference/configuration.md` and the Helm chart match the code.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    super::build::{FIELDS, NODE_FIELDS, TLS_FIELDS},
    *,
};

/// The default of each field that the reference lists.
fn documented() -> BTreeMap<String, String> {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/configuration.md");
    let text = std::fs::read_to_string(path).unwrap();
    let (_, fields) = text.split_once("\n## Nodes\n").unwrap();
    // Stop before the token fields, which belong to nested objects, and the options, which the binary's tests check.
    let (fields, _) = fields.split_once("\n### Tokens\n").unwrap();
    let rows = fields.lines().filter_map(|line| line.strip_prefix("| `")?.split_once("` | "));
    rows.map(|(name, rest)| (name.to_owned(), rest.split(" | ").nth(1).unwrap().to_owned()))
        .collect()
}

#[test]
fn the_reference_lists_every_field() {
    let listed = documented();
    let of = |prefix: &str, names: &[&str]| -> Vec<String> {
        names.iter().map(|name| format!("{prefix}{name}")).collect()
    };
    let plain = FIELDS.iter().copied().filter(|name| !["nodes", "tls"].contains(name));
    let plain: Vec<_> = plain.collect();
    let mut expected =
        [of("", &plain), of("nodes[].", NODE_FIELDS), of("tls.", &TLS_FIELDS)].concat();
    expected.sort_unstable();
    assert_eq!(listed.into_keys().collect::<Vec<_>>(), expected);
}

#[test]
fn the_reference_has_the_defaults_of_the_code() {
    let expected = with("").unwrap();
    let mut checked = 0;
    for (name, default) in documented() {
        let Some(value) = default.strip_prefix('`').and_then(|rest| rest.strip_suffix('`')) else {
            continue;
        };
        if name.starts_with("nodes[].") {
            assert_eq!((&*name, value), ("nodes[].weight", "1.0"));
            continue;
        }
        assert_eq!(with(&format!(", \"{name}\": {value}")).as_ref(), Ok(&expected), "{name}");
        checked += 1;
    }
    assert!(checked > 15, "only {checked} defaults are listed");
}

#[test]
fn the_example_of_the_reference_is_valid() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/configuration.md");
    let text = std::fs::read_to_string(path).unwrap();
    let example = text.split("```json\n").nth(1).and_then(|rest| rest.split("```").next());
    let secret = "\"cluster_secret\": \"0123456789abcdef0123456789abcdef\"";
    let example = example.unwrap().replace("\"cluster_secret_file\": \"secret\"", secret);
    let example = example.replace(r#"{"file": "client.token"}"#, r#""sesame""#);
    let config = ClusterConfig::parse(&example).unwrap();
    assert_eq!((config.nodes.len(), config.max_value_bytes), (3, 1 << 20));
}

#[test]
fn the_schema_of_the_helm_chart_has_every_field_with_its_types() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../deploy/helm/values.schema.json");
    let schema: serde_json::Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    let listed = schema["properties"]["config"]["properties"].as_object().unwrap();
    // The chart rejects the fields that it sets itself, with a better message than that of a schema.
    let template =
        std::fs::read_to_string(path.replace("values.schema.json", "templates/_config.tpl"))
            .unwrap();
    let managed = template.lines().find(|it| it.contains("range list")).unwrap();
    for (name, field) in listed.iter().filter(|(name, _)| !managed.contains(&format!("\"{name}\"")))
    {
        assert_eq!(field["type"], accepted_types(name), "{name}");
        for value in field["enum"].as_array().into_iter().flatten() {
            with(&format!(", \"{name}\": {value}")).unwrap();
        }
    }
    let listed: BTreeSet<_> = listed.keys().map(String::as_str).collect();
    assert_eq!(listed, FIELDS.iter().copied().collect());
}

/// The `type` of a field in a JSON schema, from the values for which the parser reports no wrong type.
fn accepted_types(name: &str) -> serde_json::Value {
    let samples = [
        ("boolean", "true", "not true"),
        ("integer", "1", "not a number"),
        ("string", "\"1s\"", "not a quoted string"),
        ("array", "[]", "not a list"),
    ];
    let accepted = samples.into_iter().filter(|(_, value, mismatch)| {
        !with(&format!(", \"{name}\": {value}")).is_err_and(|it| it.to_string().contains(mismatch))
    });
    match &accepted.map(|it| it.0).collect::<Vec<_>>()[..] {
        [one] => (*one).into(),
        several => several.into(),
    }
}
