//! Counts a transaction's operations before decoding it. An empty operation is two bytes encoded, but over a
//! hundred in memory.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use super::grpc::Status;
use crate::error::Error;

/// The total compares and operations allowed, including nested ones, as a multiple of the limit per branch.
const NESTING_FACTOR: usize = 256;
/// The field number of a nested transaction in an operation.
const TXN: u32 = 4;

/// Rejects an encoded `TxnRequest` with far too many operations. Malformed input is left to the decoder.
pub fn limit(txn: &[u8], max_txn_ops: usize) -> Result<(), Status> {
    let mut left = max_txn_ops.saturating_mul(NESTING_FACTOR);
    if txn.len() / 2 <= left {
        return Ok(());
    }
    let mut open = vec![txn];
    while let Some(txn) = open.pop() {
        for (tag, part) in messages(txn) {
            left = left.checked_sub(1).ok_or(Error::TooManyOps)?;
            // The first field has the compares.
            if tag != 1 {
                let inner = messages(part).filter(|(tag, inner)| *tag == TXN && !inner.is_empty());
                open.extend(inner.map(|(_, inner)| inner));
            }
        }
    }
    Ok(())
}

/// The length-delimited fields of a message, with their tags.
fn messages(mut bytes: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        while !bytes.is_empty() {
            let (tag, wire_type) = decode_key(&mut bytes).ok()?;
            if wire_type == WireType::LengthDelimited {
                let length = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
                return Some((tag, bytes.split_off(..length)?));
            }
            skip_field(wire_type, tag, &mut bytes, DecodeContext::default()).ok()?;
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op::Request};

    #[test]
    fn inner_transactions_count() {
        let txn =
            |count, request| TxnRequest { success: vec![RequestOp { request }; count], ..Default::default() };
        let nested = |count, inner| txn(count, Some(Request::RequestTxn(inner)));
        let put =
            Some(Request::RequestPut(PutRequest { value: vec![0x12; 100].into(), ..Default::default() }));
        for (request, fits) in [
            (nested(64, txn(64, put)), true),
            (txn(100_000, None), false),
            (nested(40, nested(40, txn(40, None))), false),
        ] {
            assert_eq!(limit(&request.encode_to_vec(), 128).is_ok(), fits);
        }
    }
}
