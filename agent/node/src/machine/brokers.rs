//! The Kafka broker ids of agents. A checkpoint item is an id (4 bytes, little-endian) and the agent's name.

use super::command::{CommandContext, CommandMachine, StateView};
use super::traits::{ApplyContext, Machine};
use quorate_protocol::api::NoError;
use quorate_protocol::api::brokers::{BrokerIdProtocol, ID_END, preferred_id};
use quorate_protocol::limits::NAME_BYTES_MAX;
use quorate_raft::wal::Entry;
use std::{collections::BTreeMap, sync::Arc};

/// The number of names that are stored, in at most 8 MiB. Further names get a free id, which is not reserved.
const NAMES_MAX: usize = 65_536;

/// The names of agents by their ids. A name keeps its id forever.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrokerIds(Arc<BTreeMap<i32, String>>);

impl BrokerIds {
    /// Returns the id of `agent`, or else the first free one from its preferred id on.
    fn find(&self, agent: &str) -> i32 {
        let mut ids = (preferred_id(agent)..ID_END).chain(0..ID_END);
        ids.find(|id| self.0.get(id).is_none_or(|owner| owner == agent)).expect("most ids are free")
    }
}

impl CommandMachine for BrokerIds {
    type Protocol = BrokerIdProtocol;

    fn output_if_done(&self, agents: &Vec<String>) -> Option<Vec<i32>> {
        agents.iter().map(|agent| Some(self.find(agent)).filter(|id| self.0.contains_key(id))).collect()
    }

    fn validate(&self, _: &StateView<'_>, _: &Vec<String>) -> Result<(), NoError> {
        Ok(())
    }

    fn execute(&mut self, _: &StateView<'_>, _: &CommandContext<'_>, names: Vec<String>) -> Result<Vec<i32>, NoError> {
        let assign = |agent: String| {
            let id = self.find(&agent);
            if self.0.len() < NAMES_MAX && agent.len() <= NAME_BYTES_MAX {
                Arc::make_mut(&mut self.0).insert(id, agent);
            }
            id
        };
        Ok(names.into_iter().map(assign).collect())
    }
}

impl Machine for BrokerIds {
    const SECTION: u16 = 0x8013;

    fn apply(&mut self, _: &ApplyContext, _: &Entry) -> Result<(), String> {
        Ok(())
    }

    fn items(&self) -> usize {
        self.0.len()
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        self.0.iter().try_for_each(|(id, agent)| sink(&[&id.to_le_bytes(), agent.as_bytes()].concat()))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        let (id, agent) = item.split_first_chunk().filter(|_| self.0.len() < NAMES_MAX)?;
        let agent = str::from_utf8(agent).ok()?.into();
        Arc::make_mut(&mut self.0).insert(i32::from_le_bytes(*id), agent).is_none().then_some(())
    }
}
