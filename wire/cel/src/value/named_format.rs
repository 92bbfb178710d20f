//! Kubernetes' named string formats, such as `dns1123Label`, with their error messages.

use super::url::Url;
use crate::error::EvaluateError;
use crate::pattern::CompiledRegex;
use crate::time::CelTimestamp;

/// A regex that must match the entire string, and the message if it does not.
#[derive(Debug)]
pub struct NamedFormat {
    pub(crate) name: &'static str,
    pattern: &'static str,
    len_max: usize,
    message: &'static str,
}

const DNS1123_LABEL_MESSAGE: &str = "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')";
const DNS1123_SUBDOMAIN_MESSAGE: &str = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')";
const DNS1035_LABEL_MESSAGE: &str = "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end with an alphanumeric character (e.g. 'my-name',  or 'abc-123', regex used for validation is '[a-z]([-a-z0-9]*[a-z0-9])?')";
const QUALIFIED_NAME_MESSAGE: &str = "name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')";
const LABEL_VALUE_MESSAGE: &str = "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyValue',  or 'my_value',  or '12345', regex used for validation is '(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?')";

/// The `len_max` of formats that have no length limit.
const UNLIMITED: usize = usize::MAX;

pub(crate) static FORMATS: &[NamedFormat] = &[
    NamedFormat {
        name: "dns1123Label",
        pattern: "[a-z0-9]([-a-z0-9]*[a-z0-9])?",
        len_max: 63,
        message: DNS1123_LABEL_MESSAGE,
    },
    NamedFormat {
        name: "dns1123Subdomain",
        pattern: "[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*",
        len_max: 253,
        message: DNS1123_SUBDOMAIN_MESSAGE,
    },
    NamedFormat {
        name: "dns1035Label",
        pattern: "[a-z]([-a-z0-9]*[a-z0-9])?",
        len_max: 63,
        message: DNS1035_LABEL_MESSAGE,
    },
    NamedFormat {
        name: "qualifiedName",
        pattern: "([a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]",
        len_max: UNLIMITED, // Each part has its own limit.
        message: QUALIFIED_NAME_MESSAGE,
    },
    NamedFormat {
        name: "dns1123LabelPrefix",
        pattern: "[a-z0-9][-a-z0-9]*",
        len_max: 63,
        message: DNS1123_LABEL_MESSAGE,
    },
    NamedFormat {
        name: "dns1123SubdomainPrefix",
        pattern: "[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*-*",
        len_max: 253,
        message: DNS1123_SUBDOMAIN_MESSAGE,
    },
    NamedFormat {
        name: "dns1035LabelPrefix",
        pattern: "[a-z][-a-z0-9]*",
        len_max: 63,
        message: DNS1035_LABEL_MESSAGE,
    },
    NamedFormat {
        name: "labelValue",
        pattern: "(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?",
        len_max: 63,
        message: LABEL_VALUE_MESSAGE,
    },
    NamedFormat {
        name: "uri",
        pattern: "",
        len_max: UNLIMITED,
        message: "invalid URI for request",
    },
    NamedFormat {
        name: "uuid",
        pattern: "(?i)[0-9a-f]{8}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{12}",
        len_max: UNLIMITED,
        message: "does not match the UUID format",
    },
    NamedFormat {
        name: "byte",
        pattern: "([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?",
        len_max: UNLIMITED,
        message: "invalid base64",
    },
    NamedFormat { name: "date", pattern: "", len_max: UNLIMITED, message: "invalid date" },
    NamedFormat { name: "datetime", pattern: "", len_max: UNLIMITED, message: "invalid datetime" },
];

impl NamedFormat {
    pub(crate) fn errors(&self, text: &str) -> Result<Vec<String>, EvaluateError> {
        let is_valid = match self.name {
            "uri" => Url::is_request_uri(text),
            "date" => CelTimestamp::parse_date(text).is_some(),
            "datetime" => CelTimestamp::parse(text).is_some(),
            _ => {
                let pattern = CompiledRegex::new(&format!("^(?:{})$", self.pattern))?;
                pattern.regex().is_match(text)
            }
        };
        let mut errors = Vec::new();
        if text.len() > self.len_max {
            errors.push(format!("must be no more than {} bytes", self.len_max));
        }
        if self.name == "qualifiedName" && text.matches('/').count() > 1 {
            let message = QUALIFIED_NAME_MESSAGE.trim_start_matches("name part ");
            let prefix =
                "with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')";
            return Ok(vec![format!("a valid label key {message} {prefix}")]);
        }
        if self.name == "qualifiedName" {
            let (prefix, name) = text.split_once('/').unwrap_or(("", text));
            for (part, len, len_max) in [("prefix", prefix.len(), 253), ("name", name.len(), 63)] {
                if len > len_max {
                    errors.push(format!("{part} part must be no more than {len_max} bytes"));
                }
            }
        }
        if !is_valid {
            errors.push(self.message.to_owned());
        }
        Ok(errors)
    }
}
