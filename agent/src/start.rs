//! A start: what an agent reads back from its disk, and in which order. The shell and the simulator both start this way.
//!
//! It opens no file itself, and judges nothing of what is damaged: that is for its caller and the node.

use crate::checkpoint::{Checkpoint, Loaded, PassedOver, Store, stands_in};
use crate::node::{Boot, Known, Node, Options};
use crate::pledge::Record;
use crate::shared_facts::Facts;
use quorate_raft::wal::{Entry, EntryHeader, Error, Opened, Reader, Recovered, Writer};
use quorate_raft::{LogIndex, Now};
use std::collections::BTreeMap;

/// The log and the state that belongs to it.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) opened: Opened,
    pub(crate) checkpoints: Loaded,
    /// The control entries after the checkpoint, in order.
    pub(crate) control: Vec<Entry>,
    /// The checkpoints descend from a copy that no majority has confirmed.
    is_unconfirmed: bool,
}

/// What an agent keeps beside its log.
#[derive(Debug, Default)]
pub(crate) struct Remembered {
    /// Addresses from before.
    pub(crate) known: Vec<Known>,
    /// Tags that were set at run time.
    pub(crate) tags: BTreeMap<String, String>,
    /// What it has promised about founding a log.
    pub(crate) record: Record,
    /// The facts of the cluster.
    pub(crate) facts: Facts,
}

impl Found {
    /// Finds the newest state that the log bears out, and reads the control entries after it. Nothing about checkpoints fails a
    /// start.
    ///
    /// # Errors
    /// The log cannot be read. What is damaged in it is left out: the node learns that when it is repaired.
    pub(crate) fn read(opened: Opened, store: Result<&Store, &PassedOver>) -> Result<Self, Error> {
        let meta = &opened.meta;
        let stands = |last: &EntryHeader| stands_in(&opened.reader, last);
        let checkpoints = match store {
            Ok(store) => store.load(meta.cluster, meta.node, meta.log_id, stands),
            Err(why) => Loaded { passed_over: vec![why.clone()], ..Loaded::default() },
        };
        let known = checkpoints.checkpoint.as_ref().map_or(LogIndex::ZERO, Checkpoint::index);
        let control = opened.control(known)?;
        Ok(Self { opened, checkpoints, control, is_unconfirmed: store.is_ok_and(Store::is_unconfirmed) })
    }

    /// The node as it was, and the two ways to its log.
    ///
    /// # Errors
    /// The options contradict each other.
    pub(crate) fn restore(
        self,
        remembered: Remembered,
        options: Options,
        now: Now,
    ) -> Result<(Node, Writer, Reader), quorate_membership::Error> {
        let Self { opened: Opened { meta, recovered, writer, reader }, checkpoints, control, is_unconfirmed } = self;
        let Remembered { known, tags, record, facts } = remembered;
        // What was found since the log was opened counts as found by the start: nobody tells of it again.
        let recovered = Recovered { damaged: reader.damaged(), ..recovered };
        let boot = Boot { meta, recovered, checkpoints, control, known, tags, record, facts };
        let mut node = Node::restore(options, boot, now)?;
        if is_unconfirmed {
            node.resume_unconfirmed_state();
        }
        Ok((node, writer, reader))
    }
}
