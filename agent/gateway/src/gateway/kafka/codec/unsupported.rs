//! Refuses requests that are not supported, each in its own format.
//!
//! Most clients send only advertised requests. sarama sends any, and falls back from DescribeCluster to Metadata only
//! after `UNSUPPORTED_VERSION`.

use super::key;
use super::primitives::{Decoder, Encoder, Malformed};
use crate::gateway::kafka::error::{Error, ErrorCode};
use Step::{Code, Each, Echo, EchoString, Message, Put, Skip, SkipEach, SkipIntegers};
use bytes::BufMut;
use std::ops::RangeInclusive;

/// Reads a field of the request, writes one of the response, or both. Sizes are in bytes.
pub(super) enum Step {
    Skip(i64),
    SkipIntegers,
    SkipEach(&'static [Step]),
    Echo(i64),
    EchoString,
    /// Answers each element of an array.
    Each(&'static [Step]),
    Put(&'static [u8]),
    Code,
    Message,
}

const THROTTLE: Step = Put(&[0; 4]);
/// An empty array or string in a flexible version.
const EMPTY: Step = Put(&[1]);
const COUNTS: Step = Each(&[EchoString, Skip(4), SkipEach(&[SkipIntegers]), Code, Message]);
/// No cluster id, controller, brokers or authorized operations.
const NO_CLUSTER: Step = Put(&[1, 0xff, 0xff, 0xff, 0xff, 1, 0x80, 0, 0, 0]);

/// A request's key, versions and name, its first flexible version, and the steps of its refusal.
pub(super) struct Format(pub(super) i16, pub(super) RangeInclusive<i16>, pub(super) &'static str, i16, &'static [Step]);

pub(super) static FORMATS: [Format; 11] = [
    Format(29, 0..=1, "DescribeAcls", 2, &[THROTTLE, Code, Message, Put(&[0; 4])]),
    Format(29, 2..=3, "DescribeAcls", 2, &[THROTTLE, Code, Message, EMPTY]),
    // Before version 3, a directory without a name carries the error.
    Format(35, 0..=1, "DescribeLogDirs", 2, &[THROTTLE, Put(&[0, 0, 0, 1]), Code, Put(&[0; 6])]),
    Format(35, 2..=2, "DescribeLogDirs", 2, &[THROTTLE, Put(&[2]), Code, EMPTY, EMPTY, Put(&[0])]),
    Format(35, 3..=5, "DescribeLogDirs", 2, &[THROTTLE, Code, EMPTY]),
    Format(37, 0..=3, "CreatePartitions", 2, &[THROTTLE, COUNTS]),
    Format(45, 0..=0, "AlterPartitionReassignments", 0, &[THROTTLE, Code, Message, EMPTY]),
    Format(46, 0..=0, "ListPartitionReassignments", 0, &[THROTTLE, Code, Message, EMPTY]),
    Format(60, 0..=0, "DescribeCluster", 0, &[THROTTLE, Code, Message, NO_CLUSTER]),
    Format(60, 1..=2, "DescribeCluster", 0, &[THROTTLE, Code, Message, Skip(1), Echo(1), NO_CLUSTER]),
    Format(68, 0..=1, "ConsumerGroupHeartbeat", 0, &[THROTTLE, Code, Message, Put(&[0; 9]), Put(&[0xff])]),
];

/// The response to an unsupported request.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(super) error: Error,
    /// The bytes after the correlation id.
    pub(super) out: Vec<u8>,
}

impl Format {
    pub(super) fn of(request: i16, version: i16) -> Option<&'static Self> {
        FORMATS.iter().find(|Self(key, versions, ..)| *key == request && versions.contains(&version))
    }

    /// Reads the request from the end of its client id.
    pub(super) fn refuse(&self, version: i16, from: &mut Decoder) -> Result<Refusal, Malformed> {
        let Self(key, _, name, first_flexible, steps) = self;
        let hint = match *key {
            key::CONSUMER_GROUP_HEARTBEAT => "set group.protocol=classic",
            _ => "use `quorate topic`, `consumer` and `log` for administration",
        };
        let error = Error::new(ErrorCode::UnsupportedVersion, format!("{name} is not supported; {hint}"));
        let mut refusal = Refusal { error, out: Vec::new() };
        from.end_header(version >= *first_flexible)?;
        refusal.out.put_tags(from.is_flexible());
        refusal.run(steps, from)?;
        refusal.out.put_tags(from.is_flexible());
        Ok(refusal)
    }
}

impl Refusal {
    fn run(&mut self, steps: &[Step], from: &mut Decoder) -> Result<(), Malformed> {
        let is_flexible = from.is_flexible();
        for step in steps {
            match step {
                Skip(size) => drop(from.take(*size)?),
                SkipIntegers => drop(from.array(Decoder::i32)?),
                SkipEach(steps) => drop(from.array(|from| self.run(steps, from).and_then(|()| from.skip_tags()))?),
                Echo(size) => self.out.put(from.take(*size)?.unwrap_or_default()),
                EchoString => self.out.put_string_as(is_flexible, Some(&from.string()?)),
                Each(steps) => {
                    let count = from.count()?.unwrap_or_default();
                    self.out.put_count(is_flexible, count);
                    for _ in 0..count {
                        self.run(steps, from)?;
                        from.skip_tags()?;
                        self.out.put_tags(is_flexible);
                    }
                }
                Put(bytes) => self.out.put_slice(bytes),
                Code => self.out.put_i16(self.error.code as i16),
                Message => self.out.put_string_as(is_flexible, self.error.message()),
            }
        }
        Ok(())
    }
}
