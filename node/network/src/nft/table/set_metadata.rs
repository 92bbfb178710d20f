//! The user data of a set (NFTA_SET_USERDATA), without which `nft` lists some sets in a form that it cannot load.
//!
//! The kernel stores these bytes without reading them. They are records of a one-byte tag, a one-byte length and a
//! value. The numbers are those that `nft --debug=mnl` shows for the same declarations.

use super::{SetType, TYPE_INTERFACE_NAME, TYPE_NUMBER};
use crate::cidr::IpFamily;

const KEY_BYTE_ORDER: u8 = 0;
const KEY_TYPEOF: u8 = 3;
const DATA_TYPEOF: u8 = 4;
const HOST_BYTE_ORDER: u32 = 1;

const EXPRESSION_PAYLOAD: u32 = 7;
const EXPRESSION_CONCAT: u32 = 13;
const EXPRESSION_NUMGEN: u32 = 23;
const NUMGEN_RANDOM: u32 = 1;
/// Payload fields, as a header and a field in it.
const IP_DADDR: [u32; 2] = [12, 12];
const IP6_DADDR: [u32; 2] = [13, 9];
const TH_DPORT: [u32; 2] = [11, 2];

/// Returns `None` if the set's type says enough.
pub(super) fn encode(family: IpFamily, set_type: &SetType) -> Option<Vec<u8>> {
    let host_order = || record(KEY_BYTE_ORDER, &HOST_BYTE_ORDER.to_ne_bytes());
    match set_type.key.0 {
        TYPE_INTERFACE_NAME => Some(host_order()),
        TYPE_NUMBER => Some([host_order(), endpoint_map_type(family)].concat()),
        _ => None,
    }
}

/// `typeof numgen random mod 1 : ip daddr . th dport`. A plain number has no type that `nft` can declare, and the
/// modulus does not affect the type.
fn endpoint_map_type(family: IpFamily) -> Vec<u8> {
    let key = expression(EXPRESSION_NUMGEN, &numbers(&[NUMGEN_RANDOM, 1, 0]));
    let address = if family == IpFamily::V4 { IP_DADDR } else { IP6_DADDR };
    let fields = [address, TH_DPORT].map(|it| expression(EXPRESSION_PAYLOAD, &numbers(&it)));
    let value = expression(EXPRESSION_CONCAT, &list(fields));
    [record(KEY_TYPEOF, &key), record(DATA_TYPEOF, &value)].concat()
}

fn expression(kind: u32, body: &[u8]) -> Vec<u8> {
    list([&kind.to_ne_bytes()[..], body])
}

fn numbers(values: &[u32]) -> Vec<u8> {
    list(values.iter().map(|it| it.to_ne_bytes()))
}

/// Encodes records whose tags count from 0.
fn list(values: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    (0..).zip(values).flat_map(|(tag, value)| record(tag, value.as_ref())).collect()
}

fn record(tag: u8, value: &[u8]) -> Vec<u8> {
    let len = u8::try_from(value.len()).expect("the records are constants of a few bytes");
    [&[tag, len][..], value].concat()
}
