//! Tests of unusual and malformed headers, PAX records and sparse files.

use super::*;

/// Builds an entry. `fields` overwrites parts of a GNU header, by offset.
pub(crate) fn entry(flag: u8, name: &str, content: &[u8], fields: &[(usize, &[u8])]) -> Vec<u8> {
    let mut header = tar::Header::new_gnu();
    header.set_size(content.len() as u64);
    header.set_mode(0o755);
    for (offset, bytes) in [(0, name.as_bytes()), (156, &[flag])].iter().chain(fields) {
        header.as_mut_bytes()[*offset..][..bytes.len()].copy_from_slice(bytes);
    }
    header.set_cksum();
    padded(&[header.as_bytes(), content].concat())
}

fn padded(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
    bytes
}

/// Builds a PAX header from records that are separated by spaces.
pub(crate) fn pax(records: &str) -> Vec<u8> {
    let records: Vec<_> =
        records.split(' ').map(|it| format!("{:03} {it}\n", it.len() + 5)).collect();
    entry(b'x', "pax", records.concat().as_bytes(), &[])
}

/// Builds a file `f` whose records are given without their common prefix.
pub(crate) fn sparse_file(records: &str, content: &[u8]) -> Vec<u8> {
    let records = format!("GNU.sparse.{}", records.replace(' ', " GNU.sparse."));
    [pax(&records), entry(b'0', "f", content, &[])].concat()
}

fn read(bytes: &[u8]) -> Result<(TarEntry, Vec<u8>), ImageError> {
    let (bytes, mut entries) = ([bytes, &entry(b'0', "next", b"", &[])].concat(), Vec::new());
    for_each_entry(&mut &bytes[..], "test", 10, |entry, content| {
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes).unwrap();
        entries.push((entry, bytes));
        Ok(())
    })?;
    assert_eq!(entries[1].0.path, b"next");
    Ok(entries.remove(0))
}

#[test]
fn expands_every_sparse_format() {
    let fields: [(usize, &[u8]); 5] =
        [(124, b"00000000003"), (386, b"1"), (398, b"2"), (482, &[1]), (483, b"7")];
    let continuation = padded(b"00000000005\x0000000000001");
    for bytes in [
        [entry(b'S', "f", b"", &fields), continuation, padded(b"abc")].concat(),
        sparse_file("size=7 numblocks=2 offset=1 numbytes=2 offset=5 numbytes=1", b"abc"),
        sparse_file("size=7 numblocks=4 map=1,2,4,0,5,1,7,0", b"abc"),
        sparse_file(
            "major=1 minor=0 realsize=7",
            &[&padded(b"2\n1\n2\n5\n1\n")[..], b"abc"].concat(),
        ),
    ] {
        let (entry, content) = read(&bytes).unwrap();
        assert_eq!((entry.kind, entry.size), (EntryType::Regular, 7));
        assert_eq!(content, b"\0ab\0\0c\0");
    }
}

#[test]
fn rejects_inconsistent_and_endless_sparse_maps() {
    for map in ["0,2,1,1", "4,1,0,2", "0,1,6,2", "0,1,2,1", "0,2,3,2", "0,4,5,-1", "0,3", "0,3,x,0"]
    {
        let bytes = sparse_file(&format!("size=7 numblocks=2 map={map}"), b"abc");
        assert!(read(&bytes).is_err(), "{map}");
    }
    let mut continuation = [0; BLOCK_BYTES];
    continuation[504] = 1;
    for bytes in [
        [entry(b'S', "f", b"", &[(482, &[1])]), continuation.repeat(3000)].concat(),
        sparse_file("major=1 minor=0", format!("{}\n", i64::MAX).repeat(60_000).as_bytes()),
    ] {
        assert!(read(&bytes).is_err_and(|it| it.to_string().contains("larger than 1 MiB")));
    }
}

#[test]
fn takes_the_path_from_where_go_does() {
    let file = |fields| entry(b'0', "f", b"", fields);
    for (parts, expected) in [
        (vec![entry(b'L', "", b"long\0x", &[]), pax("path=pax"), file(&[])], "long"),
        (vec![pax("path=a=b"), file(&[])], "a=b"),
        (vec![pax("path= uid= size= mtime="), file(&[])], "f"),
        (vec![pax("path=first"), pax("uid=1"), file(&[])], "f"),
        (vec![pax("path=pax"), entry(b'g', "", b"9 path=g\n", &[]), file(&[])], "f"),
        (vec![file(&[(257, b"ustar\0\0\0"), (345, b"dir")])], "dir/f"),
        (vec![file(&[(345, b"dir")])], "dir/f"),
        (vec![file(&[(345, b"1234")])], "f"),
        (vec![sparse_file("major=0 minor=1 numblocks=0 name=real", b"")], "real"),
        (vec![sparse_file("major=2 name=real", b"")], "f"),
    ] {
        assert_eq!(read(&parts.concat()).unwrap().0.path, expected.as_bytes());
    }
    assert_eq!(read(&entry(0, "old/", b"", &[])).unwrap().0.kind, EntryType::Directory);
}

#[test]
fn reads_unusual_numbers_and_binary_xattrs() {
    let fields: [(usize, &[u8]); 3] =
        [(108, b"\0\0 17 "), (116, &[0x80, 0, 0, 0, 1, 0, 0, 0]), (136, &[0xff; 12])];
    let it = read(&entry(b'0', "f", b"", &fields)).unwrap().0.metadata;
    assert_eq!((it.uid, it.gid, it.mtime.tv_sec), (15, 1 << 24, 0));
    let records = pax("mtime=5.025 SCHILY.xattr.user.a=\n\0=");
    let it = read(&[records, entry(b'0', "f", b"", &[])].concat()).unwrap().0.metadata;
    assert_eq!((it.mtime.tv_sec, it.mtime.tv_nsec), (5, 25_000_000));
    assert_eq!(it.xattrs, [(b"user.a".to_vec(), b"\n\0=".to_vec())]);
}

#[test]
fn rejects_malformed_records() {
    let huge = "99999999999999999999 a=b\n";
    for text in ["9 uid=1\n", "8 uid=1x", "uid=1\n", "8 uid=x\n", "0 \n", "11 size=-1\n", huge] {
        assert!(read(&entry(b'x', "", text.as_bytes(), &[])).is_err(), "{text}");
    }
}
