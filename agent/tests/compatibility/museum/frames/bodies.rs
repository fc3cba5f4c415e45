//! The kinds of samples that are one MessagePack value: control entries, and bodies that frames carry as bytes.

use super::fill::filled;
use quorate_node::machine::bootstrap::Bootstrap;
use quorate_node::machine::registry::{Command, RegistryItem};
use quorate_node::node::BroadcastMessage;
use quorate_protocol::access::AccessRequest;
use quorate_protocol::api::ages::AgeQuery;
use quorate_protocol::api::allowances::Allowance;
use quorate_protocol::api::control::{Contact, ReloadReport};
use quorate_protocol::api::deletions::DeletedEnd;
use quorate_protocol::api::idle::{DropIdle, IdleQuery, Usage};
use quorate_protocol::api::kafka_lookup::Lookup;
use quorate_protocol::api::pins::PinCommand;
use quorate_protocol::codec::{Malformed, decode, encode, encode_named};
use quorate_protocol::kv::locks::LockCommand;
use quorate_protocol::kv::request::KeysResponse;
use quorate_protocol::wire::enrol::Standing;
use quorate_raft::Configuration;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

pub(super) const BODIES: &[Body] = &[
    Body::positional::<Command>("command"),
    Body::positional::<Configuration>("configuration"),
    Body::positional::<Bootstrap>("founding"),
    Body::positional::<RegistryItem>("fact"),
    Body::positional::<BroadcastMessage>("news"),
    Body::positional::<KeysResponse>("keys-response"),
    Body::named::<PinCommand>("pin-command"),
    Body::named::<LockCommand>("lock-command"),
    Body::named::<DropIdle>("drop-idle"),
    Body::named::<AgeQuery>("age-query"),
    Body::named::<AccessRequest>("access-request"),
    Body::named::<Allowance>("allowance"),
    Body::named::<DeletedEnd>("deleted-end"),
    Body::named::<IdleQuery>("idle-query"),
    Body::named::<Usage>("idle-usage"),
    Body::named::<Lookup>("kafka-lookup"),
    Body::named::<Contact>("contact"),
    Body::named::<ReloadReport>("reload-report"),
    Body::named::<Standing>("standing"),
];

/// The codec of one kind of body.
pub(super) struct Body {
    pub(super) kind: &'static str,
    pub(super) samples: fn() -> Vec<Vec<u8>>,
    pub(super) decode: fn(&[u8]) -> Result<Decoded, Malformed>,
}

/// What a program makes of a sample.
pub(crate) struct Decoded {
    /// The values with the names of their fields, which reveal swapped fields. Null for a frame without MessagePack.
    pub(crate) meaning: Value,
    /// The sample, encoded again. `None` if it has field names, because it may then gain fields.
    pub(crate) encoded: Option<Vec<u8>>,
}

impl Body {
    const fn positional<T: Serialize + DeserializeOwned>(kind: &'static str) -> Self {
        Self {
            kind,
            samples: || filled::<T>().iter().map(encode).collect(),
            decode: |bytes| {
                let body: T = decode(bytes, "body")?;
                Ok(Decoded { meaning: json!({"body": body}), encoded: Some(encode(&body)) })
            },
        }
    }

    const fn named<T: Serialize + DeserializeOwned>(kind: &'static str) -> Self {
        Self {
            kind,
            samples: || filled::<T>().iter().map(encode_named).collect(),
            decode: |bytes| Ok(Decoded { meaning: json!({"body": decode::<T>(bytes, "body")?}), encoded: None }),
        }
    }
}
