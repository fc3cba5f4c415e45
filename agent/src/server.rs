//! The I/O layer: sockets, threads, files and signals around one [`Node`](crate::node::Node). All decisions are made by
//! the node.
//!
//! [`Agent::from_config`] embeds an agent in a program, and [`Agent::dev`] starts one without configuration. [`run`]
//! implements `quorate agent`.

pub use quorate_server::server::{
    Agent, Changeable, CheckedServices, Error, Events, Extras, Handlers, ServiceLists, run,
};
