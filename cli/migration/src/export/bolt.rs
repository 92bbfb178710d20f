//! Builds a database file of bbolt, etcd's storage engine, from sorted entries.
//!
//! A file is two meta pages, a list of free pages, and one B+ tree per bucket, which are written from the leaves up. A
//! node is a page header, an array of 16-byte elements and the elements' data; a large one takes several pages. bbolt
//! uses the machine's byte order, and this writes little-endian.

use kactor_protocol::fnv;

use crate::bolt_file::{BRANCH_PAGE, ELEMENT_BYTES, HEADER_BYTES, LEAF_PAGE, MAGIC, VERSION};

const PAGE_BYTES: usize = 4096;
const META_PAGE: u16 = 0x04;
const FREELIST_PAGE: u16 = 0x10;
const FREELIST_ID: u64 = 2;
/// Marks a leaf element whose value is a bucket.
const BUCKET_ELEMENT: u32 = 0x01;
const CHILDREN_MAX: usize = 64;

/// A key and its value.
pub(super) type BoltEntry = (Vec<u8>, Vec<u8>);

/// The buckets must be sorted by name, and their entries by key.
pub(super) fn build(buckets: &[(&str, &[BoltEntry])]) -> Vec<u8> {
    let mut file = vec![0; 2 * PAGE_BYTES];
    append_node(&mut file, FREELIST_PAGE, 0, &[]);
    let mut roots = Vec::new();
    for (name, entries) in buckets {
        let root = append_tree(&mut file, entries, 0);
        // The second number is the bucket's sequence.
        roots.push((name.as_bytes().to_vec(), [root.to_le_bytes(), [0; 8]].concat()));
    }
    let root = append_tree(&mut file, &roots, BUCKET_ELEMENT);
    let n_pages = (file.len() / PAGE_BYTES) as u64;
    for id in 0..2 {
        let mut meta = [MAGIC, VERSION, PAGE_BYTES as u32, 0].map(u32::to_le_bytes).concat();
        // A transaction's number selects its meta page.
        meta.extend([root, 0, FREELIST_ID, n_pages, id].map(u64::to_le_bytes).concat());
        let checksum = fnv::hash_64(&meta).to_le_bytes().to_vec();
        let page = [header(id, META_PAGE, 0, 0), meta, checksum].concat();
        file[id as usize * PAGE_BYTES..][..page.len()].copy_from_slice(&page);
    }
    file
}

/// Returns the root's page.
fn append_tree(file: &mut Vec<u8>, entries: &[BoltEntry], flags: u32) -> u64 {
    let mut level: Vec<(&[u8], u64)> = Vec::new();
    let mut rest = entries;
    while let Some((first_key, _)) = rest.first() {
        let (mut len, mut n_bytes) = (0, HEADER_BYTES);
        for (key, value) in rest {
            n_bytes += ELEMENT_BYTES + key.len() + value.len();
            if len >= 2 && n_bytes > PAGE_BYTES {
                break;
            }
            len += 1;
        }
        level.push((first_key.as_slice(), append_leaf(file, &rest[..len], flags)));
        rest = &rest[len..];
    }
    while level.len() > 1 {
        // Equal shares, because bbolt panics when it deletes below a branch with one child.
        let n_branches = level.len().div_ceil(CHILDREN_MAX);
        let mut parents = Vec::new();
        for index in 0..n_branches {
            let children =
                &level[index * level.len() / n_branches..(index + 1) * level.len() / n_branches];
            parents.push((children[0].0, append_branch(file, children)));
        }
        level = parents;
    }
    level.first().map_or_else(|| append_leaf(file, &[], flags), |it| it.1)
}

fn append_leaf(file: &mut Vec<u8>, entries: &[BoltEntry], flags: u32) -> u64 {
    let (mut elements, mut data) = (Vec::new(), Vec::new());
    for (index, (key, value)) in entries.iter().enumerate() {
        // An offset counts from its own element.
        let offset = (entries.len() - index) * ELEMENT_BYTES + data.len();
        let fields = [flags, offset as u32, key.len() as u32, value.len() as u32];
        elements.extend(fields.map(u32::to_le_bytes).concat());
        data.extend_from_slice(key);
        data.extend_from_slice(value);
    }
    append_node(file, LEAF_PAGE, entries.len(), &[elements, data].concat())
}

fn append_branch(file: &mut Vec<u8>, children: &[(&[u8], u64)]) -> u64 {
    let (mut elements, mut data) = (Vec::new(), Vec::new());
    for (index, (key, page)) in children.iter().enumerate() {
        let offset = (children.len() - index) * ELEMENT_BYTES + data.len();
        elements.extend([offset as u32, key.len() as u32].map(u32::to_le_bytes).concat());
        elements.extend(page.to_le_bytes());
        data.extend_from_slice(key);
    }
    append_node(file, BRANCH_PAGE, children.len(), &[elements, data].concat())
}

fn append_node(file: &mut Vec<u8>, kind: u16, n_elements: usize, body: &[u8]) -> u64 {
    let id = (file.len() / PAGE_BYTES) as u64;
    let n_pages = (HEADER_BYTES + body.len()).div_ceil(PAGE_BYTES);
    file.extend(header(id, kind, n_elements as u16, n_pages as u32 - 1));
    file.extend_from_slice(body);
    file.resize(file.len().next_multiple_of(PAGE_BYTES), 0);
    id
}

fn header(id: u64, kind: u16, n_elements: u16, n_extra_pages: u32) -> Vec<u8> {
    let mut header = id.to_le_bytes().to_vec();
    header.extend(kind.to_le_bytes());
    header.extend(n_elements.to_le_bytes());
    header.extend(n_extra_pages.to_le_bytes());
    header
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(bytes: &[u8]) -> usize {
        bytes.iter().rev().fold(0, |sum, it| sum * 256 + usize::from(*it))
    }

    fn read_tree(file: &[u8], id: usize) -> Vec<BoltEntry> {
        let page = &file[id * PAGE_BYTES..];
        let (is_branch, count) = (page[8] == 1, number(&page[10..12]));
        assert!(number(&page[..8]) == id && (!is_branch || count >= 2));
        let mut entries = Vec::new();
        for element in (0..count).map(|it| &page[HEADER_BYTES + it * ELEMENT_BYTES..]) {
            let field = |index: usize| number(&element[4 * index..][..4]);
            if is_branch {
                let below = read_tree(file, number(&element[8..16]));
                assert_eq!(below[0].0, element[field(0)..][..field(1)].to_vec());
                entries.extend(below);
            } else {
                let (key, rest) = element[field(1)..].split_at(field(2));
                entries.push((key.to_vec(), rest[..field(3)].to_vec()));
            }
        }
        entries
    }

    #[test]
    fn trees_of_any_depth_hold_their_entries() {
        for (count, value_bytes) in [(0_u32, 0), (1, 0), (3, 100_000), (130, 3000), (8200, 1400)] {
            let entries: Vec<BoltEntry> =
                (0..count).map(|it| (it.to_be_bytes().to_vec(), vec![7; value_bytes])).collect();
            let file = build(&[("key", entries.as_slice())]);
            assert_eq!(number(&file[56..64]) * PAGE_BYTES, file.len());
            let buckets = read_tree(&file, number(&file[32..40]));
            assert!(read_tree(&file, number(&buckets[0].1[..8])) == entries, "{count} entries");
        }
    }
}
