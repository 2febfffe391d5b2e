use std::collections::BTreeMap;

use jsonc_parser::{
    ast,
    common::{Range, Ranged},
};
use serde_json::{Map, Value};

use super::Place;

/// The maximum nesting depth of arrays and objects.
const MAX_DEPTH: usize = 16;

/// The line and column of each field in a JSON text, by path (such as `nodes[2].id`).
#[derive(Debug, Default)]
pub(super) struct Outline {
    places: BTreeMap<String, Place>,
    /// The paths of duplicate members, each with the position of the duplicate.
    pub(super) repeated: Vec<(String, Place)>,
    /// The position and message of the first value that is nested too deeply. The parser's own limit is higher.
    pub(super) fault: Option<(Place, &'static str)>,
}

impl Outline {
    /// Converts the syntax tree of `text` to a JSON value, and records the position of each field.
    pub(super) fn of(text: &str, parsed: ast::Value<'_>) -> (Value, Self) {
        let mut walk = Walk { text, outline: Self::default() };
        let value = walk.value(parsed, "", 0);
        (value, walk.outline)
    }

    /// Returns the position of the field at `path`, if it is present.
    pub(super) fn place(&self, path: &str) -> Option<Place> {
        self.places.get(path).copied()
    }
}

/// The path of member `name` of the object at `path`.
pub(super) fn member(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
}

/// The path of element `index` of the array at `path`.
pub(super) fn element(path: &str, index: usize) -> String {
    format!("{path}[{index}]")
}

struct Walk<'a> {
    text: &'a str,
    outline: Outline,
}

impl Walk<'_> {
    fn value(&mut self, parsed: ast::Value<'_>, path: &str, depth: usize) -> Value {
        if depth > MAX_DEPTH {
            self.fault(parsed.range(), "nested too deep");
            return Value::Null;
        }
        match parsed {
            ast::Value::StringLit(text) => text.value.into_owned().into(),
            // At this point, a number can fail to parse only by being too large.
            ast::Value::NumberLit(number) => {
                serde_json::from_str(number.value).unwrap_or_else(|_| f64::MAX.into())
            }
            ast::Value::BooleanLit(truth) => truth.value.into(),
            ast::Value::NullKeyword(_) => Value::Null,
            ast::Value::Array(array) => {
                let elements = array.elements.into_iter().enumerate().map(|(i, parsed)| {
                    let path = element(path, i);
                    let place = self.place(parsed.range());
                    self.outline.places.insert(path.clone(), place);
                    self.value(parsed, &path, depth + 1)
                });
                elements.collect()
            }
            ast::Value::Object(object) => {
                let mut members = Map::new();
                for property in object.properties {
                    let place = self.place(property.range());
                    let name = property.name.into_string();
                    let path = member(path, &name);
                    if self.outline.places.insert(path.clone(), place).is_some() {
                        self.outline.repeated.push((path.clone(), place));
                    }
                    members.insert(name, self.value(property.value, &path, depth + 1));
                }
                members.into()
            }
        }
    }

    fn fault(&mut self, range: Range, what: &'static str) {
        let place = self.place(range);
        self.outline.fault.get_or_insert((place, what));
    }

    fn place(&self, range: Range) -> Place {
        Place::of(self.text.as_bytes(), range.start)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::syntax::parse, *};

    fn outline(text: &str) -> Outline {
        parse(text).unwrap().1
    }

    #[test]
    fn every_field_has_its_place() {
        let outline = outline("{\n  \"a\": [1, {\"b\\u0063\": \"}\\\"\"}],\n\t\"d\" : null }\n");
        let found: Vec<_> =
            outline.places.iter().map(|(path, p)| (path.as_str(), p.line, p.column)).collect();
        assert_eq!(
            found,
            [("a", 2, 3), ("a[0]", 2, 9), ("a[1]", 2, 12), ("a[1].bc", 2, 13), ("d", 3, 2)]
        );
        assert!(outline.repeated.is_empty());
    }

    #[test]
    fn a_repeated_member_is_noticed() {
        let outline = outline("{\"a\": {\"x\": 1},\n \"a\": {\"x\": 2}}");
        let repeated: Vec<_> =
            outline.repeated.iter().map(|(path, p)| (path.as_str(), p.line)).collect();
        assert_eq!(repeated, [("a", 2), ("a.x", 2)]);
    }

    #[test]
    fn a_text_that_goes_on_in_the_next_line_is_a_fault() {
        let (place, what) = parse("{\"a\": 1,\n\"b\": \"x\n\"}").unwrap_err();
        assert_eq!(place, Some(Place { line: 2, column: 8 }));
        assert!(what.contains("closing \" is missing"), "{what}");
        assert!(parse("{\"a\": \"x\\n\"}").is_ok());
    }

    #[test]
    fn nesting_has_a_limit() {
        let nested = |depth: usize| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        assert!(parse(&nested(MAX_DEPTH + 1)).is_ok());
        for depth in [MAX_DEPTH + 2, 120, 30_000] {
            let (_, what) = parse(&nested(depth)).unwrap_err();
            assert!(what.contains("nested too deep"), "{what}");
        }
    }
}
