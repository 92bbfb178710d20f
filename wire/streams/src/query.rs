//! URL query parsing. Parameters are decoded once and keep their order and repetitions (`command=ls&command=-l`).

use percent_encoding::percent_decode_str;

/// Name-value pairs. The size limit of the request head bounds their number.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Query {
    pairs: Vec<(String, String)>,
}

impl Query {
    pub fn parse(text: &str) -> Self {
        let pairs = text
            .split('&')
            .filter(|it| !it.is_empty())
            .map(|it| it.split_once('=').unwrap_or((it, "")))
            .map(|(name, value)| {
                (decode(name, PlusDecoding::Space), decode(value, PlusDecoding::Space))
            })
            .collect();
        Self { pairs }
    }

    /// Returns the first value of the parameter.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.pairs.iter().find(|(it, _)| it == name).map(|(_, value)| value.as_str())
    }

    /// Returns the first value, unless it is empty.
    pub fn get_non_empty(&self, name: &str) -> Option<String> {
        self.get(name).filter(|it| !it.is_empty()).map(str::to_owned)
    }

    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.pairs.iter().filter(move |(it, _)| it == name).map(|(_, value)| value.as_str())
    }

    /// Parses a boolean like apimachinery: absent, `false` and `0` are false; everything else, including "", is true.
    pub fn flag(&self, name: &str) -> bool {
        self.get(name).is_some_and(|it| !(it.eq_ignore_ascii_case("false") || it == "0"))
    }

    /// Parses an integer; absent or empty is `None`. The error text is Go's, for compatibility with clients.
    pub fn number(&self, name: &str) -> Result<Option<i64>, String> {
        match self.get(name) {
            None | Some("") => Ok(None),
            Some(text) => match text.parse() {
                Ok(number) => Ok(Some(number)),
                Err(_) => Err(format!("strconv.ParseInt: parsing {text:?}: invalid syntax")),
            },
        }
    }
}

/// How to decode `+`: as a space in a query, literally in a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlusDecoding {
    Space,
    Literal,
}

/// Returns the decoded segments of a URL's path, without the empty ones. Routing and authorization both use this, so
/// that they agree on what a path means.
pub fn path_segments(path: &str) -> impl Iterator<Item = String> {
    path.split('/').filter(|it| !it.is_empty()).map(|it| decode(it, PlusDecoding::Literal))
}

/// Percent-decodes `text`. Invalid escapes are left as they are; invalid UTF-8 becomes U+FFFD.
pub fn decode(text: &str, plus: PlusDecoding) -> String {
    let text = match plus {
        PlusDecoding::Space if text.contains('+') => &text.replace('+', " "),
        _ => text,
    };
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn pairs_are_decoded_and_repeated_names_kept() {
        let query =
            Query::parse("labelSelector=a%3Db%2Cc+in+%28d%29&command=ls&command=-l&watch&x=%zz");
        assert_eq!(query.get("labelSelector"), Some("a=b,c in (d)"));
        assert_eq!(query.all("command").collect::<Vec<_>>(), ["ls", "-l"]);
        assert_eq!(query.get("watch"), Some(""));
        assert_eq!(query.get("x"), Some("%zz"));
        assert_eq!(query.get("y"), None);
    }

    #[test]
    fn parses_flags_like_apimachinery() {
        for (text, expected) in [
            ("", false),
            ("watch", true),
            ("watch=", true),
            ("watch=1", true),
            ("watch=true", true),
            ("watch=yes", true),
            ("watch=0", false),
            ("watch=False", false),
        ] {
            assert_eq!(Query::parse(text).flag("watch"), expected, "{text}");
        }
    }

    #[test]
    fn invalid_number_yields_go_error() {
        assert_eq!(Query::parse("limit=5").number("limit"), Ok(Some(5)));
        assert_eq!(Query::parse("limit=").number("limit"), Ok(None));
        let error = Query::parse("limit=abc").number("limit").unwrap_err();
        assert_eq!(error, "strconv.ParseInt: parsing \"abc\": invalid syntax");
    }

    proptest! {
        #[test]
        fn decoding_never_panics(text in ".*") {
            decode(&text, PlusDecoding::Space);
            Query::parse(&text);
        }
    }
}
