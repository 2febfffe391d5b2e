//! Finds elements in the responses of S3 and STS. None of those that are needed has attributes or contains itself.

use std::iter::from_fn;

/// The contents of each element with this name, as they are written.
pub(super) fn elements<'a>(
    mut xml: &'a str,
    name: &str,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let open = format!("<{name}>");
    let close = format!("</{name}>");
    from_fn(move || {
        let (contents, rest) = xml.split_once(&open)?.1.split_once(&close)?;
        xml = rest;
        Some(contents)
    })
}

/// The text of the first element with this name.
pub(super) fn text(xml: &str, name: &str) -> Option<String> {
    let mut pieces = elements(xml, name).next()?.split('&');
    let mut text = pieces.next()?.to_owned();
    for piece in pieces {
        let (entity, rest) = piece.split_once(';')?;
        text.push(match entity {
            "amp" => '&',
            "lt" => '<',
            "gt" => '>',
            "quot" => '"',
            "apos" => '\'',
            _ => char::from_u32(match entity.strip_prefix("#x") {
                Some(digits) => u32::from_str_radix(digits, 16).ok()?,
                None => entity.strip_prefix('#')?.parse().ok()?,
            })?,
        });
        text.push_str(rest);
    }
    Some(text)
}

pub(super) fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Whether the root element is closed. A response without a length can end early without any other sign.
pub(super) fn is_complete(xml: &str) -> bool {
    root(xml).is_some_and(|root| xml.trim_end().ends_with(&format!("</{root}>")))
}

/// The name of the root element.
pub(super) fn root(xml: &str) -> Option<&str> {
    let tag = xml.split('<').skip(1).find(|tag| !tag.starts_with(['?', '!']))?;
    tag.split([' ', '\n', '>']).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_unescaped_and_a_document_that_ends_early_is_noticed() {
        let xml = "<?xml version=\"1.0\"?>\n<List xmlns=\"x\"><KeyCount>2</KeyCount>\
                   <Key>a+b &amp;lt;&#34;&#x41;</Key><Key>c</Key></List>\n";
        assert_eq!(text(xml, "Key").unwrap(), "a+b &lt;\"A");
        assert_eq!((elements(xml, "Key").count(), text(xml, "Size")), (2, None));
        assert!(is_complete(xml));
        assert!((0..xml.len() - 1).all(|end| !is_complete(&xml[..end])));
    }
}
