//! Parsing of a tag list in a flag or environment variable: `zone=a,rack=b`. A comma inside a value is escaped as `\,`.
//!
//! Keys and values are validated by `limits`, not here.

use crate::limits::shown;
use crate::quotes::unquoted;

/// The tags from one flag or environment variable, in their original order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TagList(pub Vec<(String, String)>);

/// Parses one or more comma-separated `KEY=VALUE` pairs.
pub fn parse(text: &str) -> Result<TagList, String> {
    let items = split(unquoted(text)).into_iter().map(|item| match item.split_once('=') {
        Some((key, value)) if !key.trim_start().is_empty() => Ok((key.trim_start().to_owned(), value.to_owned())),
        _ => Err(format!("{} is not key=value; write a comma in a value as \\,", shown(item.trim()))),
    });
    items.collect::<Result<_, _>>().map(TagList)
}

/// Splits `text` at unescaped commas and drops empty items. `\,` is a literal comma. `\\,` is one literal backslash
/// followed by a separator. A backslash anywhere else is an ordinary character.
fn split(text: &str) -> Vec<String> {
    let (mut items, mut item) = (Vec::new(), String::new());
    for c in text.chars() {
        if c != ',' {
            item.push(c);
            continue;
        }
        let slashes = item.len() - item.trim_end_matches('\\').len();
        item.truncate(item.len() - slashes.div_ceil(2));
        if slashes % 2 == 1 {
            item.push(',');
        } else {
            items.push(std::mem::take(&mut item));
        }
    }
    items.push(item);
    items.retain(|item| !item.trim().is_empty());
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_pairs(text: &str) -> Vec<(String, String)> {
        parse(text).unwrap().0
    }

    fn pairs(all: &[(&str, &str)]) -> Vec<(String, String)> {
        all.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn escaped_comma_is_part_of_tag_value() {
        for (text, expected) in [
            ("zone=a", &[("zone", "a")][..]),
            ("zone=a,rack=b", &[("zone", "a"), ("rack", "b")]),
            (r"note=one\, two,rack=b", &[("note", "one, two"), ("rack", "b")]),
            (r"disk=C:\,rack=b", &[("disk", "C:,rack=b")]),
            (r"disk=C:\\,rack=b", &[("disk", r"C:\"), ("rack", "b")]),
            (r"disk=C:\\\,x", &[("disk", r"C:\,x")]),
            (r"disk=C:\logs\", &[("disk", r"C:\logs\")]),
            ("empty=", &[("empty", "")]),
            ("sum=a=b", &[("sum", "a=b")]),
        ] {
            assert_eq!(parse_pairs(text), pairs(expected), "{text}");
        }
    }

    #[test]
    fn tag_list_tolerates_spaces_quotes_and_extra_commas() {
        let both = pairs(&[("zone", "a"), ("rack", "b")]);
        for text in ["zone=a, rack=b", "zone=a,rack=b,", "\"zone=a,rack=b\"", "zone=a,rack=b\n", ",zone=a,,rack=b"] {
            assert_eq!(parse_pairs(text), both, "{text:?}");
        }
    }

    #[test]
    fn malformed_tag_error_explains_comma_escaping() {
        for text in ["zone", "=a", "note=one, two"] {
            assert!(parse(text).unwrap_err().contains("\\,"), "{text}");
        }
    }
}
