//! Parses the XML responses of S3: object listings and errors.

use anyhow::{Context, ensure};
use roxmltree::{Document, Node};

use crate::listing::FileEntry;

/// Maximum length of a server's error message quoted in an error.
const MESSAGE_CHARS_MAX: usize = 300;

/// A response to ListObjectsV2.
pub(super) struct ListingPage {
    pub entries: Vec<FileEntry>,
    /// The names of the subfolders, if the request had a delimiter.
    pub folders: Vec<String>,
    pub continuation_token: Option<String>,
}

fn child_text<'a>(node: Node<'a, '_>, name: &str) -> Option<&'a str> {
    node.children().find(|it| it.tag_name().name() == name)?.text()
}

/// Parses a listing. The names are relative to `folder`.
pub(super) fn parse_listing(xml: &str, folder: &str) -> anyhow::Result<ListingPage> {
    let invalid = "the response is not an S3 listing; check --s3-endpoint";
    let document = Document::parse(xml).context(invalid)?;
    let root = document.root_element();
    ensure!(root.tag_name().name() == "ListBucketResult", invalid);
    let parse_entry = |node| {
        Some(FileEntry {
            name: child_text(node, "Key")?.strip_prefix(folder)?.to_owned(),
            bytes: child_text(node, "Size")?.parse().ok()?,
            modified: child_text(node, "LastModified")?.parse().ok()?,
        })
    };
    let objects = root.children().filter(|it| it.tag_name().name() == "Contents");
    let parse_folder = |node| {
        Some(child_text(node, "Prefix")?.strip_prefix(folder)?.strip_suffix('/')?.to_owned())
    };
    let prefixes = root.children().filter(|it| it.tag_name().name() == "CommonPrefixes");
    let is_truncated = child_text(root, "IsTruncated") == Some("true");
    let token = child_text(root, "NextContinuationToken").filter(|_| is_truncated);
    ensure!(token.is_some() == is_truncated, "the server does not support ListObjectsV2");
    Ok(ListingPage {
        entries: objects.map(parse_entry).collect::<Option<_>>().context(invalid)?,
        folders: prefixes.filter_map(parse_folder).collect(),
        continuation_token: token.map(str::to_owned),
    })
}

/// Returns the code and the message of an error response.
pub(super) fn parse_error(xml: &str) -> Option<String> {
    let document = Document::parse(xml).ok()?;
    let field = |name| child_text(document.root_element(), name);
    let text = format!("{}: {}", field("Code")?, field("Message").unwrap_or_default());
    Some(text.chars().take(MESSAGE_CHARS_MAX).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_truncated_listing_and_rejects_other_pages() {
        let xml = r#"<?xml version="1.0" encoding="UTF-8"?>
            <ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">
              <IsTruncated>true</IsTruncated><NextContinuationToken>t/1=</NextContinuationToken>
              <Contents><Key>a&amp;b/x.snapshot</Key><Size>7</Size>
                <LastModified>1970-01-01T00:00:02.000Z</LastModified></Contents>
              <CommonPrefixes><Prefix>a&amp;b/volumes/</Prefix></CommonPrefixes>
            </ListBucketResult>"#;
        let page = parse_listing(xml, "a&b/").unwrap();
        let FileEntry { name, bytes, modified } = &page.entries[0];
        assert_eq!((name.as_str(), *bytes, modified.seconds()), ("x.snapshot", 7, 2));
        assert_eq!(page.folders, ["volumes"]);
        assert_eq!(page.continuation_token.as_deref(), Some("t/1="));
        for invalid in ["", "<html><body>Log in</body></html>", &xml.replace("Size", "Length")] {
            assert!(parse_listing(invalid, "a&b/").is_err(), "{invalid}");
        }
    }
}
