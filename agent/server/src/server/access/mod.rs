//! Enforces and stores the access table that the node provides.

pub(super) mod cluster_token;
pub(super) mod enrolment;
pub(super) mod entry;
mod existing_cluster;
pub(super) mod identity;
mod identity_files;
pub(super) mod identity_renewal;
pub(super) mod policy;
pub(super) mod rights;
mod rotation_schedule;
pub(super) mod signer;
pub(super) mod signing_key;
mod situation;

use super::data_dir::access_file;
use super::disk::Disk;
use crate::config::token::TokenSource;
use quorate_node::machine::access::{AccessTable, Authority};
use quorate_node::node::{AccessCopy, AccessInput, AccessOutput, Input, SigningInput, SigningKey};
use quorate_transport::Endpoint;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::{mpsc, watch};

/// Executes the node's outputs about the access table.
#[derive(Debug)]
pub(super) struct Access {
    data: PathBuf,
    file: Arc<Mutex<access_file::Writer>>,
    endpoint: Endpoint,
    tokens: Option<Arc<TokenSource>>,
    /// Whether the agent has started to found a cluster with a token.
    is_provisional: bool,
    /// `None` while the agent has no valid copy, or its cluster is being founded. It serves no data meanwhile.
    table: watch::Sender<Option<AccessTable>>,
    pub(super) has_caught_up: Arc<AtomicBool>,
}

impl Access {
    /// Starts with `table`, which was read from the directory `data`. `endpoint` must enforce it already.
    pub(super) fn new(
        data: PathBuf,
        endpoint: Endpoint,
        table: Option<AccessTable>,
        tokens: Option<Arc<TokenSource>>,
        is_provisional: bool,
    ) -> Self {
        Self {
            data,
            file: Arc::default(),
            endpoint,
            tokens,
            is_provisional,
            table: watch::Sender::new(table.filter(|_| !is_provisional)),
            has_caught_up: Arc::default(),
        }
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Option<AccessTable>> {
        self.table.subscribe()
    }

    /// Enforces `table` from now on, and closes the connections that it rejects.
    pub(super) fn publish(&self, table: AccessTable) {
        self.endpoint.set_policy(policy::of(&table, self.tokens.clone()));
        if table.is_founded() || !self.is_provisional {
            self.table.send_replace(Some(table));
        }
    }

    /// Returns whether the agent has started to found a cluster with a token.
    pub(super) fn is_provisional(&self) -> bool {
        self.is_provisional
    }

    /// Returns whether `output` publishes a rotation of the authority that the present table does not have.
    pub(super) fn is_rotation(&self, output: &AccessOutput) -> bool {
        let generation = |table: &AccessTable| table.authority().map_or(1, |open| open.generation);
        let AccessOutput::Publish(table) = output else { return false };
        let first = if self.is_provisional { Authority::PROVISIONAL_GENERATION } else { 1 };
        table.is_founded() && generation(table) > self.table.borrow().as_ref().map_or(first, generation)
    }

    pub(super) fn save_signing_keys(&self, keys: Vec<SigningKey>, disk: &Disk, inputs: &mpsc::UnboundedSender<Input>) {
        let (data, inputs) = (self.data.clone(), inputs.clone());
        disk.run_in_order(move || drop(inputs.send(Input::Signing(SigningInput::Saved(signer::save(&data, &keys))))));
    }

    pub(super) fn execute(&self, output: AccessOutput, disk: &Disk, inputs: &mpsc::UnboundedSender<Input>) {
        match output {
            AccessOutput::Publish(table) => self.publish(table),
            AccessOutput::CaughtUp => self.has_caught_up.store(true, Ordering::Release),
            AccessOutput::ReadSigningKeys => {
                let (data, inputs) = (self.data.clone(), inputs.clone());
                let read = move || Input::Access(AccessInput::SigningKeysRead(signer::read(&data)));
                disk.run_in_order(move || drop(inputs.send(read())));
            }
            AccessOutput::Save(copy) => self.save(copy, disk, inputs),
        }
    }

    fn save(&self, copy: AccessCopy, disk: &Disk, inputs: &mpsc::UnboundedSender<Input>) {
        let (data, file, inputs) = (self.data.clone(), Arc::clone(&self.file), inputs.clone());
        disk.run_in_order(move || {
            let result = file.lock().unwrap_or_else(PoisonError::into_inner).save(&data, copy);
            let _ = inputs.send(Input::Access(AccessInput::Saved(result.map_err(|error| error.to_string()))));
        });
    }
}
