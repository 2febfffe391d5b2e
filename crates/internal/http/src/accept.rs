use hyper::header::{ACCEPT, HeaderMap};

/// Returns the `offered` media type that the `Accept` header ranks highest (RFC 9110 §12.5.1). Ties
/// go to the earlier type, and the first type is the default if none is acceptable.
pub(super) fn preferred<'a>(headers: &HeaderMap, offered: &[&'a str]) -> &'a str {
    let mut ranges = Vec::new();
    for value in headers.get_all(ACCEPT) {
        ranges.extend(value.to_str().unwrap_or_default().split(',').filter_map(range));
    }
    let mut best = (offered[0], 0);
    for media in offered {
        let quality = quality(&ranges, media);
        if quality > best.1 {
            best = (media, quality);
        }
    }
    best.0
}

/// A media range such as `text/*;q=0.5`, with its quality in thousandths.
type Range<'a> = (&'a str, u32);

fn range(text: &str) -> Option<Range<'_>> {
    let mut parts = text.split(';').map(str::trim);
    let media = parts.next().filter(|media| !media.is_empty())?;
    let weight = parts.find_map(|part| part.strip_prefix("q=").or(part.strip_prefix("Q=")));
    Some((media, weight.map_or(1000, thousandths)))
}

/// Converts a quality value to thousandths: `0.75` becomes 750. An invalid value becomes 0.
fn thousandths(text: &str) -> u32 {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = format!("{whole}{fraction:0<3}");
    if fraction.len() > 3 { 0 } else { digits.parse().unwrap_or(0).min(1000) }
}

/// The quality of the most specific range that matches `media`. If several are equally specific,
/// the highest quality wins.
fn quality(ranges: &[Range<'_>], media: &str) -> u32 {
    let kind = media.split('/').next().unwrap_or_default();
    let closeness = |range: &str| {
        let is_kind = range.strip_suffix("/*").is_some_and(|it| it.eq_ignore_ascii_case(kind));
        match range {
            _ if range.eq_ignore_ascii_case(media) => 3,
            _ if is_kind => 2,
            "*/*" => 1,
            _ => 0,
        }
    };
    let matching = ranges.iter().map(|(range, quality)| (closeness(range), *quality));
    matching.filter(|(closeness, _)| *closeness > 0).max().map_or(0, |(_, quality)| quality)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_media_type_with_the_highest_quality_is_chosen() {
        let offered = ["text/plain", "application/json"];
        for (accept, expected) in [
            ("*/*", "text/plain"),
            ("text/html,application/xhtml+xml;q=0.9,*/*;q=0.8", "text/plain"),
            ("application/json", "application/json"),
            ("text/plain;q=0.5, Application/JSON;q=0.75", "application/json"),
            ("text/*;q=0.9, application/*;q=0.1", "text/plain"),
            ("*/*, text/plain;q=0.1", "application/json"),
            (
                "application/json;version=1;q=0.2, application/json;q=0.6, text/plain;q=0.5",
                "application/json",
            ),
            ("image/png", "text/plain"),
            ("", "text/plain"),
            ("application/json;q=0.1234, text/plain;q=0.1", "text/plain"),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT, accept.parse().unwrap())]);
            assert_eq!(preferred(&headers, &offered), expected, "{accept}");
        }
        assert_eq!(preferred(&HeaderMap::new(), &offered), "text/plain");
    }
}
