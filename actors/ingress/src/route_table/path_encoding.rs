//! The serialized form of `PathMatch`.
//!
//! Ordinary Ingresses of the class `nginx` have string prefixes. These are written as regular expressions, so that a
//! worker of an older version still accepts the routes during an upgrade, and matches the same requests.

use serde::{Deserialize, Serialize};

use super::matches::{PathMatch, Pattern, PatternScope};

#[derive(Serialize, Deserialize)]
pub(super) enum EncodedPath {
    Exact(String),
    Prefix(String),
    Regex((String, PatternScope)),
}

impl From<PathMatch> for EncodedPath {
    fn from(path: PathMatch) -> Self {
        match path {
            PathMatch::Exact(it) => Self::Exact(it),
            PathMatch::Prefix(it) => Self::Prefix(it),
            PathMatch::StringPrefix(it) => Self::Regex((expression(&it), PatternScope::Anywhere)),
            PathMatch::Regex(it) => Self::Regex(it.into()),
        }
    }
}

impl TryFrom<EncodedPath> for PathMatch {
    type Error = <Pattern as TryFrom<(String, PatternScope)>>::Error;

    fn try_from(path: EncodedPath) -> Result<Self, Self::Error> {
        match path {
            EncodedPath::Exact(it) => Ok(Self::Exact(it)),
            EncodedPath::Prefix(it) => Ok(Self::Prefix(it)),
            EncodedPath::Regex((text, scope)) => {
                // A canonical path has neither of these characters.
                let prefix = text.replace(['^', '\\'], "");
                if scope == PatternScope::Anywhere && expression(&prefix) == text {
                    return Ok(Self::StringPrefix(prefix));
                }
                Pattern::try_from((text, scope)).map(Self::Regex)
            }
        }
    }
}

fn expression(prefix: &str) -> String {
    format!("^{}", regex::escape(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn string_prefix_is_written_as_an_equivalent_expression() {
        let path = PathMatch::StringPrefix("/a.b".to_owned());
        let encoded = serde_json::to_string(&path).unwrap();
        assert_eq!(encoded, r#"{"Regex":["^/a\\.b","Anywhere"]}"#);
        assert_eq!(serde_json::from_str::<PathMatch>(&encoded).unwrap(), path);
        let pattern = Pattern::new(&expression("/a.b"), PatternScope::Anywhere).unwrap();
        for request in ["/a.b", "/a.bc", "/axb", "/A.b", "/x/a.b"] {
            assert_eq!(pattern.matches(request), path.matches(request), "{request}");
        }
    }
}
