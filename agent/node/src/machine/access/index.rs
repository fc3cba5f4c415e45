//! Finds the credentials and revocations that have a given value in a field.

use super::rows::{Credential, Revocation};
use crate::machine::paged_map::{Item, NEVER, PagedMap};
use quorate_protocol::access::CredentialId;
use quorate_raft::NodeId;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// An indexed field of a row, with its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Field<'a> {
    Owner(&'a str),
    /// [`Credential::by`] or [`Revocation::creator`].
    Creator(&'a str),
    Origin(CredentialId),
    Successor(CredentialId),
    Node(NodeId),
    Chain(CredentialId),
}

impl Field<'_> {
    fn hash(self) -> [u8; 8] {
        let hash = match self {
            Self::Owner(name) => xxh3_64_with_seed(name.as_bytes(), 0),
            Self::Creator(name) => xxh3_64_with_seed(name.as_bytes(), 1),
            Self::Origin(id) => xxh3_64_with_seed(&id.0, 2),
            Self::Successor(id) => xxh3_64_with_seed(&id.0, 3),
            Self::Node(node) => xxh3_64_with_seed(&node.get().to_le_bytes(), 4),
            Self::Chain(id) => xxh3_64_with_seed(&id.0, 5),
        };
        hash.to_le_bytes()
    }
}

/// A row that an [`Index`] can list.
pub(super) trait Indexed {
    fn id(&self) -> CredentialId;
    fn fields(&self) -> impl Iterator<Item = Field<'_>>;
}

impl Indexed for Credential {
    fn id(&self) -> CredentialId {
        self.id
    }

    fn fields(&self) -> impl Iterator<Item = Field<'_>> {
        let of_key = self
            .key()
            .map(|it| [it.origin.map(Field::Origin), it.successor.map(Field::Successor), it.node.map(Field::Node)]);
        [Field::Owner(&self.owner.name), Field::Creator(&self.by)]
            .into_iter()
            .chain(of_key.into_iter().flatten().flatten())
    }
}

impl Indexed for Revocation {
    fn id(&self) -> CredentialId {
        self.id
    }

    fn fields(&self) -> impl Iterator<Item = Field<'_>> {
        let creator = self.creator.as_deref().map(Field::Creator);
        [Some(Field::Owner(&self.owner.name)), creator, self.chain.map(Field::Chain)].into_iter().flatten()
    }
}

/// The hash of a field, followed by the id of a row that has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry([u8; 40]);

impl Entry {
    fn new(field: Field<'_>, id: CredentialId) -> Self {
        let mut bytes = [0; 40];
        bytes[..8].copy_from_slice(&field.hash());
        bytes[8..].copy_from_slice(&id.0);
        Self(bytes)
    }
}

impl Item for Entry {
    fn key(&self) -> &[u8] {
        &self.0
    }

    fn weight(&self) -> u64 {
        0
    }

    fn deadline(&self) -> u64 {
        NEVER
    }
}

/// A secondary index of one kind of rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Index(Arc<PagedMap<Entry>>);

impl Index {
    pub(super) fn insert(&mut self, row: &impl Indexed) {
        row.fields().for_each(|field| Arc::make_mut(&mut self.0).insert(Entry::new(field, row.id())));
    }

    pub(super) fn remove(&mut self, row: &impl Indexed) {
        for field in row.fields() {
            Arc::make_mut(&mut self.0).remove(&Entry::new(field, row.id()).0);
        }
    }

    /// Iterates over those of `rows` that have `field`, in the order of their ids.
    pub(super) fn find<'a, T: Indexed>(
        &'a self,
        rows: &'a PagedMap<Arc<T>>,
        field: Field<'_>,
    ) -> impl Iterator<Item = &'a T>
    where
        Arc<T>: Item,
    {
        let candidates = self.0.list(field.hash().to_vec(), None).filter_map(|entry| rows.get(&entry.0[8..]));
        // Hashes can collide.
        candidates.map(AsRef::as_ref).filter(move |row: &&T| row.fields().any(|it| it == field))
    }
}
