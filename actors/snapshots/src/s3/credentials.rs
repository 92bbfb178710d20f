//! S3 credentials: given directly, or read from a file in the format of `~/.aws/credentials`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, anyhow, ensure};
use kactor_text::text_file;
use serde::{Deserialize, Serialize};

/// Has no `Debug`, so that the keys cannot reach a log.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct S3Credentials {
    pub access_key: String,
    pub secret_key: String,
    pub session_token: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CredentialSource {
    Static(S3Credentials),
    /// Read before each use, so that another program can renew short-lived credentials.
    File {
        path: PathBuf,
        profile: String,
    },
}

impl CredentialSource {
    pub(super) fn load(&self) -> anyhow::Result<S3Credentials> {
        let credentials = match self {
            Self::Static(credentials) => credentials.clone(),
            Self::File { path, profile } => {
                let text = text_file::read(path)
                    .map_err(|it| anyhow!("failed to read the S3 credentials file {it}"))?;
                parse_profile(&text, profile)
                    .with_context(|| format!("invalid S3 credentials file {}", path.display()))?
            }
        };
        let S3Credentials { access_key, secret_key, session_token } = &credentials;
        let values = [access_key, secret_key, session_token.as_deref().unwrap_or_default()];
        ensure!(
            !values.iter().any(|it| it.contains(char::is_control)),
            "the S3 credentials contain a line break or another control character; remove it"
        );
        Ok(credentials)
    }
}

/// Errors never quote a line, because it may contain a key.
fn parse_profile(text: &str, profile: &str) -> anyhow::Result<S3Credentials> {
    let (mut is_selected, mut values) = (false, BTreeMap::new());
    for (index, line) in text.replace("\r\n", "\n").split(['\n', '\r']).enumerate() {
        let line = line.trim();
        if let Some(section) = line.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
            is_selected = section.trim() == profile;
        } else if is_selected && !line.is_empty() && !line.starts_with(['#', ';']) {
            let pair = line.split_once('=');
            let (name, value) =
                pair.with_context(|| format!("line {}: expected NAME = VALUE", index + 1))?;
            values.insert(name.trim().to_lowercase(), value.trim().to_owned());
        }
    }
    let mut take = |name: &str| {
        let value = values.remove(name).filter(|it| !it.is_empty());
        value.with_context(|| format!("there is no {name} in a section [{profile}]"))
    };
    Ok(S3Credentials {
        access_key: take("aws_access_key_id")?,
        secret_key: take("aws_secret_access_key")?,
        session_token: take("aws_session_token").ok(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_selected_profile_with_any_line_ends() {
        let file = "[default]\n# comment\naws_access_key_id = a\naws_secret_access_key=s=\n\n\
                    [other]\naws_access_key_id = b\n[broken]\nhunter2\n";
        for newline in ["\n", "\r\n", "\r"] {
            let text = file.replace('\n', newline);
            let found = parse_profile(&text, "default").unwrap();
            assert_eq!((&*found.access_key, &*found.secret_key), ("a", "s="));
            for (profile, expected) in [
                ("other", "there is no aws_secret_access_key in a section [other]"),
                ("broken", "line 9: expected NAME = VALUE"),
            ] {
                assert_eq!(parse_profile(&text, profile).err().unwrap().to_string(), expected);
            }
        }
    }
}
