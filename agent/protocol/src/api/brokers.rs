//! The command with which agents get their Kafka broker ids.

use super::{CommandProtocol, NoError, Protocol};
use crate::codec::{self, Malformed};

/// Broker ids are below this. librdkafka's `describe_cluster` reads the cluster id up to a zero byte, which must be
/// the first byte of the controller's id.
pub const ID_END: i32 = 1 << 24;

/// Returns the id that the log assigns to `agent` unless another agent has it. This function never changes.
#[must_use]
pub fn preferred_id(agent: &str) -> i32 {
    (xxhash_rust::xxh3::xxh3_64(agent.as_bytes()) % ID_END as u64) as i32
}

/// Assigns ids to the named agents, and returns them in that order.
#[derive(Debug)]
pub struct BrokerIdProtocol;

impl Protocol for BrokerIdProtocol {
    const ID: u16 = 8;
}

/// The result in the released wire format, where `Err` means that all agents had their ids already.
type WireResult = Result<Vec<i32>, Vec<i32>>;

impl CommandProtocol for BrokerIdProtocol {
    type Command = Vec<String>;
    type Output = Vec<i32>;
    type Error = NoError;

    fn encode_unwritten(ids: Vec<i32>) -> Vec<u8> {
        codec::encode_named(&WireResult::Err(ids))
    }

    fn decode_result(bytes: &[u8]) -> Result<Result<Vec<i32>, NoError>, Malformed> {
        let (Ok(ids) | Err(ids)) = codec::decode::<WireResult>(bytes, "response")?;
        Ok(Ok(ids))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_and_new_ids_keep_their_released_encodings() {
        let known = b"\x81\xa3Err\x92\x01\x02";
        let assigned = b"\x81\xa2Ok\x92\x01\x02";
        assert_eq!(BrokerIdProtocol::encode_unwritten(vec![1, 2]), known);
        assert_eq!(codec::encode_named(&Ok::<_, NoError>(vec![1, 2])), assigned);
        for bytes in [&known[..], assigned] {
            assert_eq!(BrokerIdProtocol::decode_result(bytes).unwrap(), Ok(vec![1, 2]));
        }
    }
}
