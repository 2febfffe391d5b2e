use super::*;

static TEMPLATES: [(&str, Route<'static>); 2] =
    [("/kv/{key}", Route::Kv { raw_key: "" }), ("/ui/{file}", Route::UiFile { name: "" })];

#[test]
fn the_reference_lists_every_path_with_its_methods_and_who_opens_it() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/http.md");
    let text = std::fs::read_to_string(file).unwrap();
    let table = text.split("## Paths").nth(1).unwrap().split("\n\n").nth(1).unwrap();
    let rows: Vec<Vec<_>> = table.lines().skip(2).map(|row| row.split(" | ").collect()).collect();
    let plain = |cell: &str| cell.replace(['|', '`'], "").trim().to_owned();
    for (path, route) in PATHS.iter().chain(&TEMPLATES) {
        let row = rows.iter().find(|row| plain(row[0]).split(", ").any(|it| it == *path));
        let row = row.unwrap_or_else(|| panic!("{path} is not in the reference"));
        if let Route::Planned(_) = route {
            continue;
        }
        let opened_by = match route.class() {
            Class::Open => "everyone",
            Class::Client => "clients",
            Class::Monitor => "monitors",
            Class::Operator => "operators",
            Class::Peer | Class::Stream | Class::Discovery => "peers",
        };
        let documented = (plain(row[1]), plain(row[2]));
        assert_eq!(documented, (route.methods().to_owned(), opened_by.to_owned()), "{path}");
    }
    let documented = rows.iter().map(|row| plain(row[0]).split(", ").count()).sum::<usize>();
    assert_eq!(documented, PATHS.len() + TEMPLATES.len(), "there are no others");
}

#[test]
fn the_openapi_document_has_every_path_with_its_methods() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/openapi.yaml");
    let text = std::fs::read_to_string(file).unwrap();
    let paths = text.split("\npaths:\n").nth(1).unwrap().split("\nsecurity:\n").next().unwrap();
    let mut documented = Vec::new();
    let mut path = "";
    for line in paths.lines() {
        match (line.len() - line.trim_start().len(), line.trim().strip_suffix(':')) {
            (2, Some(next)) => path = next,
            (4, Some("head" | "parameters") | None) => {}
            (4, Some(method)) => documented.push(format!("{} {path}", method.to_uppercase())),
            _ => {}
        }
    }
    let served = PATHS.iter().chain(&TEMPLATES);
    let served = served.filter(|(_, route)| !matches!(route, Route::Stream | Route::Planned(_)));
    let mut served: Vec<_> = served
        .flat_map(|(path, route)| {
            let methods = route.methods().split(", ").filter(|method| *method != "HEAD");
            methods.map(move |method| format!("{method} {path}"))
        })
        .collect();
    served.sort_unstable();
    documented.sort_unstable();
    assert_eq!(documented, served);
}

#[test]
fn paths_are_taken_as_they_come() {
    assert_eq!(Route::of("/kv//health"), Some(Route::Kv { raw_key: "/health" }));
    assert_eq!(Route::of("/kv/"), Some(Route::Kv { raw_key: "" }));
    for other in ["", "/kv", "//health", "/health/", "/debug/../health", "/%68ealth"] {
        assert_eq!(Route::of(other), None, "{other}");
    }
}
