//! `docs/reference/configuration.md` has the options and variables that the program has.

use super::quorate;

#[test]
fn the_reference_has_the_option_and_the_variable_of_each_field() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/configuration.md");
    let text = std::fs::read_to_string(path).unwrap();
    let (fields, options) = text.split_once("\n## Options\n").unwrap();
    // What stands in backquotes in each row.
    let rows = |text: &str| -> Vec<Vec<String>> {
        let rows = text.lines().filter(|line| line.starts_with("| `"));
        rows.map(|row| row.split('`').skip(1).step_by(2).map(str::to_owned).collect()).collect()
    };
    let (fields, options) = (rows(fields), rows(options));
    let help = String::from_utf8(quorate(&["serve", "--help"]).stdout).unwrap();
    let shown: Vec<_> = help.split("      --").skip(1).collect();
    let name = |text: &str| text.split([' ', '\n']).next().unwrap().to_owned();
    for row in &options {
        let option = name(row[0].strip_prefix("--").unwrap());
        let shown = shown.iter().find(|shown| name(shown) == option);
        let variable =
            shown.and_then(|shown| shown.split("[env: ").nth(1)?.split(['=', ']']).next());
        assert_eq!(variable, Some(&*row[1]), "--{option}");
    }
    // An option that is called like a field stands for it.
    for option in shown.iter().map(|shown| name(shown)) {
        let field = option.replace('-', "_");
        let stands_for =
            |row: &Vec<String>| row[0] == field || row[0].starts_with(&format!("{field}_"));
        let is_listed = options.iter().any(|row| name(&row[0]) == format!("--{option}"));
        assert!(!fields.iter().any(stands_for) || is_listed, "--{option} is missing");
    }
}
